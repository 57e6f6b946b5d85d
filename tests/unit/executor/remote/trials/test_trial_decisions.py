"""Tests the small decisions of a trial, each with stand-ins for the runs that it judges."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

from pyboinc import system
from pyboinc.executor.remote.trials import causes, program_hider, trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.launcher import TrialPair
from pyboinc.executor.remote.trials.output_trials import MAX_COMMON_BYTES, OutputTrials
from pyboinc.executor.remote.trials.trial_notes import about_dates


@pytest.mark.parametrize(
    ("can_watch", "has_raised", "has_hint"),
    [(False, True, True), (True, True, False), (False, False, False)],
)
def test_unobserved_files_are_suspected_only_without_inotify(
    monkeypatch, can_watch, has_raised, has_hint
):
    monkeypatch.setattr(system, "CAN_WATCH_FILES", can_watch)
    archive = SimpleNamespace(requirements=SimpleNamespace(starts_program=False))
    output = SimpleNamespace(exceptions={0: OSError()} if has_raised else {})
    trials = SimpleNamespace(remote=SimpleNamespace(output=output))
    assert bool(causes._subprocess_hints(archive, trials)) is has_hint


@pytest.mark.parametrize(
    ("are_alike", "differences", "expected"),
    [(True, ([], []), False), (True, ([], ["a.png"]), True), (False, ([], []), True)],
)
def test_missing_files_are_supplied_only_if_the_runs_differ(are_alike, differences, expected):
    comparer = SimpleNamespace(
        program=SimpleNamespace(job_directory="/job"), file_differences=lambda *_: differences
    )
    rules = SimpleNamespace(grants_requests=True)
    archive = SimpleNamespace(requirements=SimpleNamespace(send_rules=rules))
    trials = SimpleNamespace(are_alike=lambda _: are_alike)
    assert CallComparer._should_supply(comparer, archive, trials, [], None) is expected


@pytest.mark.parametrize(
    ("sizes", "is_scratch"),
    [([MAX_COMMON_BYTES + 1] * 2, True), ([MAX_COMMON_BYTES] * 2, False), ([10**7], False)],
)
def test_large_file_that_several_calls_overwrite_is_scratch(sizes, is_scratch):
    trials = SimpleNamespace(needs=SimpleNamespace(outputs=SimpleNamespace(overwritten=["tmp"])))
    tried = [SimpleNamespace(files={"tmp": SimpleNamespace(content=range(size))}) for size in sizes]
    assert list(OutputTrials._scratch_files(trials, tried)) == ["tmp"] * is_scratch


@pytest.mark.parametrize(("writer", "notes"), [("fit", 1), ("prepare", 0), (None, 0)])
def test_call_that_uses_its_own_earlier_output_gets_a_note_about_dates(monkeypatch, writer, notes):
    monkeypatch.setattr("pyboinc.executor.remote.trials.trial_files.names_read", lambda _: {"a.o"})
    function = SimpleNamespace(name="fit", program=SimpleNamespace(path_for="/job/{}".format))
    context = SimpleNamespace(function=function, writers={"/job/a.o": writer})
    needs = SimpleNamespace(known=SimpleNamespace(written_by_trials=()))
    archive = SimpleNamespace(files={"a.o"}, needs=needs)
    assert len(list(about_dates(context, archive, None))) == notes


def test_hidden_program_cannot_start_and_a_fallback_ends_the_job(monkeypatch):
    monkeypatch.setattr(program_hider, "exit_early", sys.exit)
    hider = program_hider.ProgramHider("/opt/solver")
    other = "pip", ["pip", "install", "solver"], None, None

    hider._on_event("subprocess.Popen", other)
    with pytest.raises(FileNotFoundError, match="solver"):
        hider._on_event("subprocess.Popen", ("solver", ["solver"], None, None))
    with pytest.raises(SystemExit):
        hider._on_event("subprocess.Popen", other)


@pytest.mark.parametrize(
    ("missing", "hidden", "result", "is_refused"),
    [
        (["a.png"], [], 1, False),
        (["a.png"], [], None, True),
        ([], ["~/.state"], 1, False),
        ([], ["~/.state"], None, True),
    ],
)
def test_file_that_stays_on_hosts_is_refused_only_as_a_calls_only_result(
    monkeypatch, missing, hidden, result, is_refused
):
    monkeypatch.setattr(trial_files, "hidden_home_files_written", lambda *_: hidden)
    doubts = {}
    reports = SimpleNamespace(
        of_missing_files=lambda archive, text: doubts.setdefault(archive, [text])
    )
    comparer = SimpleNamespace(
        file_differences=lambda *_: (missing, []),
        run_locally=list,
        function=SimpleNamespace(name="fit"),
        context=SimpleNamespace(reports=reports),
    )
    archive = SimpleNamespace(
        requirements=SimpleNamespace(outputs=[], returns_any_file=True),
        packed=SimpleNamespace(digest="digest"),
        add_notes=list,
    )
    output = SimpleNamespace(results=[result], returned_files={})
    run = SimpleNamespace(output=output, has_only_results=True)

    refusal = CallComparer._compare_files(
        comparer, archive, SimpleNamespace(local=run, remote=run), []
    )

    assert bool(refusal) is is_refused
    assert (missing + hidden)[0] in (refusal or doubts["digest"][0])


@pytest.mark.parametrize(
    ("setting", "is_portable"),
    [
        (("physics", "UNITS"), True),
        (("physics", "DATA"), False),
        (("physics", "DELETED"), False),
        (("decimal", "MAX_PREC"), False),
    ],
)
def test_setting_is_sent_untested_unless_it_may_be_a_path(monkeypatch, setting, is_portable):
    monkeypatch.setitem(sys.modules, "physics", SimpleNamespace(UNITS="SI", DATA="/data"))
    trials = SimpleNamespace(differing_package_settings=lambda: [setting])
    assert TrialPair.portable_package_settings(trials) == [setting] * is_portable
