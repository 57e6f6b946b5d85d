"""Tests how a pool's calls are counted."""

from concurrent.futures import Future

from pyboinc.jobs.backend_api import Counts
from pyboinc.pools.dispatch.call_progress import CallProgress


def test_counts_add_up_while_the_jobs_of_cancelled_calls_still_run():
    progress = CallProgress()
    futures = [Future() for _ in range(3)]
    for future in futures:
        progress.add(future)
    futures[0].cancel()
    futures[1].cancel()
    counts = progress.counts(Counts(total=3, running=3), [1, 1, 1], has_history=False)
    assert counts == Counts(total=1, running=1)
