"""Tests the compact collections that store a batch's jobs in a few bytes each.

A ``HandledLog`` lists the outcomes that the master has handled.  An entry has the job's sequence,
the kind ("out" or "error"), the number of calls that the handler made, and the index of the first
of these.  A ``JobSet`` is a set of sequences.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.jobs.jobdir.compact import KINDS, HandledLog, HandledOutcome, JobSet

JOB_COUNT = 20_000

NUMBERS = st.integers(0, 2**40 - 1)
CALL_COUNTS = st.integers(0, 2**32 - 1)
OUTCOMES = st.lists(
    st.builds(HandledOutcome, NUMBERS, st.sampled_from(KINDS), CALL_COUNTS, NUMBERS)
)


def log_of(handled: list[HandledOutcome]) -> HandledLog:
    log = HandledLog()
    for outcome in handled:
        log.append(*outcome)
    return log


@given(OUTCOMES, st.sets(NUMBERS, max_size=3))
def test_handled_log_behaves_like_list(handled: list[HandledOutcome], others: set[int]) -> None:
    log = log_of(handled)
    assert (list(log), len(log)) == (handled, len(handled))
    forgotten = {outcome.sequence for outcome in handled[::3]} | others
    log.forget(forgotten)
    assert list(log) == [outcome for outcome in handled if outcome.sequence not in forgotten]


@pytest.mark.parametrize(
    "entry",
    [
        (-1, "out", 0, 0),
        (1, "half", 0, 0),
        (1, "out", -1, 0),
        (1, "out", 2**64, 0),
        (1, "out", 0, -1),
    ],
)
def test_invalid_entry_leaves_log_unchanged(entry: tuple[int, str, int, int]) -> None:
    log = log_of([HandledOutcome(7, "error", 2, 5)])
    with pytest.raises((ValueError, OverflowError)):
        log.append(*entry)
    assert list(log) == [HandledOutcome(7, "error", 2, 5)]


@given(st.lists(st.integers(0, 2_000)), st.integers(0, 2_005))
def test_jobs_behave_like_set(numbers: list[int], other: int) -> None:
    jobs = JobSet()
    expected = set(numbers)
    for number in numbers:
        jobs.add(number)
    assert len(jobs) == len(expected)
    assert all(number in jobs for number in numbers)
    assert (other in jobs) == (other in expected)


def build_log() -> object:
    return log_of([HandledOutcome(number, "out", 0, 1000) for number in range(JOB_COUNT)])


def build_job_set() -> object:
    job_set = JobSet()
    for number in range(JOB_COUNT):
        job_set.add(number)
    return job_set


@pytest.mark.parametrize(("build", "max_bytes_per_job"), [(build_log, 35), (build_job_set, 2)])
def test_million_jobs_use_few_megabytes(
    build: Callable[[], object], max_bytes_per_job: float
) -> None:
    """The bytes per job are measured on a smaller number of jobs."""
    tracemalloc.start()
    try:
        collection = build()
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert collection
    assert size / JOB_COUNT < max_bytes_per_job
