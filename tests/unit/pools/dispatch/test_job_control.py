"""Tests what a pool does about its hosts' reports, as tables of decisions."""

from types import SimpleNamespace

import pytest

from pyboinc import config
from pyboinc.jobs.backend_api.hosts import LAB
from pyboinc.jobs.backend_api.statuses import InstanceStatus
from pyboinc.pools.dispatch.job_control import JobControl
from pyboinc.pools.dispatch.job_state import PendingJob
from pyboinc.pools.job_sizes import CallTime, JobSizes
from pyboinc.pools.program_calls import PoolCall


class Queue:
    is_cancellable_in_job = True
    runs_in_place = False

    def __init__(self):
        self.waiting = []
        self.enqueue = self.waiting.append
        self.call_time = CallTime()
        self.call_time.record(1, 1.0)


class OneJob:
    """A pool with one job of six calls, which are expected to take a second each."""

    def __init__(self, cores=1, quorum=1):
        self.calls = [PoolCall((), b"", number=number) for number in range(6)]
        self.job = PendingJob(0, Queue(), dict(enumerate(self.calls)))
        self.action = None
        self._statuses = []
        batch = SimpleNamespace(
            jobs=self,
            backend=SimpleNamespace(instance_statuses=lambda: self._statuses),
            directory=SimpleNamespace(run_record=SimpleNamespace(limits={"quorum": quorum})),
        )
        sizes = SimpleNamespace(min_gain=10.0)
        grouper = SimpleNamespace(count_usable_cores=lambda: cores, sizes=sizes)
        self.control = JobControl(batch, grouper)

    def unfinished(self):
        return [self.job]

    def withdraw(self, jobs):
        self.action = "withdraw" if jobs else self.action

    def stop_early(self, jobs):
        self.action = "stop" if jobs else self.action

    def report(self, call, has_failed=False):
        self._statuses = [InstanceStatus(0, 0, has_failed, call=call)]
        self.control.poll()

    def cancel(self, positions, is_interrupted=False):
        cancelled = [self.calls[position].future.cancel() for position in positions]
        self.control.drop_cancelled_calls(is_interrupted)
        return cancelled

    def queued(self):
        return sorted(call.number for call in self.job.queue.waiting)


@pytest.mark.parametrize(
    ("cores", "report", "action", "queued"),
    [
        pytest.param(4, "2 6 0 1 3", None, [], id="on time"),
        pytest.param(0, "2 6 0 12 14", None, [], id="slow, but other jobs are queued"),
        pytest.param(1, "2 6 0 12 14", "stop", [3, 4, 5], id="slow"),
        pytest.param(1, "2 6 0 5 25", None, [], id="all are slower, and no core is idle"),
        pytest.param(4, "2 6 0 5 25", "stop", [3, 4, 5], id="all are slower, and cores are idle"),
        pytest.param(0, "2 6 0 30 32", "stop", [0, 1, 3, 4, 5], id="stuck"),
        pytest.param(0, "5 6 0 30 35", None, [0, 1, 2, 3, 4], id="stuck in the last call"),
        pytest.param(0, "2 6 0 99 299", None, [], id="long, but no longer than the others"),
        pytest.param(0, "2 6 1 1 3", "stop", [], id="first exception"),
        pytest.param(4, "", None, [], id="importing"),
    ],
)
def test_calls_leave_a_job_that_holds_them_up(cores, report, action, queued):
    pool = OneJob(cores)
    pool.report(report)
    assert (pool.action, pool.queued()) == (action, queued)


@pytest.mark.parametrize("reason", ["quorum", "chunksize", "moved twice"])
def test_calls_that_must_stay_together_do(reason):
    pool = OneJob(4, quorum=2 if reason == "quorum" else 1)
    for call in pool.calls:
        call.chunk = reason if reason == "chunksize" else None
        call.times_taken_back = 2 if reason == "moved twice" else 0
    pool.report("0 6 0 99 99")
    assert (pool.action, pool.queued()) == (None, [])


def test_crashing_call_gets_a_job_of_its_own():
    pool = OneJob()
    pool.report("2 6 0 1 3", has_failed=True)
    assert (pool.action, pool.queued()) == ("withdraw", [0, 1, 2, 3, 4, 5])
    assert [call.max_calls_in_job for call in pool.calls] == [2, 2, 1, 3, 3, 3]


@pytest.mark.parametrize("report", ["", "0 1 0 0 0"])
def test_other_failures_are_left_to_the_server(report):
    pool = OneJob()
    pool.report(report, has_failed=True)
    assert (pool.action, pool.queued()) == (None, [])


def test_only_calls_that_have_not_begun_can_be_cancelled():
    pool = OneJob()
    pool.report("1 6 0 1 2")
    assert pool.cancel(range(6)) == [False, False, True, True, True, True]


@pytest.mark.parametrize(
    ("cancelled", "is_interrupted", "action"),
    [
        (range(6), False, "withdraw"),
        (range(2, 6), False, "stop"),
        (range(2, 5), False, None),
        (range(6), True, None),
        (range(2, 6), True, None),
    ],
)
def test_host_is_freed_of_cancelled_calls_except_after_ctrl_c(cancelled, is_interrupted, action):
    pool = OneJob()
    pool.cancel(cancelled, is_interrupted)
    pool.report("1 6 0 1 2")
    assert pool.action == action


@pytest.mark.parametrize(("is_interrupted", "action"), [(False, "withdraw"), (True, None)])
def test_report_that_overtakes_a_cancellation_does_not_hide_it(is_interrupted, action):
    pool = OneJob()
    for call in pool.calls:
        call.future.cancel()
    pool.report("1 6 0 1 2")
    pool.control.drop_cancelled_calls(is_interrupted)
    assert pool.action == action


@pytest.mark.parametrize(
    ("cores", "seconds", "size"),
    [(64, 1.0, 6), (64, 50.0, 1), (32, 25.0, 1), (8, 1.0, 1), (2, 1.0, 1)],
)
def test_later_round_has_no_more_jobs_than_a_client_can_end(tmp_path, cores, seconds, size):
    sizes = JobSizes(config.load(tmp_path, environ={}), lambda: LAB, lambda: cores, lambda: cores)
    call_time = CallTime()
    call_time.record(2, 2 * seconds)
    assert sizes.calls_in_job(call_time, cores, 0) == 1, "the first round"
    call_time.record_job(SimpleNamespace(attempts=[]), 2)
    assert sizes.calls_in_job(call_time, cores, 0) == size
