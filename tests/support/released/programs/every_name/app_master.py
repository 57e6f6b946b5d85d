"""Every public name, every argument by its name, and all that handlers are told."""

from pathlib import Path

from app_types import Input

from pyboinc import (
    Failure,
    Job,
    JobsFailed,
    PyboincError,
    bitwise,
    close_to,
    pyboinc_call,
    pyboinc_master,
)

LIMITS = {
    "delay_bound": 3600,
    "max_errors": 1,
    "quorum": 1,
    "priority": 2,
    "memory": 4e8,
    "disk": 1e8,
    "fpops": 1e9,
}
told = []


def make_calls():
    for number in range(5):
        assert pyboinc_call(slave="app_slave.py", input=Input(number), **LIMITS) == number


def handle_result(output, job):
    assert isinstance(job, Job)
    (attempt,) = job.attempts
    assert attempt.host == job.host
    assert attempt.sent == job.sent <= job.received == attempt.received
    assert (attempt.exit_status, attempt.signal, attempt.elapsed >= 0) == (0, False, True)
    assert attempt.python and attempt.platform
    told.append((job.index, job.name, job.input, output, attempt.instance, attempt.outcome))


def handle_error(failure):
    assert isinstance(failure, Failure)
    assert failure.host == failure.attempts[-1].host
    assert failure.stderr == failure.attempts[-1].stderr
    assert not failure.cancelled
    told.append((failure.index, failure.name, failure.reason, failure.error_mask, failure.cause))
    told.append((failure.index, failure.replay, len(failure.attempts)))


def one_more_call():
    pyboinc_call("app_slave.py", Input(3), max_errors=1)


assert issubclass(JobsFailed, PyboincError)
place = Path(__file__).absolute().parent
pyboinc_master(
    make_calls=make_calls,
    handle_result=handle_result,
    handle_error=handle_error,
    directory=place,
    workers=1,
)
try:
    pyboinc_master(one_more_call, handle_result, directory=str(place))
except JobsFailed as error:
    told.extend((failure.index, failure.cause) for failure in error.failures)
print(*sorted(told, key=lambda each: (each[0], len(each))), sep="\n")
print(bitwise(a=[1.0], b=[1.0]), close_to(relative=0.1, absolute=0)(1.0, 1.05))
