"""Calls are taken back from a job in place only once its host has confirmed where it ends."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from pyboinc import config
from pyboinc.jobs.backend_api.hosts import LAB
from pyboinc.pools.dispatch.job_state import PendingJob
from pyboinc.pools.job_sizes import CallTime, InPlaceJobSizes
from pyboinc.pools.local.finished_calls import CallLogs, CallLogWriter
from pyboinc.pools.program_calls import CallRecord, PoolCall


def test_calls_are_taken_back_only_after_the_hosts_confirmation(tmp_path):
    logs = CallLogs(tmp_path)
    log = Path(logs.path_for("1_0_0", 99))
    writer = CallLogWriter(str(log))
    returned = []
    queue = SimpleNamespace(runs_in_place=True, enqueue=returned.append)
    calls = [PoolCall((), b"") for _ in range(5)]
    job = PendingJob(0, queue, dict(enumerate(calls)))
    list(job.take_finished([log]))

    logs.share(log)
    job.request_stop(logs)
    job.take_back_calls(logs)
    assert returned == []

    for _ in range(2):  # a host may see the request late
        writer.append(CallRecord("plain", 1))
    logs.share(log)
    job.take_back_calls(logs)
    assert returned == calls[3:] and writer.must_stop()
    writer.finish(None)


@pytest.mark.parametrize(
    ("calls", "cores", "seconds", "first_jobs"),
    [
        (120, 2, None, [60, 60]),
        (5, 8, None, [1] * 5),
        (1000, 2, 30.0, [10, 10, 10, 10]),
        (10, 2, 3600.0, [1, 1, 1, 1]),
        (100, 8, 0.01, [100]),
    ],
)
def test_each_core_gets_an_equal_share_of_a_few_minutes_at_most(calls, cores, seconds, first_jobs):
    sizes = InPlaceJobSizes(config.load(Path("/nowhere"), environ={}), lambda: LAB, lambda: cores)
    call_time = CallTime()
    if seconds:
        call_time.record(2, 2 * seconds)
    jobs = []
    while calls and sizes.has_room(call_time, len(jobs)):
        jobs.append(min(calls, sizes.calls_in_job(call_time, calls, len(jobs))))
        calls -= jobs[-1]
    assert jobs == first_jobs


def test_result_of_a_jobs_only_call_outlasts_its_output(tmp_path):
    logs = CallLogs(tmp_path)
    writer = CallLogWriter(logs.path_for("1_0_0", 99), logs_last=True)
    assert writer.finish(CallRecord("plain", 7)) == logs.records_of_job("1_0_1")
