"""Tests ``import pyboinc`` in new processes: in a slave, and when it is interrupted.

The quick tests are in ``test_public_names.py``.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pyboinc


def test_star_import_in_a_slave_loads_no_pool(tmp_path: Path) -> None:
    """``IN_SLOT`` names the environment variable that tells PyBOINC that it runs in a slave."""
    program = (
        "import sys; from pyboinc import *; "
        "print([name for name in sys.modules if 'executor' in name or 'concurrent' in name]); "
        "Executor()"
    )
    run = subprocess.run(
        [sys.executable, "-I", "-c", program],
        env={**os.environ, pyboinc.IN_SLOT: str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.stdout == "[]\n"
    assert "Executor is for a master program, and was called in a slave" in run.stderr


INTERRUPTED = """
import signal, sys

class Interrupt:
    def find_spec(self, name, path, target=None):
        if name == "pyboinc.jobs.jobdir.spool":
            signal.raise_signal(signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.meta_path.insert(0, Interrupt())
from pyboinc import pyboinc_master
print("imported")
"""
"""A program that receives SIGINT in the middle of importing ``pyboinc_master``."""


@pytest.mark.parametrize("source", ["file", "command"])
def test_interrupt_during_import_exits_130_without_traceback(tmp_path: Path, source: str) -> None:
    program = tmp_path / "app_master.py"
    program.write_text(INTERRUPTED)
    arguments = [str(program)] if source == "file" else ["-c", INTERRUPTED]
    run = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    line = "pyboinc: stopped before any job was made; run the same command to start\n"
    assert (run.returncode, run.stdout, run.stderr) == (130, "", line)
