"""``pyboinc replay`` for a call of a local pool: the program itself is run again up to there."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
import starter
from masters import Workdir

SCRIPT = """
import random
from pyboinc import Executor

random.seed(1)
rate = 1

def first(x):
    print("computes", x)
    return x + rate

def second(x, step):
    found = random.random()
    if x == 12:
        raise ValueError(f"no {x}")
    return found

def third(x):
    return x

if __name__ == "__main__":
    with Executor(2) as pool:
        found = list(pool.map(first, range(10, 13)))
        rate = 5
        calls = [pool.submit(second, x, "a") for x in found]
        print(*[call.exception() or call.result() for call in calls])
    with Executor(2) as pool:
        print(*pool.map(third, range(4), chunksize=4))
"""


def replay(workdir: Workdir, *words: str, stdin: str = "") -> tuple[int, str, str]:
    """Type ``pyboinc replay``; return the exit code, and what it has printed."""
    environ = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, "-m", "pyboinc", "replay", *words]
    ran = starter.run(command, workdir.path, environ, stdin)
    return ran.returncode, ran.stdout, ran.stderr


@pytest.mark.slow
def test_call_is_replayed_inside_its_program(tmp_path: Path) -> None:
    """Earlier calls have their results, its random numbers are the same, and nothing changes.

    It can be debugged with ``--pdb`` where it fails, or at a breakpoint in an edited program.
    """
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    ran = workdir.run(command=[sys.executable, "fit.py"], environ={"PYBOINC_BACKEND": "local"})
    *_, drawn, third = ran.stdout.splitlines()
    assert third == "0 1 2 3", ran
    before = (workdir / ".pyboinc/journal").read_bytes()

    code, printed, said = replay(workdir, "3")
    assert (code, printed) == (0, f"second(11, 'a') = {drawn.split()[0]}\n"), said

    code, printed, said = replay(workdir, "4", "--pdb", stdin="p x * 1000, rate\nq\n")
    assert code == 1 and printed.endswith("second(12, 'a') raised ValueError: no 12\n"), said
    assert "(12000, 5)" in printed
    assert "computes" not in said and 'fit.py", line ' in said

    code, printed, said = replay(workdir, "6")
    assert code == 0 and printed.endswith("third(0) = 0\n"), said
    assert "pyboinc: this job has 4 calls; replaying the first" in said
    code, printed, said = replay(workdir, "9")  # the number of the last call, but not of its job
    assert code == 2 and "there is no job 9" in said
    assert "calls share a job" in said and "pyboinc errors" in said and "pyboinc output 6" in said
    assert (workdir / ".pyboinc/journal").read_bytes() == before

    stops = SCRIPT.replace("    found = random", "    breakpoint()\n    found = random")
    (workdir / "fit.py").write_text(stops)
    code, printed, said = replay(workdir, "3", stdin="p x * 1000, rate\nc\n")
    assert code == 0 and "(11000, 5)" in printed, said

    (workdir / "fit.py").write_text(SCRIPT.replace("second", "another"))
    code, printed, said = replay(workdir, "3")
    assert code == 2 and "ended without reaching this call" in said
