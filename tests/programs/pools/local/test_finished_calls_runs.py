"""Tests that a blocked call or a kill loses none of the finished calls of a running job.

The calls are fast, so the pool puts many into one job.  One call blocks until a file exists.

The quick tests are in ``test_finished_calls.py``.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path

import pytest
from runs.masters import Workdir

BLOCKED = """
import os, signal, sys, time
from concurrent.futures import as_completed
from itertools import islice
from pathlib import Path
import pyboinc

def work(x):
    with open("../calls.log", "a") as log:
        print(x, file=log)
    while x == 150 and not os.path.exists("../gate"):
        time.sleep(0.01)
    return x

with pyboinc.{pool}({workers}) as pool:
    futures = [pool.submit(work, x) for x in range(300)]
    list(islice(as_completed(futures), {ready}))
    if not os.path.exists("../gate"):
        {action}
    print(sum(future.result() for future in futures))
"""


def run(tmp_path: Path, **parts: object) -> tuple[str, Counter[int]]:
    """Return what the program printed, and how often each call was computed in all its runs."""
    workdir = Workdir(tmp_path / "job", {"fit.py": BLOCKED.format(**parts)})
    ran = workdir.run(command=[sys.executable, "fit.py"])
    return ran.stdout, Counter(map(int, (tmp_path / "calls.log").read_text().split()))


@pytest.mark.parametrize("pool", ["ProcessPoolExecutor", "Executor"])
def test_no_call_waits_behind_a_blocked_one(tmp_path: Path, pool: str) -> None:
    parts = {"pool": pool, "workers": 2, "ready": 299, "action": 'Path("../gate").touch()'}
    assert run(tmp_path, **parts) == ("44850\n", Counter(range(300)))


@pytest.mark.parametrize("pool", ["ProcessPoolExecutor", "Executor"])
def test_kill_keeps_the_finished_calls_of_a_running_job(tmp_path: Path, pool: str) -> None:
    action = "os.kill(os.getpid(), signal.SIGKILL)"
    parts = {"pool": pool, "workers": 1, "ready": 150, "action": action}
    run(tmp_path, **parts)
    (tmp_path / "gate").touch()
    printed, counts = run(tmp_path, **parts)
    assert printed == "44850\n"
    assert [x for x in range(300) if counts[x] != 1] in ([], [150])


FIRST_CALL_BLOCKS = """
import os, signal, time
from concurrent.futures import wait
import pyboinc
from pyboinc.pools.job_sizes import LocalJobSizes

LocalJobSizes.calls_in_job = lambda *_: 5

def work(x):
    with open("../calls.log", "a") as log:
        print(x, file=log)
    while x == 0 and not os.path.exists("../gate"):
        time.sleep(0.01)
    return x

with pyboinc.ProcessPoolExecutor(2) as pool:
    futures = [pool.submit(work, x) for x in range(5)]
    wait(futures[1:])
    if not os.path.exists("../gate"):
        os.kill(os.getpid(), signal.SIGKILL)
"""


def test_resumed_run_does_not_repeat_calls_that_other_workers_took_over(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"fit.py": FIRST_CALL_BLOCKS})
    assert workdir.run(command=[sys.executable, "fit.py"]).killed
    (tmp_path / "gate").touch()
    assert workdir.run(command=[sys.executable, "fit.py"]).code == 0
    assert sorted((tmp_path / "calls.log").read_text().split()) == list("001234")
