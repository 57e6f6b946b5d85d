"""Tests the master's main loop: handling, replay, phases, lost outcomes and interrupts.

The master runs in this process, against the fake project in ``scripted``.  Its jobs return their
input, unless a test sets ``project.answer``.  Each ``run`` is one run of a master program, and
``scripted.forget()`` simulates the end of the process.

A master waits for outcomes repeatedly, and each time gets up to ``project.at_once`` of them.
``project.log`` lists its requests to the backend; "reissue" asks for jobs to be run again.
"""

from __future__ import annotations

import inspect
import os
import posix
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from fakes import scripted
from fakes.scripted import Project, calls, must_not_be_called, open_read_only, run, sorted_names
from runs.masters import mark_as_interrupted

from pyboinc import Failure, JobsFailed, codec, pyboinc_call, pyboinc_master
from pyboinc.backends import Job, failure_to_bytes
from pyboinc.errors import (
    ConfigurationError,
    EncodeError,
    Interrupted,
    JobDirectoryError,
    ReplayMismatch,
)
from pyboinc.jobs.jobdir import JobDirectory, OutcomeFile
from pyboinc.jobs.jobdir.compact import HandledLog
from pyboinc.jobs.project.states import ErrorMask
from pyboinc.master import outcome_handling
from pyboinc.reuse.variables import reachable_variables
from pyboinc.utils.filesystem import disk


@pytest.fixture
def project(monkeypatch: pytest.MonkeyPatch) -> Project:
    """A fake project that all masters of the test share."""
    # Cache this lookup for speed: each run repeats it for the thousand modules of this process.
    monkeypatch.setattr(reachable_variables, "users_file", cache(reachable_variables.users_file))
    return scripted.install(Project(), monkeypatch)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A job directory with two slave programs."""
    return scripted.make_directory(tmp_path / "job", ["app_slave.py", "other_slave.py"])


# The master would take a make_calls with a different name for a different phase.
must_not_be_called.__qualname__ = calls(0).__qualname__


def record_steps(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """Return a list that collects each step that the master takes from now on, with its file name.

    A *step* is a named point, mostly a disk operation, at which ``disk.before_step`` is called so
    that tests can inject a crash.  The step "retire" moves an outcome from new/ to old/.
    """
    reached: list[tuple[str, str]] = []
    monkeypatch.setattr(
        disk, "before_step", lambda step, subject: reached.append((step, Path(subject).name))
    )
    return reached


# ---------------------------------------------------------------- one run


def test_every_result_is_handled_once(project: Project, directory: Path) -> None:
    handled: list[int] = []
    run(directory, calls(200), handled.append)
    assert sorted(handled) == list(range(200))
    assert sorted_names(directory / "new") == []
    assert sorted_names(directory / "old") == sorted(f"1_{number}.out" for number in range(200))


def test_resumed_run_skips_make_calls(project: Project, directory: Path) -> None:
    run(directory, calls(3), lambda output: None)
    project.log.clear()
    handled: list[int] = []
    mark_as_interrupted(directory)
    run(directory, must_not_be_called, handled.append)
    assert sorted(handled) == [0, 1, 2]
    # The resumed master submits nothing.  It only tells the backend which archive the slave has.
    assert project.log == [("use archives",)]


def test_results_are_replayed_in_the_recorded_order(project: Project, directory: Path) -> None:
    project.at_once = 1
    project.order = lambda jobs: sorted(jobs, key=lambda number: number * 7 % 10)
    first: list[int] = []
    run(directory, calls(10), first.append)
    assert first != sorted(first)
    again: list[int] = []
    mark_as_interrupted(directory)
    run(directory, must_not_be_called, again.append)
    assert again == first


def test_commit_order_is_calls_journal_jobs_then_old(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def handle(output: int) -> None:
        if output == 0:
            pyboinc_call("app_slave.py", 10)

    reached = record_steps(monkeypatch)
    run(directory, calls(2), handle)
    begin = reached.index(("handled", "1_1.out"))
    assert [step for step in reached[:begin] if step[1] == "1_0.out"] == [
        ("load", "1_0.out"),
        ("handle", "1_0.out"),
        ("handled", "1_0.out"),
    ]
    assert reached[begin + 1 : begin + 8] == [
        ("append", "spool"),
        ("fsync", "spool"),
        ("append", "journal"),
        ("fsync", "journal"),
        ("make jobs", ""),
        ("retire", "1_0.out"),
        ("retire", "1_1.out"),
    ]
    assert project.log == [("begin batch",), ("submit", 0, 2), ("submit", 2, 3)]


def test_calls_are_committed_before_any_job_is_made(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reached = record_steps(monkeypatch)
    run(directory, calls(2), lambda output: None)
    expected = [("fsync", "spool"), ("fsync", "journal"), ("begin batch", ""), ("make jobs", "")]
    assert [step for step in reached if step in expected][:4] == expected


def test_resume_does_not_reread_handled_jobs_for_each_job(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Copying the list of handled jobs for each job would delay a large batch by minutes."""
    with pytest.raises(ZeroDivisionError):
        run(directory, calls(30), lambda output: 1 / (output - 29))
    copies: list[object] = []
    jobs = HandledLog.jobs.fget
    monkeypatch.setattr(HandledLog, "jobs", property(lambda log: copies.append(log) or jobs(log)))
    run(directory, must_not_be_called, lambda output: None)
    assert len(copies) < 10


def test_zero_calls_are_reported_and_make_calls_runs_again(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, calls(0), print)
    stderr = capsys.readouterr().err
    assert "make_calls made no calls: there is nothing to do\n" in stderr
    handled: list[int] = []
    run(directory, calls(2), handled.append)
    assert handled == [0, 1]


def test_slave_called_only_by_handler_is_added_to_run_record(
    project: Project, directory: Path
) -> None:

    def handle(output: int) -> None:
        if output == 0:
            pyboinc_call("other_slave.py", 5)

    run(directory, calls(1), handle)
    record = open_read_only(directory).record
    assert record is not None
    assert record.slaves == ["app_slave.py", "other_slave.py"]
    mark_as_interrupted(directory)
    run(directory, must_not_be_called, handle)


# ---------------------------------------------------------------- phases


def test_unstarted_phase_begins_after_replay(project: Project, directory: Path) -> None:
    run(directory, calls(2), lambda output: None)
    log: list[int] = []
    settings = {"backend": "scripted", "directory": directory}
    mark_as_interrupted(directory)
    pyboinc_master(must_not_be_called, log.append, **settings)
    pyboinc_master(calls(3), log.append, directory=directory)
    scripted.forget()
    assert log == [0, 1, 0, 1, 2]


def test_later_phase_may_repeat_the_settings(project: Project, directory: Path) -> None:
    outputs: list[object] = []
    for _ in range(2):
        pyboinc_master(calls(1), outputs.append, backend="scripted", directory=directory)
    assert len(outputs) == 2
    scripted.forget()


def test_later_phase_is_refused_a_list_that_has_grown(project: Project, directory: Path) -> None:
    patterns = ["*.h5"]
    pyboinc_master(calls(1), print, backend="scripted", directory=directory, outputs=patterns)
    patterns.append("*.png")
    with pytest.raises(ConfigurationError, match="move outputs there"):
        pyboinc_master(calls(1), print, directory=directory, outputs=patterns)
    scripted.forget()


def test_only_the_first_phase_takes_settings(project: Project, directory: Path) -> None:
    pyboinc_master(calls(1), lambda output: None, backend="scripted", directory=directory)
    with pytest.raises(ConfigurationError) as caught:
        pyboinc_master(calls(1), lambda output: None, directory=directory, seed=1, quiet=True)
    assert str(caught.value) == (
        "only the first pyboinc_master of a program takes settings; move quiet, seed there"
    )
    scripted.forget()


def test_masters_of_two_directories_are_independent(
    project: Project, directory: Path, tmp_path: Path
) -> None:
    other = scripted.make_directory(tmp_path / "other")
    log: list[int] = []
    pyboinc_master(calls(2), log.append, backend="scripted", directory=directory)
    pyboinc_master(calls(3), log.append, backend="scripted", directory=other)
    scripted.forget()
    assert log == [0, 1, 0, 1, 2]
    assert sorted_names(other / "old") == ["2_0.out", "2_1.out", "2_2.out"]


# ---------------------------------------------------------------- handlers


def test_a_handler_of_two_arguments_gets_the_job(project: Project, directory: Path) -> None:
    seen: list[tuple[Any, ...]] = []

    def handle(output: int, job: Job) -> None:
        assert output == job.input + 1
        seen.append((job.index, job.name, job.input, job.host, job.sent, job.received, repr(job)))
        assert [attempt.instance for attempt in job.attempts] == [0, 1]

    project.answer = lambda sequence, value: value + 1
    run(directory, calls(2), handle)
    assert seen[1] == (1, "1_1", 1, "host-2", 3.0, 4.0, "<Job 1 (1_1)>")


def test_job_without_known_host_has_empty_details() -> None:
    job = Job(3, "1_3", lambda name: (), lambda index: None)
    assert (job.host, job.sent, job.received, job.attempts) == ("", 0.0, 0.0, ())


def _with_default(output: int, job: Job | None = None) -> Job | None:
    return job


@pytest.mark.parametrize(
    ("handler", "expected"),
    [
        (lambda output, job: None, True),
        (_with_default, True),
        (lambda output, whatever: None, True),
        (lambda output, total=[]: None, False),
        (lambda *everything: None, False),
        (lambda output, *, quick=True: None, False),
        (print, False),
        ([].append, False),
        (dict, False),
    ],
)
def test_job_is_passed_if_parameter_is_required_or_named_job(
    handler: Callable[..., object], expected: bool
) -> None:
    assert outcome_handling.wants_job(handler) == expected


def test_handle_error_gets_failures(project: Project, directory: Path) -> None:
    project.answer = lambda sequence, value: (
        Failure(sequence, f"1_{sequence}", "too many errors", 2) if value % 2 else value
    )
    for make_calls_function in (calls(4), must_not_be_called):
        good: list[int] = []
        bad: list[Failure] = []
        run(directory, make_calls_function, good.append, bad.append)
        mark_as_interrupted(directory)
        assert good == [0, 2]
        assert [(failure.index, failure.reason, failure.error_mask) for failure in bad] == [
            (1, "too many errors", 2),
            (3, "too many errors", 2),
        ]


def test_jobs_failed_is_raised_after_other_results_are_handled(
    project: Project, directory: Path
) -> None:
    project.answer = lambda sequence, value: (
        Failure(sequence, f"1_{sequence}", "too many errors") if value == 0 else value
    )
    good: list[int] = []
    with pytest.raises(JobsFailed) as caught:
        run(directory, calls(3), good.append)
    assert good == [1, 2]
    assert [failure.index for failure in caught.value.failures] == [0]
    assert "pyboinc replay 0" in str(caught.value)


def test_handler_error_on_replay_explains_repeated_result(
    project: Project, directory: Path
) -> None:
    rows: list[int] = []

    def insert(output: int) -> None:
        if output in rows:
            raise ValueError("UNIQUE constraint failed")
        rows.append(output)

    run(directory, calls(3), insert)
    with pytest.raises(ValueError, match="UNIQUE") as caught:
        run(directory, calls(3), insert)
    (note,) = caught.value.__notes__
    assert "the output of job 0, which was handled before: a restarted master" in note


def test_calls_of_raising_handler_are_discarded(project: Project, directory: Path) -> None:
    fail = True

    def handle(output: int) -> None:
        if output < 2:
            pyboinc_call("app_slave.py", 100 + output)
        if output == 1 and fail:
            raise FileNotFoundError("a file of the user's own")

    with pytest.raises(FileNotFoundError, match="of the user's own") as caught:
        run(directory, calls(3), handle)
    (note,) = caught.value.__notes__
    assert note == (
        "pyboinc: this happened while handling the output of job 1, which stays in new/1_1.out. "
        "Fix the handler and run the same command; nothing is lost"
    )
    assert sorted_names(directory / "old") == ["1_0.out"]
    assert len(open_read_only(directory).spool) == 4
    fail = False
    run(directory, must_not_be_called, handle)
    spool = open_read_only(directory).spool
    assert [spool.data(spool.call(n)) for n in (3, 4)] == [codec.encode(n) for n in (100, 101)]


def test_exception_in_handle_error_is_reported(project: Project, directory: Path) -> None:
    project.answer = lambda sequence, value: Failure(sequence, "1_0", "too many errors")

    def fail(failure: Failure) -> None:
        raise ValueError("no good")

    with pytest.raises(ValueError, match="no good") as caught:
        run(directory, calls(1), print, fail)
    assert "while handling the failure of job 0, which stays in new/1_0.error" in str(
        caught.value.__notes__
    )


def test_exit_in_handler_ends_program_and_next_run_resumes(
    project: Project, directory: Path
) -> None:
    with pytest.raises(SystemExit):
        run(directory, calls(2), lambda output: sys.exit(5))
    handled: list[int] = []
    run(directory, must_not_be_called, handled.append)
    assert handled == [0, 1]


def test_call_outside_make_calls_or_handler_is_rejected(project: Project) -> None:
    with pytest.raises(ConfigurationError) as caught:
        pyboinc_call("app_slave.py", 1)
    assert str(caught.value) == (
        "pyboinc_call was called outside make_calls and handle_result; "
        "call it in the functions that you give to pyboinc_master, and pass those by name: "
        "make_calls, not make_calls()"
    )


@pytest.mark.parametrize(
    ("functions", "message"),
    [
        ((1, print), "make_calls is 1; give pyboinc_master a function"),
        ((lambda needed: None, print), "make_calls(needed) cannot be called with 0 arguments"),
        ((calls(1), 2), "handle_result is 2; give pyboinc_master a function"),
        ((calls(1), lambda: None), "handle_result() cannot be called with 1 argument:"),
        ((calls(1), lambda a, b, c: None), "handle_result(a, b, c) cannot be called with 2 arg"),
        ((calls(1), print, 3), "handle_error is 3; give pyboinc_master a function"),
        ((calls(1), print, lambda: None), "handle_error() cannot be called with 1 argument:"),
    ],
)
def test_unusable_callbacks_are_rejected_up_front(
    project: Project, directory: Path, functions: tuple[Any, ...], message: str
) -> None:
    with pytest.raises(ConfigurationError) as caught:
        run(directory, *functions)
    assert str(caught.value).startswith(message)
    assert not (directory / ".pyboinc").exists()


def test_pyboinc_call_returns_job_index(project: Project, directory: Path) -> None:
    numbers: list[int] = []

    def make_calls() -> None:
        numbers.extend(pyboinc_call("app_slave.py", value, priority=value) for value in (5, 6))
        with pytest.raises(ConfigurationError, match="quorums"):
            pyboinc_call("app_slave.py", 7, quorums=2)
        with pytest.raises(EncodeError, match="the input of call 2"):
            pyboinc_call("app_slave.py", object())

    run(directory, make_calls, lambda output: numbers.append(output))
    assert numbers == [0, 1, 5, 6]
    spool = open_read_only(directory).spool
    assert [spool.call(number).limits for number in (0, 1)] == [{"priority": 5}, {"priority": 6}]


# ---------------------------------------------------------------- replay that differs


def test_replay_with_fewer_calls_is_reported(project: Project, directory: Path) -> None:
    run(directory, calls(1), lambda output: output == 0 and pyboinc_call("app_slave.py", 7))
    mark_as_interrupted(directory)
    with pytest.raises(ReplayMismatch) as caught:
        run(directory, must_not_be_called, lambda output: None)
    assert str(caught.value) == (
        "handling job 0 made 1 calls when it was recorded, and 0 now (the first is call 1). "
        "A restarted master must make the same calls again; fix that, or start over with --fresh"
    )


# ---------------------------------------------------------------- outcomes refused, lost, twice


def test_rejected_outcome_is_recomputed(project: Project, directory: Path) -> None:
    answers = iter([b"nonsense", b"", 5])
    project.answer = lambda sequence, value: next(answers)
    handled: list[int] = []
    run(directory, calls(1), handled.append)
    assert handled == [5]
    assert project.log.count(("reissue", 0)) == 2
    quarantine = directory / ".pyboinc/quarantine"
    assert sorted_names(quarantine) == [
        "1_0.out",
        "1_0.out.2",
        "1_0.out.2.reason",
        "1_0.out.reason",
    ]
    assert (quarantine / "1_0.out").read_bytes() == b"nonsense"
    assert "None" not in (quarantine / "1_0.out.reason").read_text()


def test_an_outcome_that_is_refused_three_times_is_a_failure(
    project: Project, directory: Path
) -> None:
    project.answer = lambda sequence, value: b"nonsense"
    for make_calls_function in (calls(1), must_not_be_called):
        failures: list[Failure] = []
        run(directory, make_calls_function, print, failures.append)
        (failure,) = failures
        assert (failure.index, failure.name) == (0, "1_0")
        assert failure.reason.startswith("its output was refused 3 times, the last time because: ")
    assert sorted_names(directory / "old") == ["1_0.error"]


VALIDATOR = """
def validate(output):
    if output == 7: raise ValueError("seven")
    return output >= 0
"""


def test_master_validates_output_if_project_does_not(project: Project, directory: Path) -> None:
    (directory / "app_types.py").write_text(VALIDATOR)
    answers = iter([-1, 7, 5])
    project.answer = lambda sequence, value: next(answers)
    handled: list[int] = []
    run(directory, calls(1), handled.append)
    assert handled == [5]
    reasons = sorted(file.read_text() for file in directory.glob(".pyboinc/quarantine/*.reason"))
    assert "raised ValueError: seven" in reasons[0]
    assert "says that it is not valid" in reasons[1]


def test_outcome_above_max_output_is_rejected(project: Project, directory: Path) -> None:
    project.answer = lambda sequence, value: b"x" * 1001
    failures: list[Failure] = []
    run(directory, calls(1), print, failures.append, max_output=1000)
    assert "1001 bytes; the limit is 1000" in failures[0].reason


def test_lost_outcome_of_single_job_batch_is_recomputed(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    deliver = scripted.Backend._deliver
    lost = []

    def lose_one(backend: scripted.Backend, sequence: int) -> None:
        deliver(backend, sequence)
        if not lost:
            lost.append(sequence)
            (directory / "new/1_0.out").unlink()

    project.answer = lambda sequence, value: value
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scripted.Backend, "_deliver", lose_one)
        handled: list[int] = []
        run(directory, calls(1), handled.append)
    assert handled == [0]
    assert project.log[-1] == ("reissue", 0)
    assert "the outcomes of 1 jobs are gone; doing them again\n" in capsys.readouterr().err


def test_outcomes_arriving_after_listing_are_not_lost(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_collect = JobDirectory.collect_arrivals
    start = scripted.Backend.start
    started: list[scripted.Backend] = []

    def note(backend: scripted.Backend) -> None:
        start(backend)
        started.append(backend)

    def collect_then_deliver(job_directory: JobDirectory) -> list[OutcomeFile]:
        arrivals = real_collect(job_directory)
        if started:
            started.pop().wait(1)
        return arrivals

    monkeypatch.setattr(scripted.Backend, "start", note)
    monkeypatch.setattr(JobDirectory, "collect_arrivals", collect_then_deliver)
    handled: list[int] = []
    run(directory, calls(2), handled.append)
    assert handled == [0, 1]
    assert [entry for entry in project.log if entry[0] == "reissue"] == []


def test_outcome_lost_before_handling_is_recomputed(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = iter(["1_1.out", "1_2.out"])

    def remove(step: str, subject: str) -> None:
        if step == "load":
            name = next(lost, None)
            if name:
                (directory / "new" / name).unlink()

    monkeypatch.setattr(disk, "before_step", remove)
    handled: list[int] = []
    run(directory, calls(3), handled.append)
    assert sorted(handled) == [0, 1, 2]
    assert [entry for entry in project.log if entry[0] == "reissue"] == [("reissue", 1, 2)]


def test_late_output_of_a_cancelled_job_is_set_aside_quietly(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def answer(sequence: int, value: int) -> int:
        if sequence == 1:
            cancelled = Failure(0, "1_0", "cancelled", ErrorMask.CANCELLED)
            (directory / "old/1_0.error").write_bytes(failure_to_bytes(cancelled))
            (directory / "new/1_0.out").write_bytes(codec.encode(99))
        return value

    project.answer = answer
    project.at_once = 1
    run(directory, calls(3), [].append)
    assert (directory / ".pyboinc/quarantine/1_0.out").exists()
    assert "aside" not in capsys.readouterr().err


def test_duplicate_outcome_is_handled_once(project: Project, directory: Path) -> None:

    def answer(sequence: int, value: int) -> int:
        if sequence == 1:
            (directory / "new/1_0.out").write_bytes(codec.encode(99))
            (directory / "new/1_1.error").write_bytes(b"{}")
        return value

    project.answer = answer
    project.at_once = 1
    handled: list[int] = []
    run(directory, calls(3), handled.append)
    assert sorted(handled) == [0, 1, 2]
    reasons = [path.read_text() for path in (directory / ".pyboinc/quarantine").glob("*.reason")]
    assert "'a second outcome of a job already handled'\n" in reasons
    assert sorted_names(directory / "old") == ["1_0.out", "1_1.out", "1_2.out"]


# ---------------------------------------------------------------- ^C


def test_first_interrupt_lets_current_handler_finish(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    handled: list[int] = []

    def handle(output: int) -> None:
        os.kill(os.getpid(), signal.SIGINT)
        handled.append(output)

    with pytest.raises(Interrupted, match=r"stopped with 1 of 3 handled; to resume: "):
        run(directory, calls(3), handle)
    assert handled == [0]
    assert "press ^C again" in capsys.readouterr().err
    assert sorted_names(directory / "old") == ["1_0.out"]
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    run(directory, must_not_be_called, handled.append)
    assert handled == [0, 0, 1, 2]


def test_an_interrupt_at_the_end_of_a_phase_stops_the_program(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def interrupt(backend: scripted.Backend) -> None:
        os.kill(os.getpid(), signal.SIGINT)

    with monkeypatch.context() as during:
        during.setattr(scripted.Backend, "close", interrupt)
        with pytest.raises(Interrupted, match="with 2 of 2 handled"):
            run(directory, calls(2), lambda output: None)
    handled: list[int] = []
    run(directory, must_not_be_called, handled.append)
    assert handled == [0, 1]


def test_second_interrupt_stops_immediately(project: Project, directory: Path) -> None:

    def handle(output: int) -> None:
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGINT)
        raise AssertionError("went on")

    with pytest.raises(Interrupted) as caught:
        run(directory, calls(3), handle)
    assert str(caught.value).startswith("stopped with 0 of 3 handled; to resume: python /")
    assert sorted_names(directory / "new") == ["1_0.out", "1_1.out", "1_2.out"]


def test_interrupt_stops_replay_after_current_result(project: Project, directory: Path) -> None:
    run(directory, calls(3), lambda output: None)
    mark_as_interrupted(directory)
    with pytest.raises(Interrupted, match="stopped with 1 of 3"):
        run(directory, must_not_be_called, lambda output: os.kill(os.getpid(), signal.SIGINT))


def test_interrupt_in_make_calls_stops_immediately(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def make_calls() -> None:
        pyboinc_call("app_slave.py", 1)
        os.kill(os.getpid(), signal.SIGINT)

    monkeypatch.chdir(directory)
    (directory / "my master.py").touch()
    main = sys.modules["__main__"]  # has no __file__ under pytest-xdist
    monkeypatch.setattr(main, "__file__", f"{directory}/my master.py", raising=False)
    with pytest.raises(Interrupted) as caught:
        run(directory, make_calls, print)
    assert (
        str(caught.value) == "stopped before any job was made; run python 'my master.py' to start"
    )
    assert project.log == []


def test_interrupt_before_locking_changes_nothing(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another master may hold the lock, so its half-written journal line must not be truncated."""
    run(directory, calls(2), lambda output: None)
    journal = directory / ".pyboinc/journal"
    written = journal.read_bytes() + b"handled 2 out 3 what another master is writ"
    journal.write_bytes(written)

    def stop(opened: JobDirectory) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(JobDirectory, "lock", stop)
    for workdir in (directory, directory.parent / "new"):
        with pytest.raises(Interrupted) as caught:
            run(workdir, calls(1), print)
        assert str(caught.value) == (
            "stopped before any job was made; run the same command to start"
        )
    assert journal.read_bytes() == written


def test_master_runs_in_non_main_thread(project: Project, directory: Path) -> None:
    handled: list[int] = []
    thread = threading.Thread(target=run, args=(directory, calls(2), handled.append))
    thread.start()
    thread.join()
    assert handled == [0, 1]


# ---------------------------------------------------------------- where and how


def test_job_directory_defaults_to_program_directory(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (directory / "app_master.py").touch()
    main = sys.modules["__main__"]  # has no __file__ under pytest-xdist
    monkeypatch.setattr(main, "__file__", str(directory / "app_master.py"), raising=False)
    pyboinc_master(calls(1), lambda output: None, backend="scripted")
    scripted.forget()
    assert sorted_names(directory / "old") == ["1_0.out"]


def test_quiet_run_prints_nothing(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, calls(3), lambda output: None, quiet=True)
    assert capsys.readouterr() == ("", "")


def test_disk_error_before_directory_is_opened_has_advice(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # readlink() of a directory fails with EINVAL.  As a C function it adds no frame to the
    # traceback, so the error seems to come from PyBOINC's own code, and not from the user's.
    readlink = inspect.unwrap(posix.readlink)  # the imitation of macOS wraps it
    monkeypatch.setattr("pyboinc.master.batch.JobDirectory", readlink)
    with pytest.raises(JobDirectoryError, match="cannot use .*run the same command"):
        run(directory, calls(1), print)


def test_failed_stat_in_user_code_is_not_a_disk_error(project: Project, directory: Path) -> None:
    with pytest.raises(FileNotFoundError):
        run(directory, lambda: os.stat(directory / "missing"), print)
