"""Tests the master's main loop: handling, replay, phases, lost outcomes and interrupts.

The master runs in this process, against the fake project in ``scripted``.  Its jobs return their
input, unless a test sets ``project.answer``.  Each ``run`` is one run of a master program, and
``scripted.forget()`` simulates the end of the process.

A master waits for outcomes repeatedly, and each time gets up to ``project.at_once`` of them.
``project.log`` lists its requests to the backend; "reissue" asks for jobs to be run again.
"""

from __future__ import annotations

import importlib
import inspect
import os
import posix
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache, partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import scripted
from scripted import Project, run, sorted_names

from pyboinc import Failure, JobsFailed, codec, pyboinc_call, pyboinc_master
from pyboinc.backends import Counts, Job, failure_to_bytes
from pyboinc.errors import (
    ConfigurationError,
    DirectoryBusy,
    DirectoryDamaged,
    EncodeError,
    Interrupted,
    JobDirectoryError,
    ReplayMismatch,
)
from pyboinc.jobs.jobdir import JobDirectory, OutcomeFile, previous
from pyboinc.jobs.jobdir.compact import HandledLog
from pyboinc.jobs.project.states import ErrorMask
from pyboinc.master import master, outcome_handling
from pyboinc.master.batch import OUTCOMES_PER_COMMIT
from pyboinc.master.reporting.progress import Display
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.variables import reachable_variables
from pyboinc.utils.filesystem import disk
from pyboinc.worker import import_probe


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


def calls(number: int) -> Callable[[], None]:
    """Return a ``make_calls`` that makes *number* calls, with the inputs 0, 1, 2 and so on."""

    def make_calls() -> None:
        for value in range(number):
            pyboinc_call("app_slave.py", value)

    return make_calls


def must_not_be_called() -> None:
    """A ``make_calls`` for a resumed run, which must reuse the recorded calls."""
    raise AssertionError("make_calls was called again")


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


def test_make_calls_runs_once_per_job_directory(project: Project, directory: Path) -> None:
    run(directory, calls(3), lambda output: None)
    project.log.clear()
    handled: list[int] = []
    run(directory, must_not_be_called, handled.append)
    assert sorted(handled) == [0, 1, 2]
    # The resumed master submits nothing.  It only tells the backend which archive the slave has.
    assert project.log == [("use program", "app_slave.py")]


def test_results_are_replayed_in_the_recorded_order(project: Project, directory: Path) -> None:
    project.at_once = 1
    project.order = lambda jobs: sorted(jobs, key=lambda number: number * 7 % 10)
    first: list[int] = []
    run(directory, calls(10), first.append)
    assert first != sorted(first)
    again: list[int] = []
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


def test_new_directory_is_not_listed_again_for_each_result(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``collect_arrivals`` lists new/.  Handled outcomes move to old/ in groups, one per commit."""
    listings = count()
    real_collect = JobDirectory.collect_arrivals

    def arrivals(opened: JobDirectory) -> list[OutcomeFile]:
        next(listings)
        return real_collect(opened)

    monkeypatch.setattr(JobDirectory, "collect_arrivals", arrivals)
    moved: list[int] = []
    move_to_old = JobDirectory.move_to_old
    monkeypatch.setattr(
        JobDirectory,
        "move_to_old",
        lambda opened, done: (moved.append(len(done)), move_to_old(opened, done)),
    )
    run(directory, calls(2 * OUTCOMES_PER_COMMIT + 1), lambda output: None)
    assert next(listings) == 3, "at the start, once in vain, and when all have come"
    assert moved == [0, OUTCOMES_PER_COMMIT, OUTCOMES_PER_COMMIT, 1]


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


def test_progress_is_reported_for_replay_and_handling(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    display_calls: list[tuple[object, ...]] = []
    for name in ("show_replay", "show", "show_first_errors", "note"):
        monkeypatch.setattr(
            Display, name, lambda display, *entry, name=name: display_calls.append((name, *entry))
        )
    total = OUTCOMES_PER_COMMIT + 6
    monkeypatch.setattr(scripted.Backend, "first_errors", ["the first error"], raising=False)
    run(directory, calls(total), lambda output: None)
    assert ("show_first_errors", []) in display_calls or (
        "show_first_errors",
        ["the first error"],
    ) in display_calls
    shown = [entry[1:] for entry in display_calls if entry[0] == "show"]
    assert [handled for _, handled in shown] == [0, OUTCOMES_PER_COMMIT, total]
    assert shown[-1][0] == Counts(total, done=total)
    del display_calls[:]
    run(directory, must_not_be_called, lambda output: None)
    replayed = [entry[1:] for entry in display_calls if entry[0] == "show_replay"]
    assert replayed == [(number, total) for number in range(1, total + 1)]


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
    run(directory, must_not_be_called, handle)


def open_read_only(directory: Path) -> JobDirectory:
    opened = JobDirectory(directory, read_only=True)
    opened.load()
    return opened


# ---------------------------------------------------------------- phases


def test_phases_follow_each_other_and_replay(project: Project, directory: Path) -> None:
    runs: list[list[tuple[str, int]]] = []
    for make_calls_function in (calls(2), must_not_be_called):
        log: list[tuple[str, int]] = []
        settings = {"backend": "scripted", "directory": directory}
        pyboinc_master(
            make_calls_function, lambda output, log=log: log.append(("first", output)), **settings
        )
        pyboinc_master(
            make_calls_function,
            lambda output, log=log: log.append(("second", output)),
            directory=directory,
        )
        scripted.forget()
        runs.append(log)
    assert runs[0] == [("first", 0), ("first", 1), ("second", 0), ("second", 1)]
    assert runs[1] == runs[0]


def test_unstarted_phase_begins_after_replay(project: Project, directory: Path) -> None:
    run(directory, calls(2), lambda output: None)
    log: list[int] = []
    settings = {"backend": "scripted", "directory": directory}
    pyboinc_master(must_not_be_called, log.append, **settings)
    pyboinc_master(calls(3), log.append, directory=directory)
    scripted.forget()
    assert log == [0, 1, 0, 1, 2]


def test_results_of_a_later_phase_wait(project: Project, directory: Path) -> None:
    settings = {"backend": "scripted", "directory": directory}

    def stop(output: object) -> None:
        raise ValueError("stop")

    pyboinc_master(calls(2), lambda output: None, **settings)
    with pytest.raises(ValueError, match="stop"):
        pyboinc_master(calls(2), stop, directory=directory)
    scripted.forget()
    assert sorted_names(directory / "new") == ["1_2.out", "1_3.out"]
    log: list[tuple[int, int]] = []
    pyboinc_master(must_not_be_called, lambda output: log.append((1, output)), **settings)
    pyboinc_master(must_not_be_called, lambda output: log.append((2, output)), directory=directory)
    scripted.forget()
    assert log == [(1, 0), (1, 1), (2, 0), (2, 1)]


def test_next_phase_runs_after_jobs_failed_is_caught(project: Project, directory: Path) -> None:
    project.answer = lambda sequence, value: (
        Failure(sequence, f"1_{sequence}", "too many errors") if sequence == 1 else value
    )
    for make_calls_function in (calls(3), must_not_be_called):
        first: list[int] = []
        second: list[int] = []
        with pytest.raises(JobsFailed, match="1 of 3 jobs can not be done"):
            pyboinc_master(
                make_calls_function, first.append, backend="scripted", directory=directory
            )
        pyboinc_master(make_calls_function, second.append, directory=directory)
        scripted.forget()
        assert (first, second) == ([0, 2], [0, 1, 2])


def test_rerun_job_of_earlier_phase_appends_its_calls(project: Project, directory: Path) -> None:
    failed = Failure(1, "1_1", "too many errors")
    project.answer = lambda sequence, value: failed if sequence == 1 else value
    log: list[tuple[int, int]] = []

    def handle_result(output: int) -> None:
        log.append((1, output))
        if output == 1:
            pyboinc_call("app_slave.py", 7)

    def phases(make_calls_function: Callable[[], None]) -> list[tuple[int, int]]:
        log.clear()
        PROGRAM_READS.forget()
        settings = {"backend": "scripted", "directory": directory}
        pyboinc_master(make_calls_function, handle_result, lambda failure: None, **settings)
        pyboinc_master(
            make_calls_function, lambda output: log.append((2, output)), directory=directory
        )
        scripted.forget()
        return list(log)

    assert phases(calls(3)) == [(1, 0), (1, 2), (2, 0), (2, 1), (2, 2)]
    project.answer = lambda sequence, value: value
    # Have the failed job 1 run again: forget that it was handled, and set its failure report aside.
    opened = JobDirectory(directory)
    opened.lock()
    opened.load()
    opened.journal.forget([1])
    previous.move_outcomes(opened.path, {opened.outcome(1, "error"): opened.old})
    opened.close()
    project.undone["1"].add(1)
    again = [(1, 0), (1, 2), (1, 1), (1, 7), (2, 0), (2, 1), (2, 2)]
    # The first of these runs calls make_calls again, because the second phase may depend on job
    # 1's new result.
    for make_calls_function in (calls(3), must_not_be_called, must_not_be_called):
        assert phases(make_calls_function) == again
    assert sorted_names(directory / "old") == [f"1_{number}.out" for number in range(7)]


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


def test_master_inside_handler_is_rejected(project: Project, directory: Path) -> None:

    def handle(output: int) -> None:
        pyboinc_master(calls(1), lambda output: None, directory=directory)

    with pytest.raises(ConfigurationError) as caught:
        run(directory, calls(1), handle)
    assert str(caught.value) == (
        "pyboinc_master was called inside make_calls or a handler of another one; "
        "call it after that has returned, as the next phase"
    )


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


def test_handler_traceback_omits_pyboinc_frames(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(ZeroDivisionError) as caught:
        run(directory, calls(1), lambda output: 1 // output)
    sys.excepthook(caught.type, caught.value, caught.tb)
    shown = capsys.readouterr().err
    assert "run(directory, calls(1), lambda output: 1 // output)" in shown
    assert "ZeroDivisionError" in shown and "Fix the handler" in shown
    assert str(Path(master.__file__).parent) not in shown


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
    with pytest.raises(ReplayMismatch) as caught:
        run(directory, must_not_be_called, lambda output: None)
    assert str(caught.value) == (
        "handling job 0 made 1 calls when it was recorded, and 0 now (the first is call 1). "
        "A restarted master must make the same calls again; fix that, or start over with --fresh"
    )


def test_replay_with_different_input_is_reported(project: Project, directory: Path) -> None:
    run(directory, calls(1), lambda output: output == 0 and pyboinc_call("app_slave.py", 7))
    advice = (
        "A restarted master must make the same calls again: seed random numbers, and do not read "
        "the clock in handle_result. Fix that, or start over with --fresh"
    )

    def mismatch_for(slave: str, value: int, **limits: int) -> str:
        with pytest.raises(ReplayMismatch) as caught:
            run(
                directory,
                must_not_be_called,
                lambda output: output == 0 and pyboinc_call(slave, value, **limits),
            )
        prefix, _, suffix = str(caught.value).partition(". ")
        assert suffix == advice
        return prefix

    prefix = "call 1 differs from the recorded one: "
    assert mismatch_for("app_slave.py", 8) == (
        f"{prefix}its input has changed: input was 7 then, and is 8 now"
    )
    assert mismatch_for("other_slave.py", 7) == (
        f"{prefix}it called app_slave.py then, and other_slave.py now"
    )
    assert mismatch_for("app_slave.py", 7, quorum=2) == (
        f"{prefix}its limits were {{}} then, and are {{'quorum': 2}} now"
    )


def test_replay_accepts_reordered_calls(project: Project, directory: Path) -> None:
    """A handler may iterate over a set, whose order differs in each process."""
    outputs: dict[int, int] = {}

    def handler_calling(values: list[int]) -> Callable[[int], None]:
        numbers: dict[int, int] = {}

        def handle(output: int, job: Job) -> None:
            if output == 0:
                numbers.update((pyboinc_call("app_slave.py", value), value) for value in values)
            else:
                outputs[numbers[job.index]] = output

        return handle

    run(directory, calls(1), handler_calling([7, 8, 8, 9, 10]))
    first = dict(outputs)
    _ = outputs.clear()
    run(directory, must_not_be_called, handler_calling([9, 8, 10, 7, 8]))
    assert outputs == first == {7: 7, 8: 8, 9: 9, 10: 10}
    with pytest.raises(ReplayMismatch, match="call 4 differs"):
        run(directory, must_not_be_called, handler_calling([9, 8, 7, 7, 8]))


def test_replay_compares_inputs_by_value(project: Project, directory: Path) -> None:
    run(
        directory,
        calls(1),
        lambda output: output == 0 and pyboinc_call("app_slave.py", {8, 0}),
    )
    spool = open_read_only(directory).spool
    assert spool.data(spool.call(1)) == codec.encode({8, 0})
    # Build an equal set that iterates in the other order: 0 and 8 compete for one place in the hash
    # table, which the first to be added gets.
    other = {0, 8}
    other.discard(8)
    other.add(8)
    run(
        directory,
        must_not_be_called,
        lambda output: output == 0 and pyboinc_call("app_slave.py", other),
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


@pytest.mark.slow
def test_max_output_allows_outputs_above_default_limit(project: Project, directory: Path) -> None:
    # The output is a hand-made pickle of 68 million zero bytes.
    project.answer = lambda sequence, value: (
        b"\x80\x04\x8e%s%s."
        % (
            (68_000_000).to_bytes(8, "little"),
            bytes(68_000_000),
        )
    )
    sizes: list[int] = []
    run(directory, calls(1), lambda output: sizes.append(len(output)), max_output=69_000_000)
    assert sizes == [68_000_000]
    # The larger limit is remembered, so the stored output still loads with a smaller one.
    run(directory, calls(1), lambda output: sizes.append(len(output)), max_output=1000)
    assert sizes == [68_000_000] * 2


def test_lost_outcome_is_recomputed(project: Project, directory: Path) -> None:
    first: list[int] = []
    run(directory, calls(4), first.append)
    (directory / "old/1_2.out").unlink()
    (directory / "old/1_3.out").write_bytes(b"nonsense")
    again: list[int] = []
    run(directory, must_not_be_called, again.append)
    assert again == first
    assert [entry for entry in project.log if entry[0] == "reissue"] == [
        ("reissue", 2),
        ("reissue", 3),
    ]


def test_lost_outcome_is_reported_if_recomputation_fails(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, calls(1), print)
    (directory / "old/1_0.out").unlink()
    project.answer = lambda sequence, value: Failure(0, "1_0", "too many errors")
    with pytest.raises(DirectoryDamaged) as caught:
        run(directory, must_not_be_called, print)
    assert str(caught.value) == (
        "1_0.out was handled before and is lost, and doing its job again failed; "
        "restore old/ from a backup, or start over with --fresh"
    )
    stderr = capsys.readouterr().err
    assert "1_0.out was handled before and is gone; doing it again\n" in stderr


def test_deleting_failure_file_reruns_job(project: Project, directory: Path) -> None:
    project.answer = lambda sequence, value: Failure(1, "1_1", "bad") if value else value
    outcomes: list[object] = []
    run(directory, calls(2), outcomes.append, lambda failure: outcomes.append(failure.reason))
    assert outcomes == [0, "bad"]
    (directory / "old/1_1.error").unlink()
    project.answer = lambda sequence, value: value
    outcomes.clear()
    run(directory, must_not_be_called, outcomes.append, print)
    assert outcomes == [0, 1]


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


def test_lock_is_released_when_master_fails(project: Project, directory: Path) -> None:

    def fail() -> None:
        raise ValueError("no calls today")

    with pytest.raises(ValueError, match="no calls today"):
        pyboinc_master(fail, print, backend="scripted", directory=directory)
    holder = JobDirectory(directory)
    holder.lock()
    with pytest.raises(DirectoryBusy, match=f"process {os.getpid()}"):
        run(directory, calls(1), print)
    holder.close()
    run(directory, calls(1), print)


def test_quiet_run_prints_nothing(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, calls(3), lambda output: None, quiet=True)
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    ("module_code", "assigned_in_master", "is_reported"),
    [
        ("", {"rate": 0.5}, True),
        ("", {"rate": 1.0, "unread": 2}, False),
        ("if 'PYBOINC_SLOT' in os.environ: import only_volunteers_have_it", {"rate": 0.5}, False),
        ("if 'PYBOINC_SLOT' in os.environ: signal.pause()", {"rate": 0.5}, False),
    ],
)
def test_module_variable_set_only_in_master_is_reported(
    project: Project,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    module_code: str,
    assigned_in_master: dict[str, float],
    is_reported: bool,
) -> None:
    """The master compares its module's variables with those of a fresh import in another process.

    That process has PYBOINC_SLOT set, as a slave does.  If the import fails or hangs there, no
    warning is given.  Otherwise the warning must be printed before the first job is submitted.
    """
    text = f"import os, signal\n{module_code}\nrate, unread = 1.0, 1\n"
    (directory / "rates.py").write_text(text)
    (directory / "app_slave.py").write_text(
        "import pyboinc, rates\nprint(rates.rate, __name__, __file__)\n"
    )
    monkeypatch.syspath_prepend(directory)
    monkeypatch.setattr(import_probe, "_MAX_SECONDS", 0.5 if "pause" in text else 60)
    rates = importlib.import_module("rates")
    vars(rates).update(assigned_in_master)
    submit = scripted.Backend.submit
    stderr_at_submit = []

    def listen_and_submit(*arguments: Any) -> None:
        stderr_at_submit.append(capsys.readouterr().err)
        submit(*arguments)

    monkeypatch.setattr(scripted.Backend, "submit", listen_and_submit)
    run(directory, calls(2), lambda output: None)
    assert [
        "has set rates.rate, and its slaves don't see that" in text for text in stderr_at_submit
    ] == [is_reported]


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


def test_disk_error_at_exit_is_reported_without_traceback(
    project: Project,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """At exit, a master writes to the job directory that its program has ended without an error."""
    at_exit: list[Callable[[], None]] = []
    monkeypatch.setattr("atexit.register", lambda *call: at_exit.append(partial(*call)))
    run(directory, calls(1), print)
    monkeypatch.setattr(disk, "before_step", lambda step, subject: os.close(-1))  # EBADF
    # Python sets sys.last_value after an uncaught exception.
    monkeypatch.setattr(sys, "last_value", ValueError(), raising=False)
    at_exit[-1]()  # the program has failed, so nothing is written and no disk error occurs
    assert "cannot" not in capsys.readouterr().err
    monkeypatch.delattr(sys, "last_value")
    at_exit[-1]()
    assert "pyboinc: cannot " in capsys.readouterr().err
