"""Tests that a program's pools share the emulator's server, without keeping the directory busy."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest
from runs.masters import Workdir

HEADER = """
import os, shutil, signal, subprocess, sys
from pyboinc import Executor, Pool
from pyboinc.system.process_table import children

def square(x):
    return x * x

def compute(pool_class=Pool, workers=2, **keywords):
    with pool_class(workers, **keywords) as pool:
        assert list(pool.map(square, range(4))) == [0, 1, 4, 9]
    return set(children(os.getpid()))

def wait_for_exit(pid):
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
"""


def run(path: Path, body: str) -> Workdir:
    workdir = Workdir(path, {"fit.py": HEADER + body})
    ran = workdir.run(command=[sys.executable, "fit.py"], environ={"PYBOINC_BACKEND": "local"})
    assert ran.code == 0, ran
    assert "died" not in read_log(workdir)
    return workdir


def read_log(workdir: Workdir) -> str:
    log = workdir / ".pyboinc/log"
    return log.read_text() if log.exists() else ""


def test_later_pools_use_the_first_server_which_ends_with_the_program(tmp_path: Path) -> None:
    workdir = run(tmp_path, "for _ in range(3):\n    assert len(compute()) == 1")
    servers = re.findall(r"project\[(\d+)\]", read_log(workdir))
    assert len(set(servers)) == 1
    assert not Path(f"/proc/{servers[0]}").exists()


@pytest.mark.parametrize(
    "between",
    ["wait_for_exit(server)", "os.kill(server, signal.SIGKILL); wait_for_exit(server)"],
    ids=["timed out", "killed"],
)
def test_server_that_has_exited_is_replaced(tmp_path: Path, between: str) -> None:
    run(tmp_path, f"(server,) = compute()\n{between}\nassert server not in compute()")


def test_pool_of_another_size_gets_a_new_server(tmp_path: Path) -> None:
    run(tmp_path, "assert compute().isdisjoint(compute(workers=1))")


def test_directory_is_free_while_the_server_is_paused(tmp_path: Path) -> None:
    body = """
compute(directory="results")
if len(sys.argv) == 1:
    subprocess.run([sys.executable, "fit.py", "child"], check=True)
    compute(directory="results")
    shutil.rmtree("results")
"""
    assert not (run(tmp_path, body) / "results").exists()


def test_only_one_server_is_kept_for_many_directories(tmp_path: Path) -> None:
    run(tmp_path, "for name in 'abc':\n    assert len(compute(directory=name)) == 1")


def test_wait_returns_the_child_that_the_program_has_forked(tmp_path: Path) -> None:
    body = """
compute()
if (child := os.fork()) == 0:
    os._exit(0)
assert os.wait()[0] == child
assert not children(os.getpid())
"""
    run(tmp_path, body)
