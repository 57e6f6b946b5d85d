"""Tests of how the cause of a failed job is chosen, and of how similar errors are grouped."""

from __future__ import annotations

import pytest

from pyboinc.backends import Attempt, Failure
from pyboinc.jobs.backend_api.causes import ErrorKinds, parse_stderr
from pyboinc.master.reporting.failures_text import cause_as_data, describe_cause, group_by_cause
from pyboinc.worker import slave_faults

TRACEBACK = """\
Traceback (most recent call last):
  File "app_slave.py", line {line}, in <module>
    work()
{error}
"""


def attempt_that_raised(error: str, line: int = 3) -> Attempt:
    """Return an attempt whose slave raised *error* in this *line*."""
    return attempt(TRACEBACK.format(error=error, line=line))


def attempt(stderr: str, outcome: str = "client error", status: int = 1, **fields: bool) -> Attempt:
    return Attempt(0, "host-1", outcome, status, stderr=stderr, **fields)


def failure(index: int, *attempts: Attempt) -> Failure:
    return Failure(index, f"1_{index}", "too many errors", 2, attempts)


SLAVE_ERROR = attempt_that_raised("ValueError: too cold")
# Attempts that say nothing about the slave's own error.  "Another host's want" is a missing
# package.
HOST_FAULTS = {
    "garbage": attempt("its output is not valid: not a pickle\n", "validate error", 0),
    "lost upload": attempt("", "validate error", 0),
    "a crash": attempt("ended by signal 11\n", status=11, signal=True),
    "an injected error": attempt_that_raised(
        f"RuntimeError: {slave_faults.INJECTED_ERROR_MESSAGE}"
    ),
    "a warning": attempt("DeprecationWarning: old\n", "success", 0),
    "a download that failed": attempt("WU download error: couldn't get input\n", status=-186),
    "another host's want": attempt_that_raised("ModuleNotFoundError: No module named 'numpy'"),
    "a host that was killed": attempt("killed by its user\n", status=203),
}


@pytest.mark.parametrize("fault", HOST_FAULTS)
def test_slave_error_takes_precedence_over_host_faults(fault: str) -> None:
    failed = failure(1, SLAVE_ERROR, SLAVE_ERROR, HOST_FAULTS[fault])
    assert failed.cause == "ValueError: too cold"
    assert 'File "app_slave.py", line 3' in failed.stderr


def test_host_fault_is_cause_if_slave_reported_no_error() -> None:
    assert failure(1, HOST_FAULTS["a crash"], HOST_FAULTS["garbage"]).cause == (
        "its output is not valid: not a pickle"
    )
    assert failure(1, attempt("no convergence\n"), HOST_FAULTS["a crash"]).cause == "no convergence"
    assert failure(1, HOST_FAULTS["lost upload"]).cause == "too many errors"


def test_exit_status_is_shown_if_last_line_may_not_explain_it() -> None:
    """After ``os._exit(9)``, the last line of stderr is just whatever was printed before."""
    assert failure(1, attempt("reads a.csv\n", status=9)).cause == "reads a.csv (exit status 9)"
    assert failure(1, attempt("killed by its user\n", status=203)).cause == "killed by its user"
    assert failure(1, HOST_FAULTS["a crash"]).cause == "ended by signal 11"


def test_injected_error_is_recognized_by_prefix() -> None:
    assert parse_stderr(slave_faults.INJECTED_ERROR_MESSAGE).is_injected


@pytest.mark.parametrize(
    "message",
    [
        "ValueError: bad value {number}",
        "FileNotFoundError: [Errno 2] No such file or directory: 'run_{number:04}.dat'",
        "OSError: can not read run_{number:04}.dat",
        "KeyError: '{name}'",
        "KeyError: {name}",
        "ValueError: unknown molecule {name}",
        "ValueError: {name} is no molecule",
        "ValueError: no bond between {name} and carbon",
    ],
)
def test_errors_differing_in_name_or_number_are_grouped(message: str) -> None:
    names = ["".join(chr(97 + int(digit)) for digit in f"{n:03}") for n in range(300)]
    texts = [message.format(number=n, name=name) for n, name in enumerate(names)]
    (cause,) = group_by_cause(failure(n, attempt_that_raised(text)) for n, text in enumerate(texts))
    assert (cause.text, len(cause.jobs), cause.examples) == (texts[0], 300, texts)
    assert f"  also:    {'; '.join(texts[1:4])} and 296 more" in describe_cause(cause)
    assert cause_as_data(cause)["examples"] == texts[:12]


def test_different_errors_are_not_grouped() -> None:
    errors = [
        attempt_that_raised("ValueError: too cold"),
        attempt_that_raised("ValueError: too cold", line=4),
        attempt_that_raised("KeyError: too cold"),
        attempt_that_raised("ValueError: the matrix is singular"),
    ]
    assert len(group_by_cause(failure(n, error) for n, error in enumerate(errors))) == 4


def test_number_of_causes_is_limited_even_if_all_messages_differ() -> None:
    words = [f"{chr(97 + n % 26)}{chr(97 + n // 26)}" for n in range(400)]
    texts = ["ValueError: " + " ".join([word] * 5) for word in words]
    assert (
        len(group_by_cause(failure(n, attempt_that_raised(text)) for n, text in enumerate(texts)))
        <= 50
    )


def test_only_first_error_of_each_cause_is_new() -> None:
    kinds = ErrorKinds()
    messages = ["OSError: no a.dat", "OSError: no b.dat", "KeyError: 'a'", "OSError: no c.dat"]
    assert [kinds.is_new(message) for message in messages] == [True, False, True, False]
