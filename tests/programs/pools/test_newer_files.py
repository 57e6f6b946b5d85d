"""Tests real runs whose calls write a file that the user changes too."""

from __future__ import annotations

import signal

import pytest
from pools.served_pools import run
from runs.masters import Workdir

pytestmark = pytest.mark.linux

SCRIPT = """
import os, subprocess
from pathlib import Path
from pyboinc import Executor

def call(number):
    Path(f"{number}.txt").write_text("computed")

if __name__ == "__main__":
    with Executor() as pool:
        list(pool.map(call, range(3)))
        MEANWHILE
        if os.path.exists(".kill"):
            os.remove(".kill")
            os.kill(os.getpid(), 9)
"""


def project(path, meanwhile="pass"):
    return Workdir(path, {"fit.py": SCRIPT.replace("MEANWHILE", meanwhile)})


def contents(workdir):
    return [(workdir / f"{number}.txt").read_text() for number in range(3)]


def test_resumed_run_leaves_a_corrected_output_and_a_new_run_replaces_it(tmp_path):
    workdir = project(tmp_path)
    (workdir / ".kill").touch()
    run(workdir, "fit.py", code=-signal.SIGKILL)
    (workdir / "1.txt").write_text("corrected")
    (workdir / "2.txt").unlink()

    assert "1.txt is not replaced" in run(workdir, "fit.py").stderr
    assert contents(workdir) == ["computed", "corrected", "computed"]
    assert [path.read_text() for path in tmp_path.glob(".pyboinc/withheld/*")] == ["computed"]

    assert "is not replaced" not in run(workdir, "fit.py").stderr
    assert contents(workdir) == ["computed"] * 3


def test_file_that_another_process_changes_during_the_run_stays(tmp_path):
    meanwhile = "subprocess.run(['sh', '-c', 'echo mine > 7.txt']); pool.submit(call, 7).result()"
    workdir = project(tmp_path, meanwhile)
    assert "7.txt is not replaced" in run(workdir, "fit.py").stderr
    assert (workdir / "7.txt").read_text() == "mine\n"


def test_resumed_run_restores_an_output_that_its_program_has_rewritten(tmp_path):
    meanwhile = "Path('1.txt').write_text(Path('1.txt').read_text() + ' and edited')"
    workdir = project(tmp_path, meanwhile)
    (workdir / ".kill").touch()
    run(workdir, "fit.py", code=-signal.SIGKILL)
    run(workdir, "fit.py")
    assert contents(workdir)[1] == "computed and edited"
