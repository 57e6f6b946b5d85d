"""Makes a small conda channel in a directory."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Mapping
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import Any

PLACEHOLDER = "/build/" + "p" * 248


def publish(
    channel: Path, release: str, files: Mapping[str, str | Path] | None = None, **fields: Any
) -> Path:
    """Add a *release*, such as "tool-1.0", with these *fields* in its record; return its file.

    A ``Path`` among the *files* is a link.  By default, there is a program that prints the release.
    """
    name, _, version = release.partition("-")
    files = {f"bin/{name}": f"#!/bin/sh\necho {release}\n"} if files is None else files
    record = {"name": name, "version": version, "build": "0", "build_number": 0}
    record |= {"subdir": "linux-64", "depends": [], **fields}
    for subdir in "noarch", record["subdir"]:
        if not (channel / subdir).exists():
            (channel / subdir).mkdir(parents=True)
            (channel / subdir / "repodata.json").write_text('{"packages": {}}')
    path = channel / record["subdir"] / f"{release}-{record['build']}.tar.bz2"
    paths = {"paths_version": 1, "paths": [_entry(*item) for item in files.items()]}
    _pack(path, {**files, "info/paths.json": json.dumps(paths)})
    data = path.read_bytes()
    index = json.loads(path.with_name("repodata.json").read_text())
    index["packages"][path.name] = {"sha256": sha256(data).hexdigest(), "size": len(data), **record}
    path.with_name("repodata.json").write_text(json.dumps(index))
    return path


def _entry(name: str, content: str | Path) -> dict[str, str]:
    entry = {"_path": name, "path_type": "softlink" if isinstance(content, Path) else "hardlink"}
    if PLACEHOLDER in str(content):
        mode = "binary" if "\0" in content else "text"
        entry |= {"prefix_placeholder": PLACEHOLDER, "file_mode": mode}
    return entry


def _pack(path: Path, files: Mapping[str, str | Path]) -> None:
    with tarfile.open(path, "w:bz2") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.mode = 0o755
            if isinstance(content, Path):
                member.type = tarfile.SYMTYPE
                member.linkname = str(content)
            elif name.endswith("/"):
                member.type = tarfile.DIRTYPE
            else:
                member.size = len(content)
            archive.addfile(member, BytesIO(str(content).encode()))
