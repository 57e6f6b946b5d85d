"""Tests how a pool learns which installed programs its calls need on hosts."""

from __future__ import annotations

from contextlib import nullcontext
from itertools import count, cycle
from types import SimpleNamespace

import pytest
from installed_programs import install_program, record_package
from pool_files import script
from served_pools import run

from pyboinc.backends import Counts, WaitReason
from pyboinc.errors import ConfigurationError
from pyboinc.executor.dispatch.program_wait import ProgramWait
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.remote.function_programs import FunctionPrograms, ProgramNeed
from pyboinc.executor.remote.trials.launcher import Trial, TrialPair
from pyboinc.executor.remote.trials.program_trials import judge_need

POSSIBLE, OPTIONAL, REQUIRED = ProgramNeed


def trial(*results, raises=False, content=None):
    output = JobOutput()._replace(
        results=list(results),
        exceptions={0: OSError()} if raises else {},
        returned_files={} if content is None else {0: [(0, "out.txt", content)]},
    )
    return Trial.empty()._replace(output=output, was_cut_short=not results)


@pytest.mark.parametrize(
    ("local", "sandbox", "without", "need"),
    [
        (trial(1), trial(1), trial(1), OPTIONAL),
        (trial(1), trial(1), trial(0), REQUIRED),
        (trial(1), trial(1), trial(None, raises=True), REQUIRED),
        (trial(1), trial(2), trial(3), POSSIBLE),
        (trial(1), trial(1, content=b"a"), trial(1), REQUIRED),
        (trial(1), trial(1, content=b"a"), trial(1, content=b"b"), POSSIBLE),
        (trial(), trial(), trial(), POSSIBLE),
        (trial(), trial(), trial(None), REQUIRED),
    ],
)
def test_program_is_required_only_if_its_absence_explains_a_difference(
    local, sandbox, without, need
):
    assert judge_need(TrialPair("call", local, sandbox), without) is need


@pytest.mark.parametrize(
    ("need", "not_found", "absent", "has_failed", "needed"),
    [
        (POSSIBLE, ["sort"], [], False, {"sort"}),
        (POSSIBLE, [], ["sort"], True, set()),
        (OPTIONAL, ["sort"], [], False, set()),
        (OPTIONAL, ["sort"], [], True, {"sort"}),
        (REQUIRED, [], ["sort"], False, {"sort"}),
        (POSSIBLE, ["missing-here-too", "python3", "./sort", "a\0"], [], True, set()),
        (POSSIBLE, ["named"], [], False, {"named"}),
    ],
)
def test_call_is_sent_again_for_a_program_that_it_needed(
    need, not_found, absent, has_failed, needed
):
    programs = FunctionPrograms(["named=1"])
    programs.update({"sort": need})
    assert programs.needed_among(not_found, absent, has_failed) == needed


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


@pytest.mark.slow
def test_run_lists_its_programs_and_depends_on_their_packages(tmp_path):
    prefix = tmp_path / "env"
    install_program(prefix, "notifier", ":")
    search_path = install_program(prefix, "solver", "echo $ACTIVATED")
    (prefix / "etc/conda/activate.d").mkdir(parents=True)
    (prefix / "etc/conda/activate.d/solver.sh").write_text("export ACTIVATED=old")
    record_package(prefix, "solver", "1", "solver")
    workdir = script(tmp_path / "job", "return os.popen('notifier; solver | cat').read()", "", [0])
    ran = run(workdir, "fit.py", PATH=search_path, ACTIVATED="old")
    assert ran.stdout == "['old\\n']\n"
    assert "they need     the program solver, perhaps the program notifier\n" in ran.stderr

    install_program(prefix, "solver", "echo new")
    record_package(prefix, "solver", "2", "solver")
    assert run(workdir, "fit.py", PATH=search_path).stdout == "['new\\n']\n"


@pytest.mark.slow
def test_untried_call_that_ignores_a_missing_program_is_sent_again(tmp_path):
    body = """os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    return os.popen("solver 2> /dev/null").read()"""
    workdir = script(tmp_path / "job", body, "skip_trial=True", [0])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == "['solved\\n']\n"
    assert "has not found the program solver on a host, and is sent again" in ran.stderr
