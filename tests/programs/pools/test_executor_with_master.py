"""Tests programs that use both an ``Executor`` and ``pyboinc_master``."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from runs.masters import Workdir

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input() * 10)
"""

POOL_AND_MASTER = """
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


def workdir_with(path: Path, *steps: str) -> Workdir:
    """Return a job directory with the program ``both.py``, whose main block runs the *steps*."""
    text = POOL_AND_MASTER.format(steps="\n    ".join(steps))
    return Workdir(path / "job", {"tens.py": SLAVE, "both.py": text})


@pytest.mark.usefixtures("trusted_cache")
def test_pool_and_master_each_get_their_own_results(tmp_path: Path) -> None:
    pool = "pool = Executor()", "print(pool.submit(square, 3).result())"
    workdir = workdir_with(
        tmp_path, *pool, "with_a_master()", "print(pool.submit(square, 4).result())"
    )
    for flags in ((), ("--fresh",), ()):
        run = workdir.run(*flags, command=[sys.executable, "both.py"])
        assert (run.code, run.stdout) == (0, "9\n0 10 20\n16\n"), run
        assert run.stderr.count("the earlier batch is kept") == len(flags), run
    assert "3 of 3 calls were made before" in run.stderr
    assert run.stderr.count("1 call repeats one of an earlier run") == 2


POINTS = """
import random

class Point:
    def __init__(self, x):
        self.x = x, random.random()

def point(x):
    return Point(x)
"""


@pytest.mark.usefixtures("trusted_cache")
def test_pool_can_stay_open_across_a_phase(tmp_path: Path) -> None:
    """The two equal calls around the phase are computed separately, and each is cached.

    A ``Point`` holds a random number, which shows whether it was computed again.
    """
    workdir = workdir_with(
        tmp_path, "pool = Executor()", "print(*pool.submit(point, 3).result().x)"
    )
    text = (workdir / "both.py").read_text().replace("import time\n", f"import time\n{POINTS}")
    after = "    with_a_master()\n    print(*pool.submit(point, 3).result().x)\n"
    (workdir / "both.py").write_text(text + after)
    run = workdir.run(command=[sys.executable, "both.py"])
    first, _, last = run.stdout.splitlines()
    assert first.startswith("3 ") and last.startswith("3 ") and first != last, run
    assert workdir.run(command=[sys.executable, "both.py"]).stdout == run.stdout


def test_call_traceback_omits_pyboinc_frames(tmp_path: Path) -> None:
    workdir = workdir_with(
        tmp_path, "with Executor() as pool:", "    print(*pool.map(square, 'a'))"
    )
    run = workdir.run(command=[sys.executable, "both.py"])
    assert run.code == 1 and run.stderr.index("return x * x") < run.stderr.index("print(*pool.map")
    assert "executor.py" not in run.stderr, run


def test_pool_between_phases_keeps_their_results_separate(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, "with_a_master(3)", "with_the_pool()", "with_a_master(5)")
    expected = "0 10 20\n0 1 4 9\n0 10 20 30 40\n"
    for made_before in ("3 of 5", "3 of 3"):
        run = workdir.run(command=[sys.executable, "both.py"])
        assert (run.code, run.stdout) == (0, expected), run
        assert f"another phase of this program: {made_before} calls were made before" in run.stderr


def test_later_phase_with_changing_inputs_needs_no_confirmation(tmp_path: Path) -> None:
    """The inputs are times, so none matches an earlier result.

    A master would normally stop and ask the user what to do about that.
    """
    phases = "with_a_master(time.time())", "with_the_pool()", "with_a_master(time.time())"
    workdir = workdir_with(tmp_path, *phases)
    for _ in range(2):
        run = workdir.run(command=[sys.executable, "both.py"])
        first, _, last = run.stdout.splitlines()
        assert run.code == 0 and float(first) < float(last), run


CONCURRENT_POOL_AND_MASTER = """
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
    """This works because the pool has a job directory of its own.

    The callback ``wait`` keeps the pool's thread busy for as long as ``pyboinc_master`` runs.
    """
    workdir = Workdir(tmp_path / "job", {"tens.py": SLAVE, "both.py": CONCURRENT_POOL_AND_MASTER})
    run = workdir.run(command=[sys.executable, "both.py"])
    assert (run.code, run.stdout) == (0, "10\n"), run
