"""Tests that a job on a host ends early if its calls take far longer than was planned."""

from __future__ import annotations

from itertools import accumulate
from pathlib import Path
from typing import Any

import pytest

from pyboinc import config
from pyboinc.jobs.backend_api.hosts import LAB, OWN_COMPUTERS, SIMULATED, VOLUNTEERS
from pyboinc.pools.job_sizes import CallTime, JobSizes
from pyboinc.pools.program_calls import PoolCall
from pyboinc.pools.remote.packing.job_inputs import overrun_seconds
from pyboinc.slave.calls.job_options import JobOptions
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
    assert limit_for(tmp_path, 20, None) == 60


def test_some_jobs_must_run_all_their_calls(tmp_path: Path) -> None:
    assert limit_for(tmp_path, 300, 1.0, quorum=2) is None
    assert limit_for(tmp_path, 300, 1.0, hosts=SIMULATED) is None
    assert limit_for(tmp_path, 300, 1.0, chunk=object()) is None
    assert limit_for(tmp_path, 1, 1.0) is None


@pytest.mark.parametrize(
    ("limit", "durations", "calls_run"),
    [
        (10, [1] * 5, 5),
        (10, [0, 0, 4, 4, 4, 4, 4, 4, 4], 6),
        (10, [0, 0, 4, 4, 4, 4, 4, 4], 8),  # the last two end before a new job could begin
        (10, [0] * 1000 + [500, 500, 500], 1002),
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
    verdicts = [watch.end_call(left) for left in reversed(range(len(durations)))]
    assert [*verdicts[:-1], True].index(True) + 1 == calls_run


def test_untimed_job_stops_after_one_long_call() -> None:
    attachments = {**overrun_attachments(60), **JobOptions(is_untimed=True).as_attachments()}
    assert OverrunWatch(attachments, iter([0, 500]).__next__).end_call(calls_left=1)


@pytest.mark.parametrize(
    ("calls", "hosts", "client_cores", "settings", "jobs"),
    [
        pytest.param(8, LAB, 2, {}, [4, 4], id="few"),
        pytest.param(500, LAB, 2, {}, [60] * 4, id="many"),
        pytest.param(3, LAB, 4, {}, [1] * 3, id="a core for each"),
        pytest.param(8, LAB, 0, {}, [1] * 8, id="no client"),
        pytest.param(8, VOLUNTEERS, 2, {}, [1] * 8, id="project"),
        pytest.param(8, LAB, 2, {"quorum": 2}, [1] * 4, id="quorum"),
        pytest.param(8, LAB, 2, {"delay_bound": 600}, [1] * 4, id="deadline"),
    ],
)
def test_untimed_calls_share_a_job_only_if_they_can_leave_it(
    tmp_path, calls, hosts, client_cores, settings, jobs
) -> None:
    loaded = config.load(tmp_path, arguments=settings)
    sizes = JobSizes(loaded, lambda: hosts, lambda: client_cores, lambda: client_cores)
    made: list[int] = []
    while (waiting := calls - sum(made)) and not sizes.has_enough_for_now(len(made)):
        made.append(sizes.calls_in_job(CallTime(), waiting, len(made)))
    assert made == jobs
