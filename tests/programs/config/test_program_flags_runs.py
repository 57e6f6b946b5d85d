"""Tests how the scripts of pools and masters share their command line with PyBOINC.

The quick tests are in ``test_program_flags.py``.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

POOL = """
import sys, typer
from pyboinc import Pool

def main(backend: str = "", memory: int = 0):
    with Pool(1) as pool:
        print(backend, *pool.map(abs, [-memory]), len(sys.argv))

typer.run(main)
"""


def test_pool_does_not_read_the_programs_flags(tmp_path: Path) -> None:
    """This needs a new interpreter, because the pool's first import is part of what is tested.

    That import calls ``config.watch_argv``, which notes the flags that the program defines.
    """
    (tmp_path / "fit.py").write_text(POOL)
    command = [sys.executable, "fit.py", "--backend", "boinc", "--memory", "3"]
    completed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert (completed.returncode, completed.stdout) == (0, "boinc 3 5\n"), completed.stderr


SPLITS_WORDS = """
import sys
options = dict(word.lstrip("-").split("=") for word in sys.argv[1:])
rest = [options["count"]]
"""


@pytest.mark.parametrize(("arguments", "code"), [("--size=2 --gpus 1", 1), ("--gpus 1", 0)])
def test_program_that_rejects_a_gpu_flag_is_told_the_setting(tmp_path, arguments, code) -> None:
    (tmp_path / "fit.py").write_text(f"from pyboinc import pyboinc_master\n{SPLITS_WORDS}")
    command = [sys.executable, "fit.py", "--count=3", *arguments.split()]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (ran.returncode, "set PYBOINC_GPUS=1 instead" in ran.stderr) == (code, code == 1)
