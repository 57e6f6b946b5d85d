"""Tests that a real program reaches each row of the decision tables, and that the docs list them.

The tables in ``pyboinc/reuse/decisions.py`` decide which earlier results a changed program reuses.
Each row is a *case*, with a name that the master logs when the case applies.  To update the copy of
the tables in docs/internals/protocol.md, run::

    PYTHONPATH=tests/support python tests/programs/reuse/test_decisions.py
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable
from dataclasses import fields
from itertools import product
from pathlib import Path

import pytest
from fakes import scripted
from runs.masters import Workdir
from source import ROOT

from pyboinc.errors import CheckpointMismatch
from pyboinc.reuse.decisions import CALL_CASES, SLAVE_CASES, CallFacts, Decision

PAGE = ROOT / "docs/internals/protocol.md"
_TABLES_PATTERN = re.compile(r"(?s)(<!-- the cases begin -->\n).*(<!-- the cases end -->)")

SQUARE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""

PROGRAM = """
import os, random, subprocess, sys
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

for name in ("done", "kept"):
    Path(name).mkdir(exist_ok=True)
{top}

def make_calls():
    for number in {numbers}:
        pyboinc_call("app_slave.py", number)

def handle_result(output):
    Path(f"done/{{output}}").touch()

pyboinc_master(make_calls, handle_result)
{end}
"""

SAVE_AND_KILL = "Path('kept/answer').touch(); os.kill(os.getpid(), 9)"
"""Code that saves an answer in the folder ``kept`` after the phase, and then kills the program.

A program that also lists that folder finds it changed in its next run, by its own doing.  It might
then skip the finished phase, so its first phase need not be the recorded one.
"""

SAVE_AND_KILL_IN_SECOND_PHASE = """
Path("kept/answer").touch()
pyboinc_master(make_calls, lambda output: os.kill(os.getpid(), 9))
"""

Step = Callable[[Workdir], object]
"""One action in a job directory, such as editing the slave or running the program."""


def run_program(numbers: str, top: str = "", end: str = "") -> Step:
    """Return a step that writes a master and runs it.

    The master submits a call for each of the *numbers*.  It runs the code *top* before its phase,
    and the code *end* after it.
    """

    def run(workdir: Workdir) -> object:
        (workdir / "app_master.py").write_text(PROGRAM.format(numbers=numbers, top=top, end=end))
        return workdir.run()

    return run


def run_again(*flags: str) -> Step:
    """Return a step that runs the unchanged master with these *flags*."""
    return lambda workdir: workdir.run(*flags)


def write_master(numbers: str) -> Step:
    """Return a step that writes a master for the *numbers*, without running it."""
    source = PROGRAM.format(numbers=numbers, top="", end="")
    return lambda workdir: (workdir / "app_master.py").write_text(source)


def write_slave(text: str) -> Step:
    """Return a step that replaces the slave's source with *text*."""
    return lambda workdir: (workdir / "app_slave.py").write_text(text)


def run_interactively(workdir: Workdir) -> None:
    """Run the master at Python's prompt, where it has no file, as in a notebook."""
    source = PROGRAM.format(numbers=FOUR, top="", end="")
    command = [sys.executable, "-i"]
    subprocess.run(
        command, input=source, text=True, cwd=workdir / "", capture_output=True, check=True
    )


FOUR = "range(4)"
UNFINISHED_NUMBERS = "[number for number in range(3) if str(number ** 2) not in os.listdir('done')]"
CUBE = SQUARE.replace("** 2", "** 3")
LIST_SAVED_ANSWERS = "os.listdir('kept')"

STEPS: dict[str, list[Step]] = {
    "slave in a notebook": [run_interactively, write_slave(CUBE), run_interactively],
    "changed slave accepted": [
        run_program(FOUR),
        write_slave(CUBE),
        run_again("--trust-old-results"),
    ],
    "changed slave after failures": [
        write_slave(SQUARE.replace("** 2", "/ 0")),
        run_program("[1]"),
        write_slave(SQUARE),
        run_again(),
    ],
    "changed slave": [run_program(FOUR), write_slave(CUBE), run_again()],
    "new calls are wanted": [run_program(FOUR), run_again("--run-new-calls")],
    "the calls to resume": [run_program(FOUR, LIST_SAVED_ANSWERS, SAVE_AND_KILL), run_again()],
    "old calls are wanted": [
        run_program(FOUR),
        write_master("range(5)"),
        run_again("--use-old-calls"),
    ],
    "files of a later phase": [
        lambda workdir: (workdir / "scale.txt").write_text("1"),
        lambda workdir: (workdir / "pyboinc.toml").write_text('include = ["scale.txt"]'),
        run_program(FOUR, end=f"Path('scale.txt').write_text('2'); {SAVE_AND_KILL}"),
        run_again(),
    ],
    "calls that cannot be repeated": [
        run_program("[random.Random().random()]", end=SAVE_AND_KILL_IN_SECOND_PHASE),
        run_again(),
    ],
    "the same calls": [run_program(FOUR), run_again()],
    "only some of the calls": [
        run_program(UNFINISHED_NUMBERS, LIST_SAVED_ANSWERS, SAVE_AND_KILL.partition("os.kill")[0]),
        run_again(),
    ],
    "fewer calls": [run_program(FOUR), run_program("range(2)")],
    "some results fit, or none has to": [run_program(FOUR), run_program("range(5)")],
    "no result fits": [run_program("[1]"), run_program("[2]")],
}
"""The steps that reach each case, by its name.  The case applies in the last step."""

ALSO_REACHED = {"the same calls": "slave unchanged, or no result yet"}
"""For some cases, another case that applies in the same run, and so needs no steps of its own."""

TESTED_SEPARATELY = {"jobs on hosts"}  # it needs another backend

CASES = {case.name: case for case in (*SLAVE_CASES, *CALL_CASES)}


@pytest.mark.parametrize("name", sorted(CASES.keys() - ALSO_REACHED.values() - TESTED_SEPARATELY))
def test_each_decision_row_is_reached_and_logged(tmp_path: Path, name: str) -> None:
    path = tmp_path / "job"
    workdir = Workdir(path, {"app_slave.py": SQUARE})
    *_, last_run = [step(workdir) for step in STEPS[name]]
    log = (path / ".pyboinc/log").read_text().rpartition("begins phase 1")[2]
    assert "AssertionError" not in log, log
    for case in (CASES[name], CASES[ALSO_REACHED.get(name, name)]):
        assert f"earlier results: {case.name}, so {case.decision.name}" in log, log
        for fragment in filter(None, re.split(r"\{.*?\}", case.message)):
            assert fragment in last_run.stderr


def test_master_asks_before_it_gives_up_jobs_on_hosts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = scripted.install(scripted.Project(), monkeypatch)
    project.at_once = 1
    withdrawn: list[int] = []
    monkeypatch.setattr(scripted.Backend, "continues_at", lambda backend: "the project")
    monkeypatch.setattr(scripted.Backend, "withdraw", lambda backend, jobs: withdrawn.extend(jobs))
    directory = scripted.make_directory(tmp_path / "job")
    with pytest.raises(SystemExit):
        scripted.run(directory, scripted.calls(4), sys.exit)
    monkeypatch.setattr(sys, "argv", ["scripted_program.py", "fewer"])

    with pytest.raises(CheckpointMismatch, match="would cancel 2 jobs that are still on hosts"):
        scripted.run(directory, scripted.calls(2), print)
    assert withdrawn == []

    scripted.run(directory, scripted.calls(2), print, run_new_calls=True)
    assert withdrawn == [2, 3]


def markdown_tables() -> str:
    """Return the decision tables as they appear in docs/internals/protocol.md."""
    lines = []
    for question, subject, cases in (
        ("Are the cached results valid?", "If the slave", SLAVE_CASES),
        ("If `make_calls` runs again, which calls are used?", "If the program", CALL_CASES),
    ):
        lines += ["", f"### {question}", ""]
        lines += [f"| {subject} | The run | Log name |", "| --- | --- | --- |"]
        lines += [f"| {case.when} | {case.then} | {case.name} |" for case in cases]
    return "\n".join(lines) + "\n\n"


def test_documented_decision_table_matches_code() -> None:
    text = PAGE.read_text()
    assert (
        _TABLES_PATTERN.sub(lambda match: f"{match[1]}{markdown_tables()}{match[2]}", text) == text
    )
    assert _TABLES_PATTERN.search(text)


def test_variables_are_saved_if_calls_may_be_discarded() -> None:
    """Check ``RunComparison.may_discard_new_calls`` against the table, for all facts.

    If that property is true, the master saves the program's variables before ``make_calls``, so
    that it can undo the changes to them if it discards the new calls.
    """
    names = [field.name for field in fields(CallFacts)]
    for values in product((False, True), repeat=len(names)):
        facts = CallFacts(**dict(zip(names, values, strict=True)))
        case = next(case for case in CALL_CASES if case.applies(facts))
        if case.decision is Decision.KEEP_RECORDED and not facts.makes_same_calls:
            assert facts.may_skip_phases or facts.asks_for_recorded_calls, case.name


if __name__ == "__main__":
    PAGE.write_text(
        _TABLES_PATTERN.sub(
            lambda match: f"{match[1]}{markdown_tables()}{match[2]}", PAGE.read_text()
        )
    )
