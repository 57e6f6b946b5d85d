"""Tests how a pool learns which installed programs its calls need on hosts."""

from __future__ import annotations

import os
import sys
from contextlib import nullcontext
from itertools import count, cycle
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pyboinc.backends import Counts, WaitReason
from pyboinc.errors import ConfigurationError
from pyboinc.executor.dispatch.program_wait import ProgramWait
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.remote.call_review import CallReview, ReturnedCall
from pyboinc.executor.remote.function_programs import FunctionPrograms, ProgramNeed, other_pythons
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.requirements import TrialState
from pyboinc.executor.remote.trials.launcher import Trial, TrialPair
from pyboinc.executor.remote.trials.program_trials import does_the_same, has_gone_wrong
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.needed_programs import NeededPrograms

POSSIBLE, REQUIRED = ProgramNeed


def trial(*results, raises=False, content=None):
    output = JobOutput()._replace(
        results=list(results),
        exceptions={0: OSError()} if raises else {},
        returned_files={} if content is None else {0: [(0, "out.txt", content)]},
    )
    return Trial.empty()._replace(output=output, was_cut_short=not results)


@pytest.mark.parametrize(
    ("local", "sandbox", "without", "is_required"),
    [
        (trial(1), trial(1), trial(1), False),
        (trial(1), trial(1), trial(0), False),
        (trial(1), trial(1), trial(None, raises=True), True),
        (trial(1), trial(2), trial(3), False),
        (trial(1), trial(1, content=b"a"), trial(1), True),
        (trial(1), trial(1, content=b"a"), trial(1, content=b"b"), False),
        (trial(), trial(), trial(), False),
        (trial(), trial(), trial(None), True),
    ],
)
def test_program_is_required_only_if_its_absence_makes_the_call_fail(
    local, sandbox, without, is_required
):
    assert has_gone_wrong(TrialPair("call", local, sandbox), without) is is_required


@pytest.mark.parametrize(
    ("need", "not_found", "absent", "needed"),
    [
        (POSSIBLE, ["sort"], [], {"sort"}),
        (POSSIBLE, [], ["sort"], set()),
        (REQUIRED, [], ["sort"], {"sort"}),
        (POSSIBLE, ["missing-here-too", "python3", "./sort", "a\0"], [], set()),
        (POSSIBLE, ["named"], [], {"named"}),
        (POSSIBLE, ["libc.so.999"], [], set()),
    ],
)
def test_call_is_sent_again_for_a_program_that_it_needed(need, not_found, absent, needed):
    programs = FunctionPrograms(["named=1"])
    assert programs.needed_among(not_found, absent, Observation(programs={"sort": need})) == needed


@pytest.mark.parametrize(
    ("cause", "running", "stops"),
    [("programs", 0, True), ("programs", 1, False), ("off", 0, False)],
)
def test_run_stops_if_its_jobs_keep_waiting_for_a_program(cause, running, stops):
    backend = SimpleNamespace(
        counts=lambda: Counts(running=running),
        wait_reasons=cycle([[WaitReason(cause, 2, "bc is missing")], []]).__next__,
    )
    wait = ProgramWait(clock=count(step=10).__next__)
    for _ in range(22):
        wait.check(backend)
    with pytest.raises(ConfigurationError, match="bc is missing") if stops else nullcontext():
        wait.check(backend)


@pytest.mark.parametrize(
    ("result", "files_of_trial", "is_needed"),
    [(7, [], False), (None, [], True), ("out1.dat", ["out*.dat"], True)],
)
def test_absent_program_is_needed_if_the_call_lacks_its_output(result, files_of_trial, is_needed):
    needs = Mock(outputs=Mock(patterns=files_of_trial, varying=[]), known=Observation())
    review = CallReview(Mock(needs=needs, programs=FunctionPrograms([])), Mock())
    requirements = Mock(trial=TrialState.PASSED, needed_programs=NeededPrograms)
    output = JobOutput([result], reports={0: CallReport(absent_programs=["sort"])})
    missed = review.observe_programs(ReturnedCall(Mock(), requirements, output, 0))
    assert bool(missed.programs) is is_needed


@pytest.mark.parametrize(
    ("here", "there", "is_same"),
    [
        (trial(1), trial(1), True),
        (trial(1), trial(2), False),
        (trial(None), trial(None), False),
        (trial(), trial(1), False),
        (trial(1, raises=True), trial(1), False),
        (trial(1), trial(1, content=b"only there"), False),
    ],
)
def test_program_is_optional_only_if_a_local_run_confirms_the_hosts_result(here, there, is_same):
    program = Mock(job_directory="/job", path_for="/job/{}".format, name_of=os.path.basename)
    returned = ReturnedCall(Mock(), Mock(), there.output, 0)
    assert does_the_same(Mock(program=program), returned, here) is is_same


@pytest.mark.parametrize("is_activated", [True, False])
def test_other_pythons_are_those_outside_the_programs_environment(
    tmp_path, monkeypatch, is_activated
):
    for name in ("own", "other"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "python3").symlink_to(sys.executable)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "own/python3"))
    monkeypatch.setenv("PATH", str(tmp_path / ("own" if is_activated else "other")))
    assert other_pythons() == ([] if is_activated else ["python3"])


@pytest.mark.parametrize(
    ("queries", "dispensable"),
    [(["probe: probe 1"], {"probe"}), (["probe: probe 2"], set()), ([], set())],
)
def test_comparison_vouches_only_for_the_same_command_line(queries, dispensable):
    known = Observation(harmless_queries={"probe: probe 1"})
    assert FunctionPrograms([]).dispensable(queries, known) == dispensable
