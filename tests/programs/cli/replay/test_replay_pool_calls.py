"""Tests ``pyboinc replay`` for a call that a pool ran locally.

The command runs the user's program again, up to the point where it submits that call.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from launching import starter
from runs.masters import Workdir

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
    """Run ``pyboinc replay WORDS``, and return its exit code, stdout and stderr."""
    environ = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, "-m", "pyboinc", "replay", *words]
    ran = starter.run(command, workdir.path, environ, stdin)
    return ran.returncode, ran.stdout, ran.stderr


def test_call_is_replayed_inside_its_program(tmp_path: Path) -> None:
    """The replayed call sees the same variables and random numbers, and the journal is unchanged.

    The call can also be debugged, with ``--pdb`` or with a breakpoint in the edited program.
    """
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    ran = workdir.run(command=[sys.executable, "fit.py"], environ={"PYBOINC_BACKEND": "local"})
    *_, second_line, third_line = ran.stdout.splitlines()
    assert third_line == "0 1 2 3", ran
    before = (workdir / ".pyboinc/journal").read_bytes()

    # Calls 0 to 2 are those of first(), 3 to 5 of second(), and 6 to 9 of third().
    code, stdout, stderr = replay(workdir, "3")
    assert (code, stdout) == (0, f"second(11, 'a') = {second_line.split()[0]}\n"), stderr

    code, stdout, stderr = replay(workdir, "4", "--pdb", stdin="p x * 1000, rate\nq\n")
    assert code == 1 and stdout.endswith("second(12, 'a') raised ValueError: no 12\n"), stderr
    assert "(12000, 5)" in stdout
    assert "computes" not in stderr and 'fit.py", line ' in stderr

    code, stdout, stderr = replay(workdir, "6")
    assert code == 0 and stdout.endswith("third(0) = 0\n"), stderr
    assert "pyboinc: this job has 4 calls; replaying the first" in stderr
    # Calls 6 to 9 share a job, which has the number of the first of them.
    code, stdout, stderr = replay(workdir, "9")
    assert code == 2 and "there is no job 9" in stderr
    assert (
        "calls share a job" in stderr
        and "pyboinc errors" in stderr
        and "pyboinc output 6" in stderr
    )
    assert (workdir / ".pyboinc/journal").read_bytes() == before

    with_breakpoint = SCRIPT.replace("    found = random", "    breakpoint()\n    found = random")
    (workdir / "fit.py").write_text(with_breakpoint)
    code, stdout, stderr = replay(workdir, "3", stdin="p x * 1000, rate\nc\n")
    assert code == 0 and "(11000, 5)" in stdout, stderr

    (workdir / "fit.py").write_text(SCRIPT.replace("second", "another"))
    code, stdout, stderr = replay(workdir, "3")
    assert code == 2 and "ended without reaching this call" in stderr
