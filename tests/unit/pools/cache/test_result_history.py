"""Tests what a run records for the next one about its jobs and its end."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from pyboinc.errors import JobDirectoryError
from pyboinc.jobs.jobdir.previous import POOL_RUNS_FILE
from pyboinc.pools.cache.result_history import ResultHistory


def directory_of(path, jobs=0, handled=0, last_run=()):
    """Return a locked job directory with this many *jobs*, of which the *last_run* has had some."""
    program = SimpleNamespace(jobs=lambda: last_run)
    journal = SimpleNamespace(handled=range(handled), call_count=len(last_run), program=program)
    lock = SimpleNamespace(is_held=True)
    return SimpleNamespace(state=path, spool=range(jobs), journal=journal, master_lock=lock)


def test_next_run_knows_how_the_last_one_has_ended(tmp_path):
    directory = directory_of(tmp_path)
    for has_failed in (True, False):
        ResultHistory(directory).record_exit(has_failed)
        assert ResultHistory(directory).has_failed is has_failed


@pytest.mark.parametrize(
    "record",
    [
        ResultHistory.record_raised_call,
        lambda history: history.reject([1]),
        lambda history: history.record_rerun([1]),
    ],
)
def test_failure_to_record_names_the_file(tmp_path, record):
    history = ResultHistory(directory_of(tmp_path))
    (tmp_path / POOL_RUNS_FILE).unlink()
    with pytest.raises(JobDirectoryError) as caught:
        record(history)
    assert f" append to {tmp_path / POOL_RUNS_FILE}" in str(caught.value)
