"""Programs with an ``Executor`` and a ``pyboinc_master`` in one job directory."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from masters import Workdir, crash

pytestmark = pytest.mark.slow

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input() * 10)
"""

BOTH = """
import time
from pyboinc import Executor, pyboinc_call, pyboinc_master

def square(x):
    return x * x

def make_calls():
    for number in range(count) if type(count) is int else [count]:
        pyboinc_call("tens.py", number)

def with_the_pool():
    with Executor() as pool:
        print(*pool.map(square, range(4)))

def with_a_master(number=3):
    global count
    outputs, count = [], number
    pyboinc_master(make_calls, outputs.append)
    print(*sorted(outputs))

if __name__ == "__main__":
    {steps}
"""


def both(path: Path, *steps: str) -> Workdir:
    """A program that does these *steps*."""
    text = BOTH.format(steps="\n    ".join(steps))
    return Workdir(path / "job", {"tens.py": SLAVE, "both.py": text})


def test_pool_and_master_each_get_their_own_results(tmp_path: Path) -> None:
    """Both: in the first run and in the next ones, also if the pool is never shut down."""
    pool = "pool = Executor()", "print(pool.submit(square, 3).result())"
    there = both(tmp_path, *pool, "with_a_master()", "print(pool.submit(square, 4).result())")
    for flags in ((), ("--fresh",), ()):
        run = there.run(*flags, command=[sys.executable, "both.py"])
        assert (run.code, run.stdout) == (0, "9\n0 10 20\n16\n"), run
        assert run.stderr.count("the earlier batch is kept") == len(flags), run
    assert "3 of 3 calls were made before" in run.stderr
    assert run.stderr.count("1 call is that of an earlier run") == 2


POINTS = """
import random

class Point:
    def __init__(self, x):
        self.x = x, random.random()

def point(x):
    return Point(x)
"""


def test_pool_can_stay_open_across_a_phase(tmp_path: Path) -> None:
    """Both: its results may be of the program's classes, and equal calls are calls of their own."""
    there = both(tmp_path, "pool = Executor()", "print(*pool.submit(point, 3).result().x)")
    text = (there / "both.py").read_text().replace("import time\n", f"import time\n{POINTS}")
    after = "    with_a_master()\n    print(*pool.submit(point, 3).result().x)\n"
    (there / "both.py").write_text(text + after)
    run = there.run(command=[sys.executable, "both.py"])
    first, _, last = run.stdout.splitlines()
    assert first.startswith("3 ") and last.startswith("3 ") and first != last, run
    assert there.run(command=[sys.executable, "both.py"]).stdout == run.stdout


def test_call_traceback_omits_pyboinc_frames(tmp_path: Path) -> None:
    """Pool: the traceback has the line of the function, and that of the program which asked."""
    there = both(tmp_path, "with Executor() as pool:", "    print(*pool.map(square, 'a'))")
    run = there.run(command=[sys.executable, "both.py"])
    assert run.code == 1 and run.stderr.index("return x * x") < run.stderr.index("print(*pool.map")
    assert "executor.py" not in run.stderr, run


def test_pool_between_phases_keeps_their_results_separate(tmp_path: Path) -> None:
    """Both: each phase gets its own results, in the first run and when all are there already."""
    there = both(tmp_path, "with_a_master(3)", "with_the_pool()", "with_a_master(5)")
    wanted = "0 10 20\n0 1 4 9\n0 10 20 30 40\n"
    for made_before in ("3 of 5", "3 of 3"):
        run = there.run(command=[sys.executable, "both.py"])
        assert (run.code, run.stdout) == (0, wanted), run
        assert f"another phase of this program: {made_before} calls were made before" in run.stderr


def test_later_phase_with_changing_inputs_needs_no_confirmation(tmp_path: Path) -> None:
    """Both: a new run of the program begins with its first phase, and has no question."""
    phases = "with_a_master(time.time())", "with_the_pool()", "with_a_master(time.time())"
    there = both(tmp_path, *phases)
    for _ in range(2):
        run = there.run(command=[sys.executable, "both.py"])
        first, _, last = run.stdout.splitlines()
        assert run.code == 0 and float(first) < float(last), run


def test_pool_killed_before_first_job_keeps_other_programs_calls(tmp_path: Path) -> None:
    """Both: another program finds its calls as they were, although it would make others now."""
    there = both(tmp_path, "with_a_master(time.time())")
    (there / "pool.py").write_text(BOTH.format(steps="with_the_pool()"))
    command = [sys.executable, "both.py"]
    first = there.run(command=command)
    before_the_journal = crash("append", ".pyboinc/journal")
    assert there.run(command=[sys.executable, "pool.py"], environ=before_the_journal).killed
    again = there.run(command=command)
    assert (again.code, again.stdout) == (0, first.stdout), again


AT_ONCE = """
import threading
from pyboinc import Executor, pyboinc_call, pyboinc_master

begun, ended = threading.Event(), threading.Event()

def make_calls():
    pyboinc_call("tens.py", 1)

def wait(future):
    begun.set()
    ended.wait()

if __name__ == "__main__":
    with Executor(directory="pool") as pool:
        pool.submit(abs, -3).add_done_callback(wait)
        begun.wait()
        try:
            pyboinc_master(make_calls, print)
        finally:
            ended.set()
"""


def test_pool_and_phase_run_concurrently(tmp_path: Path) -> None:
    """Both: each works in a directory of its own, at once."""
    there = Workdir(tmp_path / "job", {"tens.py": SLAVE, "both.py": AT_ONCE})
    run = there.run(command=[sys.executable, "both.py"])
    assert (run.code, run.stdout) == (0, "10\n"), run
