"""Tests that a job on a host ends early if its calls take far longer than was planned."""

from __future__ import annotations

from itertools import accumulate
from pathlib import Path
from typing import Any

import pytest

from pyboinc import config
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote.packing.job_inputs import overrun_seconds
from pyboinc.jobs.backend_api.hosts import OWN_COMPUTERS, SIMULATED, VOLUNTEERS
from pyboinc.slave.calls.overrun_watch import OverrunWatch, overrun_attachments


def limit_for(
    directory: Path,
    calls: int,
    seconds: float | None,
    chunk: object = None,
    hosts=VOLUNTEERS,
    **settings: Any,
) -> float | None:
    """Return the limit of a job of this many *calls*, which are estimated at *seconds* each."""
    loaded = config.load(directory, arguments=settings)
    return overrun_seconds(loaded, hosts, [PoolCall((), b"", chunk=chunk)] * calls, seconds)


def test_limit_is_a_multiple_of_the_plan_and_worth_a_new_job(tmp_path: Path) -> None:
    assert limit_for(tmp_path, 300, 1.0) == 1200
    assert limit_for(tmp_path, 2000, 1e-5) == 60
    assert limit_for(tmp_path, 2000, 1e-5, hosts=OWN_COMPUTERS) == 10


def test_some_jobs_must_run_all_their_calls(tmp_path: Path) -> None:
    assert limit_for(tmp_path, 300, 1.0, quorum=2) is None
    assert limit_for(tmp_path, 300, 1.0, hosts=SIMULATED) is None
    assert limit_for(tmp_path, 300, 1.0, chunk=object()) is None
    assert limit_for(tmp_path, 300, None) is None
    assert limit_for(tmp_path, 1, 1.0) is None


@pytest.mark.parametrize(
    ("limit", "durations", "calls_run"),
    [
        (10, [1] * 5, 5),
        (10, [0, 0, 4, 4, 4, 4, 4, 4], 6),
        (10, [500, 500, 500], 2),
        (10, [500, 0, 0, 0], 4),  # the first call loads a model
        (10, [0, 500, 0, 0], 4),  # the host was suspended
        (None, [500, 500, 500], 3),
    ],
)
def test_job_stops_after_the_call_that_exceeds_the_limit(
    limit: float | None, durations: list[int], calls_run: int
) -> None:
    watch = OverrunWatch(overrun_attachments(limit), accumulate([0, *durations]).__next__)
    verdicts = [watch.end_call() for _ in durations]
    assert [*verdicts[:-1], True].index(True) + 1 == calls_run
