"""Tests the master's main loop over several runs: phases, replay and lost outcomes.

The quick tests are in ``test_master.py``.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Callable
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from fakes import scripted
from fakes.scripted import Project, calls, must_not_be_called, open_read_only, run, sorted_names
from runs.masters import mark_as_interrupted

from pyboinc import Failure, JobsFailed, codec, pyboinc_call, pyboinc_master
from pyboinc.backends import Counts, Job
from pyboinc.errors import (
    ConfigurationError,
    DirectoryBusy,
    DirectoryDamaged,
    ReplayMismatch,
)
from pyboinc.jobs.jobdir import JobDirectory, OutcomeFile, previous
from pyboinc.master import master
from pyboinc.master.batch import OUTCOMES_PER_COMMIT
from pyboinc.master.reporting.progress import Display
from pyboinc.reuse.program_files import PROGRAM_FILES
from pyboinc.reuse.variables import reachable_variables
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


# The master would take a make_calls with a different name for a different phase.
must_not_be_called.__qualname__ = calls(0).__qualname__


# ---------------------------------------------------------------- one run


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
    mark_as_interrupted(directory)
    run(directory, must_not_be_called, lambda output: None)
    replayed = [entry[1:] for entry in display_calls if entry[0] == "show_replay"]
    assert replayed == [(number, total) for number in range(1, total + 1)]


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
        mark_as_interrupted(directory)
        runs.append(log)
    assert runs[0] == [("first", 0), ("first", 1), ("second", 0), ("second", 1)]
    assert runs[1] == runs[0]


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
        PROGRAM_FILES.forget()
        settings = {"backend": "scripted", "directory": directory}
        pyboinc_master(make_calls_function, handle_result, lambda failure: None, **settings)
        pyboinc_master(
            make_calls_function, lambda output: log.append((2, output)), directory=directory
        )
        scripted.forget()
        mark_as_interrupted(directory)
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


# ---------------------------------------------------------------- replay that differs


def test_replay_with_different_input_is_reported(project: Project, directory: Path) -> None:
    run(directory, calls(1), lambda output: output == 0 and pyboinc_call("app_slave.py", 7))
    mark_as_interrupted(directory)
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
    mark_as_interrupted(directory)
    first = dict(outputs)
    _ = outputs.clear()
    run(directory, must_not_be_called, handler_calling([9, 8, 10, 7, 8]))
    assert outputs == first == {7: 7, 8: 8, 9: 9, 10: 10}
    mark_as_interrupted(directory)
    with pytest.raises(ReplayMismatch, match="call 4 differs"):
        run(directory, must_not_be_called, handler_calling([9, 8, 7, 7, 8]))


def test_replay_compares_inputs_by_value(project: Project, directory: Path) -> None:
    run(
        directory,
        calls(1),
        lambda output: output == 0 and pyboinc_call("app_slave.py", {8, 0}),
    )
    mark_as_interrupted(directory)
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
    mark_as_interrupted(directory)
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
    mark_as_interrupted(directory)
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
    mark_as_interrupted(directory)
    run(directory, must_not_be_called, outcomes.append, print)
    assert outcomes == [0, 1]


# ---------------------------------------------------------------- where and how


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
