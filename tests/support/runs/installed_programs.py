"""Installs shell scripts as programs, by hand or as if by conda."""

from __future__ import annotations

import json
import os
from pathlib import Path


def install_program(prefix: Path, name: str, body: str = "echo solved") -> str:
    """Write the program *name* into ``prefix/bin``; return a ``PATH`` that has it."""
    program = prefix / "bin" / name
    program.parent.mkdir(parents=True, exist_ok=True)
    program.write_text(f"#!/bin/sh\n{body}\n")
    program.chmod(0o755)
    return f"{program.parent}:{os.environ['PATH']}"


def record_package(
    prefix: Path, name: str, version: str, *programs: str, channel: str = "conda-forge"
) -> None:
    """Make the package *name* the owner of the *programs*, in place of any other version."""
    records = prefix / "conda-meta"
    records.mkdir(exist_ok=True)
    for old in records.glob(f"{name}-*"):
        old.unlink()
    record = {
        "name": name,
        "version": version,
        "channel": f"https://conda.example.org/{channel}/linux-64",
        "files": ["share/data.txt", *(f"bin/{program}" for program in programs)],
    }
    (records / f"{name}-{version}-0.json").write_text(json.dumps(record))
