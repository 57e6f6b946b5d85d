"""Tests what a pool does about its hosts' reports, in whole runs.

The quick tests are in ``test_job_control.py``.
"""

import os

from pools.served_pools import run
from runs.masters import Workdir

WAITING_CALLS = """
import time
from concurrent.futures import wait
from pyboinc import ProcessPoolExecutor

def solve(seconds):
    time.sleep(seconds)

if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        print(pool._max_workers)
        # The only host would make these calls one after the other, and never finish.
        futures = [pool.submit(solve, seconds) for seconds in (5, 10**6, 10**6 + 1)]
        while not futures[0].running():
            time.sleep(0.01)
        print([future.cancel() for future in futures], len(wait(futures).done))
"""


def test_pool_ends_without_its_cancelled_calls(tmp_path):
    (tmp_path / "sweep.py").write_text(WAITING_CALLS)
    workers, outcome = run(Workdir(tmp_path), "sweep.py").stdout.splitlines()
    assert (int(workers), outcome) == (os.cpu_count(), "[False, True, True] 3")
