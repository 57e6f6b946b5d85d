"""A call whose output file is gone is computed again, even if native code wrote that file."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from job_hosts import mac
from runs.masters import Workdir

NAMED_IN_A_TUPLE = """
import ctypes
from pyboinc import Pool

def work(task):
    return ctypes.CDLL(None).creat(task[1].encode(), 0o600) > 0

if __name__ == "__main__":
    with Pool(1, reuse="trust") as pool:
        pool.map(work, [(1, "../out.txt")])
"""


@pytest.mark.parametrize("system", mac.SYSTEMS)
def test_output_outside_the_folder_is_tracked(tmp_path: Path, system: str) -> None:
    workdir = Workdir(tmp_path / "job", {"fit.py": NAMED_IN_A_TUPLE})
    environ = mac.variables_for(system, tmp_path)
    for _ in range(2):
        assert workdir.run(command=[sys.executable, "fit.py"], environ=environ).code == 0
        (tmp_path / "out.txt").unlink()


REMOVED_BY_THE_PROGRAM = """
import os
from pyboinc import ProcessPoolExecutor

def write():
    return os.system("echo 7 > par$(echo t).txt") + 1

def wait(_):
    os.system("echo > ../.began; cat ../.gate")

if __name__ == "__main__":
    pool = ProcessPoolExecutor(2)
    other = pool.submit(wait, os.getpid())
    open("../.began").read()
    pool.submit(write).result()
    was_written = os.path.exists("part.txt")
    if was_written:
        os.remove("part.txt")
    open("../.gate", "w").close()
    other.result()
    os._exit(not was_written)  # the next run resumes this one
"""


@pytest.mark.linux
def test_output_that_the_program_removed_during_another_call_is_written_again(
    tmp_path: Path,
) -> None:
    workdir = Workdir(tmp_path / "job", {"fit.py": REMOVED_BY_THE_PROGRAM})
    workdir.mkfifo("../.began")
    workdir.mkfifo("../.gate")
    for _ in range(2):
        run = workdir.run(command=[sys.executable, "fit.py"])
        assert run.code == 0, run
        workdir.wait_for_processes()


def test_program_can_remove_its_job_directory(tmp_path: Path) -> None:
    script = """
from tempfile import TemporaryDirectory
from pyboinc import ProcessPoolExecutor

if __name__ == "__main__":
    with TemporaryDirectory() as directory, ProcessPoolExecutor(1, directory=directory) as pool:
        print(*pool.map(abs, [-1]))
"""
    run = Workdir(tmp_path, {"fit.py": script}).run(command=[sys.executable, "fit.py"])
    assert (run.stdout, run.code) == ("1\n", 0), run
