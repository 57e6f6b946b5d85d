"""Tests which reports pass, and the lines with which a user accepts a finding."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from pyboinc_simulator.campaign.simulated_run import MasterExit, SimulatedRun
from pyboinc_simulator.checks.findings import Finding, Severity
from pyboinc_simulator.checks.reports.report_text import failure_text
from pyboinc_simulator.checks.running.compared_run import TOLERANCE_HINT
from pyboinc_simulator.checks.running.read_options import read_options
from pyboinc_simulator.checks.session import CheckReport
from simulations.imitated_campaign import check_in_process

from pyboinc.errors import ConfigurationError

PROGRAM = "first = 1\nsecond = 2\n"
FINDING = Finding("order", Severity.ERROR, 'the "answer" changes', location="fit.py:1")


def report_with(
    directory: Path, *findings: Finding, line: str = "", program: str = PROGRAM
) -> CheckReport:
    """Return the report of *findings*, for a *program* with this *line* under ``[simulate]``."""
    (directory / "fit.py").write_text(program)
    (directory / "pyboinc.toml").write_text(f"[simulate]\n{line}\n")
    options = read_options(directory / "fit.py", (), ())
    report = CheckReport(options, SimulatedRun((MasterExit(0, "", ""),)))
    for finding in findings:
        report.result_of(finding.check).add(finding)
    return report


def line_for(directory: Path, *findings: Finding, line: str = "") -> str:
    report = report_with(directory, *findings, line=line)
    (failing,) = report.failing
    return report.accepting_line(failing)


@pytest.mark.parametrize(
    ("severity", "reasons", "exit_code"),
    [(Severity.WARNING, [], 0), (Severity.WARNING, ["why"], 3), (Severity.ERROR, ["why"], 1)],
)
def test_exit_code_tells_a_failure_from_an_incomplete_check(
    tmp_path: Path, severity: Severity, reasons: list[str], exit_code: int
) -> None:
    report = report_with(tmp_path, replace(FINDING, severity=severity))
    report.result_of("timing").incomplete += reasons
    assert (report.exit_code, report.has_passed) == (exit_code, exit_code == 0)


def test_printed_line_accepts_its_finding_even_after_edits_elsewhere(tmp_path: Path) -> None:
    line = line_for(tmp_path, FINDING)
    moved = replace(FINDING, location="fit.py:2")
    report = report_with(tmp_path, moved, line=line, program=f"import os\n{PROGRAM}")
    assert (report.exit_code, len(report.accepted), report.notes) == (0, 1, [])


@pytest.mark.parametrize(
    "change", [{"check": "timing"}, {"title": "the run breaks"}, {"location": "fit.py:2"}]
)
def test_entry_covers_no_other_finding(tmp_path: Path, change: dict[str, str]) -> None:
    other = replace(FINDING, **change)
    line = line_for(tmp_path, FINDING)
    assert report_with(tmp_path, FINDING, other, line=line).failing == [other]
    for_both = line_for(tmp_path, FINDING, other, line=line)
    assert report_with(tmp_path, FINDING, other, line=for_both).has_passed


def test_printed_line_also_covers_the_findings_beneath(tmp_path: Path) -> None:
    root = replace(FINDING, cause="one bug")
    findings = root, replace(root, check="timing")
    assert report_with(tmp_path, *findings, line=line_for(tmp_path, *findings)).has_passed


def test_small_difference_gets_a_tolerance_unless_the_user_has_a_rule(tmp_path: Path) -> None:
    small = replace(FINDING, evidence=(TOLERANCE_HINT,))
    assert line_for(tmp_path, small) == "tolerance = 0.0001"
    assert line_for(tmp_path, small, line="same_answer = 'a.py:same'").startswith("accept = ")


def test_entry_that_matches_nothing_gets_a_note(tmp_path: Path) -> None:
    report = report_with(tmp_path, line=line_for(tmp_path, FINDING))
    report.result_of("order").exercised.append("results in reverse order")
    (note,) = report.notes
    assert note.startswith('no finding matches "order: ')


@pytest.mark.parametrize("value", ['["order"]', '["odrer: it changes"]', "true"])
def test_entry_that_names_no_finding_is_refused(tmp_path: Path, value: str) -> None:
    with pytest.raises(ConfigurationError, match=r"accept in \[simulate\].*copy the line"):
        report_with(tmp_path, line=f"accept = {value}")


def test_incomplete_check_comes_with_the_line_that_ignores_it(tmp_path: Path) -> None:
    report = report_with(tmp_path, line='ignore = ["limits"]')
    report.result_of("timing").incomplete.append("a timeout could not expire")
    reason, advice = failure_text(report).splitlines()
    assert reason == "incomplete [timing]: a timeout could not expire"
    assert advice.endswith('ignore = ["limits", "timing"]')


def test_answer_that_ignores_the_results_is_not_a_pass(tmp_path: Path) -> None:
    report = check_in_process(tmp_path, "timing", master=lambda batch: ["done with 1 job"])
    assert report.exit_code == 3
    assert "depends on the jobs' results" in report.results["baseline"].incomplete[0]
