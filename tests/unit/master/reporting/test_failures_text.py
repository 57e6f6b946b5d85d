"""Tests the messages about failed jobs: grouping by cause, tracebacks, and JSON output."""

from __future__ import annotations

import json

import pytest

from pyboinc.backends import Attempt, Failure
from pyboinc.master.reporting.failures_text import (
    cause_as_data,
    describe_cause,
    describe_ending,
    describe_failures,
    failures_before_success,
    group_by_cause,
    own_frames,
)

SLAVE_TRACEBACK = """\
Traceback (most recent call last):
  File "app_slave.py", line 9, in <module>
    print(step({number}))
  File "lib/steps.py", line 4, in step
    raise ValueError("no root of {number}")
ValueError: no root of {number}
"""

LIBRARY_TRACEBACK = """\
Traceback (most recent call last):
  File "app_slave.py", line 5, in <module>
    data = json.loads(text)
           ^^^^^^^^^^^^^^^^
  File "/usr/lib/python3.11/json/__init__.py", line 346, in loads
    return _default_decoder.decode(s)
json.decoder.JSONDecodeError: Expecting value: line 1 column 1 (char 0)
"""


def make_attempt(stderr: str = "", **overrides: object) -> Attempt:
    defaults = {"outcome": "client error", "exit_status": 1, "python": "3.9.1", "platform": "Linux"}
    return Attempt(0, "host-1", stderr=stderr, **{**defaults, **overrides})  # type: ignore[arg-type]


def make_failure(index: int, stderr: str = "", *attempts: Attempt) -> Failure:
    """Return the failure of job *index*; 8 is its error mask, BOINC's code for the reason."""
    return Failure(index, f"1_{index}", "too many errors", 8, attempts or (make_attempt(stderr),))


def test_frames_list_only_slave_code_innermost_last() -> None:
    frames = own_frames(SLAVE_TRACEBACK.format(number=3))
    assert [(frame.file, frame.line, frame.function) for frame in frames] == [
        ("app_slave.py", 9, "<module>"),
        ("lib/steps.py", 4, "step"),
    ]
    assert frames[-1].code == 'raise ValueError("no root of 3")'
    assert [str(frame) for frame in own_frames(LIBRARY_TRACEBACK)] == [
        "app_slave.py, line 5, in <module>"
    ]


@pytest.mark.parametrize("root", ["C:\\Python", "d:/Python", "\\\\server\\Python"])
def test_windows_library_frames_are_excluded(root: str) -> None:
    text = LIBRARY_TRACEBACK.replace("/usr/lib/python3.11", root)
    assert [frame.file for frame in own_frames(text)] == ["app_slave.py"]
    assert "  at app_slave.py, line 5" in describe_cause(group_by_cause([make_failure(0, text)])[0])


def test_last_traceback_is_used() -> None:
    text = (
        SLAVE_TRACEBACK.format(number=1)
        + "\nDuring handling of the above...\n\n"
        + LIBRARY_TRACEBACK
    )
    assert [frame.file for frame in own_frames(text)] == ["app_slave.py"]


def test_truncated_traceback_is_parsed() -> None:
    assert own_frames('  File "app_slave.py", line 2')[0] == ("app_slave.py", 2, "", "")


def test_varying_numbers_are_grouped_as_one_cause() -> None:
    causes = group_by_cause(make_failure(n, SLAVE_TRACEBACK.format(number=n)) for n in (7, 5, 9))
    assert [cause.jobs for cause in causes] == [[5, 7, 9]]
    assert causes[0].text == "ValueError: no root of 7"


def test_cancellation_overrides_slave_error_as_cause() -> None:
    cancelled = [
        Failure(n, f"1_{n}", "cancelled", 16, (make_attempt(stderr),))
        for n, stderr in enumerate(("", SLAVE_TRACEBACK.format(number=5), "OSError: only once"))
    ]
    (cause,) = group_by_cause(cancelled)
    assert (cause.text, cause.jobs) == ("cancelled", [0, 1, 2])
    assert "no root" not in describe_cause(group_by_cause(cancelled[1:])[0])


def test_different_line_or_message_is_separate_cause() -> None:
    failures = [make_failure(0, LIBRARY_TRACEBACK)]
    failures += [make_failure(n, SLAVE_TRACEBACK.format(number=n)) for n in (1, 2)]
    failures += [make_failure(3, SLAVE_TRACEBACK.format(number=3).replace("line 4", "line 5"))]
    assert [cause.jobs for cause in group_by_cause(failures)] == [[1, 2], [0], [3]]


def test_silent_failures_are_grouped_by_signal_or_status() -> None:
    killed = make_failure(1, "", make_attempt(exit_status=9, signal=True))
    failed = make_failure(2, "", make_attempt(exit_status=3))
    assert {cause.text for cause in group_by_cause([killed, failed])} == {
        "too many errors; last: client error, killed by SIGKILL",
        "too many errors; last: client error, exit status 3",
    }


def test_job_without_instances_uses_project_reason() -> None:
    never_run = Failure(4, "1_4", "cancelled")
    (cause,) = group_by_cause([never_run])
    assert cause.text == "cancelled"
    assert "no host ever ran it" in describe_cause(cause)


def test_instance_in_progress_is_not_described_as_the_last_failure() -> None:
    running = make_failure(1, "", make_attempt(outcome="in progress", exit_status=0))
    (cause,) = group_by_cause([running])
    assert cause.text == "too many errors"
    assert "last:" not in describe_cause(cause)


@pytest.mark.parametrize(
    ("attempt", "expected"),
    [
        (make_attempt(exit_status=11, signal=True), "client error, killed by SIGSEGV"),
        (make_attempt(exit_status=64000, signal=True), "client error, killed by signal 64000"),
        (make_attempt(exit_status=2), "client error, exit status 2"),
        (make_attempt(outcome="no reply", exit_status=0), "no reply"),
    ],
)
def test_instance_ending_is_described_by_signal_or_status(attempt: Attempt, expected: str) -> None:
    assert describe_ending(attempt) == expected


def test_what_a_slave_printed_is_not_the_cause_of_a_missing_reply() -> None:
    attempt = make_attempt("start 0", outcome="no reply", exit_status=0)
    assert make_failure(0, "", attempt).cause == "no reply"


def test_a_description_begins_with_the_slaves_own_lines() -> None:
    (cause,) = group_by_cause([make_failure(17, LIBRARY_TRACEBACK)])
    lines = describe_cause(cause).splitlines()
    assert lines[0].startswith("1 x json.decoder.JSONDecodeError: Expecting value")
    assert lines[1:3] == [
        "  at app_slave.py, line 5, in <module>",
        "       data = json.loads(text)",
    ]
    assert lines[3] == "    | Traceback (most recent call last):"
    assert lines[-5:] == [
        "  project: too many errors",
        "  jobs:    17",
        "  last:    client error, exit status 1",
        "  where:   host-1; Linux, Python 3.9.1; at most 1 attempt at a job",
        "  replay:  pyboinc replay 17",
    ]


def test_retries_count_as_attempts_of_one_job() -> None:
    tries = [make_attempt(SLAVE_TRACEBACK.format(number=1)) for _ in range(3)]
    # The exit status 202 means that the project aborted the instance, which is not a failure.
    withdrawn = make_attempt("aborted by project - no longer usable", exit_status=202)
    (cause,) = group_by_cause(
        [
            *failures_before_success(4, "1_4", [*tries, withdrawn]),
            *failures_before_success(5, "1_5", tries[:2]),
        ]
    )
    assert len(cause.failures) == 5
    assert "at most 3 attempts at a job" in describe_cause(cause)


def test_traceback_with_only_slave_frames_is_shown_once() -> None:
    (cause,) = group_by_cause([make_failure(1, SLAVE_TRACEBACK.format(number=1))])
    assert "  at " not in describe_cause(cause)
    assert '    |   File "lib/steps.py", line 4, in step' in describe_cause(cause)


def test_long_stderr_shows_only_its_tail() -> None:
    (cause,) = group_by_cause([make_failure(1, "".join(f"line {n}\n" for n in range(100)))])
    shown = [line for line in describe_cause(cause).splitlines() if line.startswith("    | ")]
    assert shown[0] == "    | [70 lines before]"
    assert shown[1:] == [f"    | line {n}" for n in range(70, 100)]


def test_many_jobs_and_hosts_are_abridged() -> None:
    failures = [
        Failure(n, f"1_{n}", "too many errors", 8, (Attempt(0, f"host-{n}", "client error", 1),))
        for n in range(1000)
    ]
    (cause,) = group_by_cause(failures)
    text = describe_cause(cause)
    assert "0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11 and 988 more" in text
    assert "host-0, host-1, host-2, host-3 and 996 more" in text
    assert len(text) < 600


def test_failed_batch_message_ends_with_next_command() -> None:
    message = describe_failures(
        [make_failure(n, SLAVE_TRACEBACK.format(number=n)) for n in range(3)], 10, "mend it"
    )
    assert message.startswith("3 of 10 jobs can not be done")
    # The message occurs in the heading, twice in the traceback, and once for each of the other two
    # jobs.
    assert message.count("no root of") == 5
    assert message.endswith("\n\nmend it")


@pytest.mark.parametrize(
    ("total", "head"),
    [
        (2, "2 of 2 jobs can not be done."),
        (3, "2 of 3 jobs can not be done; the other results were handled."),
    ],
)
def test_other_results_are_not_mentioned_if_all_jobs_failed(total: int, head: str) -> None:
    failures = [make_failure(n, SLAVE_TRACEBACK.format(number=n)) for n in range(2)]
    assert describe_failures(failures, total, "mend it").splitlines()[0] == head


def test_cause_json_is_complete() -> None:
    hostile = LIBRARY_TRACEBACK + "\x1b[2J"
    (cause,) = group_by_cause([make_failure(2, hostile), make_failure(1, hostile)])
    data = json.loads(json.dumps(cause_as_data(cause)))
    assert data["jobs"] == [1, 2]
    assert data["count"] == 2
    assert data["reason"] == "too many errors"
    assert data["error_mask"] == 8
    assert data["frames"] == [
        {
            "file": "app_slave.py",
            "line": 5,
            "function": "<module>",
            "code": "data = json.loads(text)",
        }
    ]
    assert data["stderr"] == hostile
    assert "\x1b" not in json.dumps(cause_as_data(cause))
    assert (data["hosts"], data["platforms"], data["pythons"]) == (["host-1"], ["Linux"], ["3.9.1"])
    assert data["replay"] == "pyboinc replay 2"


def test_failed_attempts_of_successful_jobs_are_listed() -> None:
    attempts = [
        make_attempt(SLAVE_TRACEBACK.format(number=1)),
        make_attempt(outcome="no reply", exit_status=0),
        make_attempt("a warning\n", outcome="success", exit_status=0),
        make_attempt(outcome="in progress", exit_status=0),
    ]
    failures = list(failures_before_success(6, "1_6", attempts))
    assert [failure.reason for failure in failures] == [
        "client error, exit status 1; done again",
        "no reply; done again",
    ]
    assert [cause.text for cause in group_by_cause(failures)] == [
        "ValueError: no root of 1",
        "no reply; done again",
    ]


def test_retry_that_was_under_way_is_not_counted() -> None:
    attempts = [Attempt(number, "ada", "no reply") for number in range(3)]
    failure = Failure(0, "1_0", "given up", attempts=(*attempts, Attempt(3, "bob", "in progress")))
    (cause,) = group_by_cause([failure])
    assert "ada; at most 3 attempts at a job" in describe_cause(cause)
    assert cause_as_data(cause)["attempts"] == 3
