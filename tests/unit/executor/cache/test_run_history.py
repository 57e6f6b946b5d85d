"""Tests what a run records for the next one about its jobs and its end."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from pyboinc.errors import JobDirectoryError
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.cache.run_history import RunHistory
from pyboinc.jobs.jobdir.previous import POOL_RUNS_FILE


def directory_of(path, jobs=0, handled=0, last_run=()):
    """Return a locked job directory with this many *jobs*, of which the *last_run* has had some."""
    program = SimpleNamespace(jobs=lambda: last_run)
    journal = SimpleNamespace(handled=range(handled), call_count=len(last_run), program=program)
    lock = SimpleNamespace(is_held=True)
    return SimpleNamespace(state=path, spool=range(jobs), journal=journal, master_lock=lock)


@pytest.mark.parametrize(("handled", "finished"), [(2, {0, 1, 2}), (1, {0})])
def test_last_run_of_an_earlier_release_has_finished_if_it_has_handled_all_jobs(
    tmp_path, handled, finished
):
    history = RunHistory(directory_of(tmp_path, jobs=3, handled=handled, last_run=[1, 2]))
    assert history.finished.keys() == finished


def test_next_run_knows_how_the_last_one_has_ended(tmp_path):
    directory = directory_of(tmp_path)
    for has_failed in (True, False):
        RunHistory(directory).record_exit(has_failed)
        assert RunHistory(directory).has_failed is has_failed


@pytest.mark.parametrize(
    "record",
    [
        RunHistory.record_raised_call,
        lambda history: history.reject([1]),
        lambda history: history.record_rerun([1]),
    ],
)
def test_failure_to_record_names_the_file(tmp_path, record):
    history = RunHistory(directory_of(tmp_path))
    (tmp_path / POOL_RUNS_FILE).unlink()
    with pytest.raises(JobDirectoryError) as caught:
        record(history)
    assert f" append to {tmp_path / POOL_RUNS_FILE}" in str(caught.value)


def test_finished_run_finishes_interrupted_jobs_of_its_own_functions_only(tmp_path):
    functions = ["fit", "plot", "fit"]
    jobs = [SimpleNamespace(sequence=sequence) for sequence in range(len(functions))]

    class Stored(list):
        directory = SimpleNamespace(spool=SimpleNamespace(call=jobs.__getitem__))

        def archive_of(self, job):
            return SimpleNamespace(function_digest=functions[job.sequence])

    earlier = SimpleNamespace(stored=Stored(jobs), history=RunHistory(directory_of(tmp_path)))
    EarlierResults.record_finished_run(earlier, {2})
    assert RunHistory(directory_of(tmp_path)).finished.keys() == {0, 2}
