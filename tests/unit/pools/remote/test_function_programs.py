"""Tests how a pool learns which installed programs its calls need on hosts."""

from __future__ import annotations

import shutil
import sys
from contextlib import nullcontext
from itertools import count, cycle
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pyboinc.backends import Counts, WaitReason
from pyboinc.errors import ConfigurationError
from pyboinc.pools.dispatch.program_wait import ProgramWait
from pyboinc.pools.job_output import JobOutput
from pyboinc.pools.remote.call_review import CallReview, ReturnedCall
from pyboinc.pools.remote.function_programs import FunctionPrograms, other_pythons
from pyboinc.pools.remote.observation import Observation
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.needed_programs import NeededPrograms


@pytest.mark.parametrize(
    ("known", "not_found", "absent", "needed"),
    [
        (set(), ["sort"], [], {"sort"}),
        (set(), [], ["sort"], set()),
        ({"sort"}, [], ["sort"], {"sort"}),
        (set(), ["missing-here-too", "python3", "./sort", "a\0"], [], set()),
        (set(), ["named"], [], {"named"}),
        (set(), ["libc.so.999"], [], set()),
    ],
)
def test_call_is_sent_again_for_a_program_that_it_needed(known, not_found, absent, needed):
    programs = FunctionPrograms(["named=1"])
    assert programs.needed_among(not_found, absent, Observation(programs=known)) == needed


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


@pytest.mark.parametrize(("result", "is_needed"), [(7, False), (None, True)])
def test_absent_program_is_needed_if_the_call_has_no_output(result, is_needed):
    needs = Mock(known=Observation())
    review = CallReview(Mock(needs=needs, programs=FunctionPrograms([])), Mock(), 0.0)
    requirements = Mock(needed_programs=NeededPrograms)
    output = JobOutput([result], reports={0: CallReport(absent_programs=["sort"])})
    missed = review._observe_programs(ReturnedCall(Mock(), requirements, output, 0))
    assert bool(missed.programs) is is_needed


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


def test_program_that_comes_with_its_package_need_not_be_declared(tmp_path):
    program = tmp_path / "lib" / "site-packages" / "video" / "convert"
    program.parent.mkdir(parents=True)
    program.symlink_to(shutil.which("awk"))

    assert FunctionPrograms([]).worth_declaring([str(program), "awk"]) == {"awk"}
