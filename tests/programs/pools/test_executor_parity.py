"""Tests edge cases of ``ProcessPoolExecutor`` and ``Pool``: crashes, settings, logs and exit."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from runs.masters import Workdir

PROGRAM = """
import os
from concurrent.futures.process import BrokenProcessPool

import first
from pyboinc import JobsFailed, ProcessPoolExecutor

class Unloadable:
    def __reduce__(self):
        return int, ("not a number",)

def work(number):
    if number == 1:
        os._exit(1)
    return Unloadable() if number == 2 else first.second.first.VALUE

with ProcessPoolExecutor(1) as pool:
    good, crashed, unloadable, last = (pool.submit(work, number) for number in range(4))
    assert isinstance(crashed.exception(), BrokenProcessPool)
    assert isinstance(crashed.exception(), JobsFailed)
    assert isinstance(unloadable.exception(), ValueError)
    print(good.result(), last.result())
"""


def test_crash_and_unloadable_result_fail_only_their_own_calls(tmp_path: Path) -> None:
    """The function also refers to two modules that import each other."""
    modules = {"first.py": "import second\nVALUE = 7\n", "second.py": "import first\n"}
    workdir = Workdir(tmp_path, {"app.py": PROGRAM, **modules})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})

    assert (ran.code, ran.stdout) == (0, "7 7\n"), ran.stderr


def test_fresh_run_accepts_a_declared_file_outside_the_job_directory(tmp_path: Path) -> None:
    mesh = tmp_path / "mesh"
    mesh.write_text("1")
    pool = f"Pool(1, include=[{str(mesh)!r}], fresh=True)"
    program = f"from pyboinc import Pool\nwith {pool} as pool:\n    print(pool.map(abs, [-1]))\n"
    workdir = Workdir(tmp_path / "job", {"app.py": program})
    for _ in range(2):
        ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
        assert (ran.code, ran.stdout) == (0, "[1]\n"), ran.stderr


SWITCHES_LOG_FILES = """
from pyboinc import ProcessPoolExecutor

def work(_):
    print("line", file=log, flush=True)
    return 1

log = open("run1.log", "w")
with ProcessPoolExecutor(1) as pool:
    future = pool.submit(work, 1)
    log.close()
    other = open("run2.log", "w")
    future.result()
print([open(name).read() for name in ("run1.log", "run2.log")])
"""


def test_line_for_closed_run1_log_does_not_go_to_run2_log(tmp_path: Path) -> None:
    """What a call writes to an open log is stored with its result, and written by the program.

    Logs are often named by date.  So a line that was meant for an earlier run's log may go to an
    open one whose name differs only in digits.  Here run1.log belongs to this run, so it must not.
    """
    workdir = Workdir(tmp_path, {"app.py": SWITCHES_LOG_FILES})
    for _ in ("computed", "reused"):
        ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
        assert ran.stdout == "['line\\n', '']\n", ran.stderr


CLEANS_UP_AT_EXIT = """
import os
from pyboinc import ProcessPoolExecutor

class Workspace:
    def __del__(self, remove=os.rmdir):
        remove("workspace")

def work(number):
    return number

os.mkdir("workspace")
work.workspace = Workspace()
with ProcessPoolExecutor(1) as pool:
    print(pool.submit(work, 1).result())
"""


def test_finalizer_can_use_files_while_the_interpreter_shuts_down(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"app.py": CLEANS_UP_AT_EXIT})
    environ = os.environ | {"PYBOINC_BACKEND": "local"}
    command = [sys.executable, "app.py"]
    ran = subprocess.run(command, cwd=workdir.path, env=environ, capture_output=True, check=True)
    assert b"Exception ignored" not in ran.stderr
    assert not (workdir.path / "workspace").exists()
