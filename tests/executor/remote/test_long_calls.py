"""Tests that a call with checkpoints runs in every pool, and can be examined afterwards."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
import starter
from masters import Workdir
from served_pools import run

SCRIPT = """
import os
from pyboinc import Executor, pyboinc_fraction_done
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
from model import State

def solve(steps):
    state = pyboinc_load_checkpoint() or State()
    while state.step < steps:
        state.step += 1
        pyboinc_save_checkpoint(state)
        pyboinc_fraction_done(state.step / steps)
    if steps == 7:
        print("before")
        os.system("echo solver")
        print("after")
        raise ValueError("diverged")
    return state.step

if __name__ == "__main__":
    with Executor(1) as pool:
        print(pool.submit(solve, 9).result())
        print(pool.submit(solve, 7).exception())
"""
FILES = {"fit.py": SCRIPT, "model.py": "class State:\n    step = 0\n"}
PRINTED = "before\nsolver\nafter\n"


@pytest.mark.slow
def test_local_call_with_checkpoints_is_cached(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, FILES)
    first, second = (workdir.run(command=[sys.executable, "fit.py"]) for _ in range(2))
    assert first.stdout == second.stdout == f"9\n{PRINTED}diverged\n", first
    assert "earlier run" in second.stderr


@pytest.mark.slow
def test_call_on_a_host_can_be_examined(tmp_path: Path) -> None:
    def pyboinc(*words: str, stdin: str = "") -> str:
        command = [sys.executable, "-m", "pyboinc", *words]
        return starter.run(command, tmp_path, dict(os.environ), stdin).stdout

    assert run(Workdir(tmp_path, FILES), "fit.py").stdout == f"9\n{PRINTED}diverged\n"
    assert PRINTED in pyboinc("output", "1")
    assert "(Pdb) 7000" in pyboinc("replay", "1", "--pdb", stdin="p state.step * 1000\nq\n")
