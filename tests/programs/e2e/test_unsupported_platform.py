"""Tests that a master on Windows exits with a one-line hint to use WSL.

WSL is the Windows Subsystem for Linux.  Each of the ``PROGRAMS`` is one way to start a master.
"""

from __future__ import annotations

import subprocess
import sys

import pytest
from runs.master_programs import PROGRAMS


@pytest.mark.parametrize("program", PROGRAMS)
def test_master_on_windows_exits_with_wsl_advice(program: str) -> None:
    command = [sys.executable, "-c", f"import sys, pyboinc.cli; sys.platform = 'win32'; {program}"]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (run.returncode, run.stdout, run.stderr.count("\n")) == (2, "", 1)
    assert "wsl --install" in run.stderr
