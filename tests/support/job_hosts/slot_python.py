"""Runs Python in a slot, with the package under test.  It runs on Python 3.8 too."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from pyboinc import errors

PACKAGE = Path(errors.__file__).parent


def python(slot: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(PACKAGE.parent)}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=str(slot),
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
