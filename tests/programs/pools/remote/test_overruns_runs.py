"""Tests that the rest of a job that has ended early is sent again, and is cached.

The quick tests are in ``test_overruns.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from pools.served_pools import run
from runs.masters import Workdir

SLOW_AFTER_QUICK = """
from pyboinc import ProcessPoolExecutor
from pyboinc.slave.calls import overrun_watch

now = 0
overrun_watch.monotonic = lambda: now  # hosts import this script, so they use this clock too

def work(number):
    global now
    now += 1000 * (number >= 5)
    return number

if __name__ == "__main__":
    from pyboinc.pools.job_sizes import JobSizes
    JobSizes.calls_in_job = lambda *_: 8
    with ProcessPoolExecutor() as pool:
        print(*pool.map(work, range(8)))
"""


@pytest.mark.usefixtures("trusted_cache")
def test_rest_of_an_overrun_job_is_sent_again_and_all_is_cached(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": SLOW_AFTER_QUICK})
    assert run(workdir, "fit.py").stdout == "0 1 2 3 4 5 6 7\n"
    assert len(list((tmp_path / "old").iterdir())) == 2
    again = run(workdir, "fit.py")
    assert again.stdout == "0 1 2 3 4 5 6 7\n"
    assert "8 calls are those of an earlier run" in again.stderr
