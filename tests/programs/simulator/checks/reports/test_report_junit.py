"""The reports of ``pyboinc simulate PROGRAM`` for CI: JUnit XML, an HTML page, and for GitHub."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path
from xml.etree.ElementTree import Element, fromstring

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from pyboinc_simulator.answers.compare import Answer
from pyboinc_simulator.campaign.scenario import Scenario
from pyboinc_simulator.campaign.simulated_run import MasterExit, SimulatedRun
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.registry import NAMES
from pyboinc_simulator.checks.reports import report_github, report_junit, report_page
from pyboinc_simulator.checks.running.options import Options
from pyboinc_simulator.checks.session import CheckReport
from runs.cli_apps import run_cli
from runs.masters import Workdir
from simulations.planted_bugs import make_program, write_program

from pyboinc import config
from pyboinc.cli.simulate import checking
from pyboinc.master.program_lookup import Program
from pyboinc.utils.messages.formatting import printable

ERROR = Finding(
    "checkpoint",
    Severity.ERROR,
    "another output",
    Scenario.parse("job 3 fails"),
    evidence=("job 3:", "  - total = 1", "  + total = 2"),
    location="app_slave.py:8",
    cause="it repeats work",
    fix="Save the next step",
)
WARNING = Finding("limits", Severity.WARNING, "close to the limit")


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> CheckReport:
    """A report with a check of each status."""
    program = tmp_path_factory.mktemp("app") / "app_master.py"
    program.touch()
    results = [
        CheckResult("order", exercised=["in reverse order"], seconds=0.25),
        CheckResult("limits", [WARNING], ["6 jobs"]),
        CheckResult("checkpoint", [replace(WARNING, check="checkpoint"), ERROR], ["1 job"]),
        CheckResult("determinism", not_checked=["there is no quorum"]),
    ]
    options = Options(Program(program), config.load(program.parent, argv=[]), ["20"], seed=7)
    baseline = SimulatedRun((MasterExit(0, "", ""),), Answer(("The answer is 55",)))
    return CheckReport(options, baseline, {result.name: result for result in results})


@pytest.fixture
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Workdir:
    """A program of three calls, in the current directory."""
    workdir = Workdir(tmp_path / "app", calls=3)
    monkeypatch.chdir(workdir.path)
    return workdir


def outcomes_by_case(xml: str) -> dict[str, list[str]]:
    """Return the tags of each test case's outcome, such as "failure"; a passed case has none."""
    return {
        case.attrib["name"]: [child.tag for child in case if child.tag != "system-out"]
        for case in fromstring(xml.encode()).iter("testcase")
    }


def find_element(xml: str, path: str) -> Element:
    (match,) = fromstring(xml.encode()).findall(path)
    return match


class Page(HTMLParser):
    """The tags and the text of an HTML page."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.tags: list[str] = []
        self.text = ""
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: object) -> None:
        self.tags.append(tag)

    def handle_data(self, data: str) -> None:
        self.text += data


def fill_with_text(report: CheckReport, text: str) -> CheckReport:
    """Return *report* with *text* in every field that a user's program can influence."""
    finding = replace(ERROR, title=text, evidence=(text,), location=text, cause=text, fix=text)
    results = [
        CheckResult("checkpoint", [finding], [text], [text]),
        CheckResult("order", not_checked=[text]),
    ]
    baseline = replace(report.baseline, answer=Answer((text,)))
    return replace(report, baseline=baseline, results={result.name: result for result in results})


def test_each_check_is_a_test_case(report: CheckReport) -> None:
    xml = report_junit.render(report)
    expected = {"order": [], "limits": [], "checkpoint": ["failure"], "determinism": ["skipped"]}
    assert outcomes_by_case(xml) == expected
    totals = {"tests": "4", "failures": "1", "errors": "0", "skipped": "1", "time": "0.250"}
    assert find_element(xml, "testsuite").attrib == {"name": str(report.options.program), **totals}
    assert find_element(xml, ".//skipped").get("message") == "there is no quorum"
    assert find_element(xml, ".//property").attrib == {"name": "seed", "value": "7"}


def test_failure_has_the_finding_and_output_has_the_warnings(report: CheckReport) -> None:
    xml = report_junit.render(report)
    failure = find_element(xml, ".//failure")
    assert failure.get("message") == "app_slave.py:8: error [checkpoint]: another output"
    for part in (*ERROR.evidence, ERROR.cause, ERROR.fix, report.repeat_command(ERROR)):
        assert part in (failure.text or "")
    assert WARNING.title not in (failure.text or "")
    assert WARNING.title in (find_element(xml, ".//testcase[@name='limits']/system-out").text or "")


def test_warning_is_a_failure_when_strict(report: CheckReport) -> None:
    xml = report_junit.render(replace(report, options=replace(report.options, strict=True)))
    assert outcomes_by_case(xml)["limits"] == outcomes_by_case(xml)["checkpoint"] == ["failure"]
    assert find_element(xml, "testsuite").get("failures") == "2"


@given(st.text(st.characters(exclude_categories=())))
@example("\x00\x1b[31m\r\udcff\ud800\ufffe\uffff]]><!-- &amp; \"'")
def test_xml_is_well_formed_for_any_text(report: CheckReport, text: str) -> None:
    xml = report_junit.render(fill_with_text(report, text))
    assert printable(text) in (find_element(xml, ".//failure").text or "")
    xml = report_junit.render_error(text, text)
    assert (find_element(xml, ".//error").text or "") == printable(text)


def test_page_has_the_answer_the_checks_and_the_findings(report: CheckReport) -> None:
    page = Page(report_page.render(report, "pyboinc simulate --report x.html"))
    parts = ["FAILED: 1 error, 2 warnings", "The answer is 55", "in reverse order", "no quorum"]
    parts += [ERROR.location, "job 3 fails", *ERROR.evidence, ERROR.cause, ERROR.fix]
    parts += [report.repeat_command(ERROR), WARNING.title, "--report x.html", "seed 7"]
    assert [part for part in parts if part not in page.text] == []
    assert (page.tags.count("tr"), page.tags.count("section")) == (5, 3)
    assert not {"script", "link", "img", "a"} & set(page.tags)


def test_page_shows_the_end_of_a_long_answer(report: CheckReport) -> None:
    baseline = replace(report.baseline, answer=Answer(tuple(f"row {n}." for n in range(100))))
    text = Page(report_page.render(replace(report, baseline=baseline), "")).text
    assert "(60 earlier lines)\nrow 60." in text
    assert "row 99." in text
    assert "row 59." not in text


def test_page_escapes_what_a_program_prints(report: CheckReport) -> None:
    text = "</pre><script>alert(1)</script>&lt;\x1b\udcff"
    pages = (
        report_page.render(fill_with_text(report, text), text),
        report_page.render_error(Path(text), text, text),
    )
    for html in pages:
        page = Page(html.encode().decode())
        assert "script" not in page.tags
        assert printable(text) in page.text


REPORT_FLAGS = ("--junit-xml=checks.xml", "--report=checks.html")


def test_files_are_written_for_the_default_program(workdir: Workdir) -> None:
    result = run_cli("simulate", *REPORT_FLAGS, "--select=baseline,determinism")
    assert result.exit_code == 0, result.output
    xml = (workdir / "checks.xml").read_text()
    assert outcomes_by_case(xml) == {"baseline": [], "determinism": ["skipped"]}
    assert "passed: 0 errors" in (workdir / "checks.html").read_text()


def test_page_repeats_the_command_with_the_seed_that_was_drawn(
    workdir: Workdir, monkeypatch: pytest.MonkeyPatch
) -> None:
    words = ["simulate", "app_master.py", "--report=checks.html", "--json", "--select=baseline"]
    monkeypatch.setattr("sys.argv", ["pyboinc", *words, "--", "small"])
    seed = json.loads(run_cli(*words, "--", "small").stdout)["seed"]
    assert f"--select=baseline --seed {seed} -- small<" in (workdir / "checks.html").read_text()


def test_files_are_written_when_the_program_fails(workdir: Workdir) -> None:
    with (workdir / "app_master.py").open("a") as file:
        file.write("import os\nos.write(2, b'\\x00\\xff<b>\\n')\nraise SystemExit(1)\n")
    result = run_cli("simulate", *REPORT_FLAGS)
    assert result.exit_code == 1, result.output
    ends = outcomes_by_case((workdir / "checks.xml").read_text())
    assert (ends["baseline"], ends["order"]) == (["failure"], ["skipped"])
    assert "&lt;b&gt;" in (workdir / "checks.html").read_text()


@pytest.mark.parametrize(
    ("word", "message"),
    [("idle.py", "never called pyboinc_master"), ("--select=ordre", "there is no check")],
)
def test_files_say_why_nothing_was_simulated(workdir: Workdir, word: str, message: str) -> None:
    (workdir / "idle.py").write_text("print('hello')\n")
    result = run_cli("simulate", word, *REPORT_FLAGS)
    assert result.exit_code == 2
    assert message in result.stderr
    assert message in (find_element((workdir / "checks.xml").read_text(), ".//error").text or "")
    assert message in (workdir / "checks.html").read_text()


@pytest.fixture
def interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Press Ctrl-C as soon as the program is about to be simulated."""

    def interrupt(options: Options, is_command: bool) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(checking, "make_campaign", interrupt)


@pytest.mark.usefixtures("interrupted")
def test_interrupted_command_leaves_no_earlier_report(
    workdir: Workdir, report: CheckReport
) -> None:
    (workdir / "checks.xml").write_text(report_junit.render(report))
    assert run_cli("simulate", *REPORT_FLAGS).exit_code == 130
    unfinished = {name: ["error"] for name in NAMES}
    outcomes = outcomes_by_case((workdir / "checks.xml").read_text())
    assert outcomes == unfinished | {"simulate": ["error"]}
    assert "was stopped" in (workdir / "checks.html").read_text()


@pytest.mark.usefixtures("interrupted")
@pytest.mark.parametrize("flag", ["--junit-xml", "--report", "--trace"])
@pytest.mark.parametrize(
    ("name", "message"),
    [("missing/x", "cannot be written"), (".", "cannot be written"), ("app_slave.py", "overwrite")],
)
def test_bad_path_fails_before_the_checks(
    workdir: Workdir, flag: str, name: str, message: str
) -> None:
    slave = (workdir / "app_slave.py").read_text()
    result = run_cli("simulate", "app_master.py", flag, name)
    assert result.exit_code == 2
    assert f"{flag} {name} " in result.stderr
    assert message in result.stderr
    assert (workdir / "app_slave.py").read_text() == slave


def test_finding_has_its_file_and_line_in_the_checkout(report: CheckReport, tmp_path: Path) -> None:
    program = write_program(tmp_path, make_program())
    (tmp_path / ".git").mkdir()
    report = replace(report, options=replace(report.options, program=Program(program)))
    case = find_element(report_junit.render(report), ".//testcase[@name='checkpoint']")
    assert (case.get("file"), case.get("line")) == ("app/app_slave.py", "8")
    error, warning, _ = report_github.annotation_lines(report)
    assert error.startswith(
        "::error file=app/app_slave.py,line=8,title=checkpoint%3A another output::app_slave.py:8: "
    )
    assert "%0A  fix:     Save the next step%0A" in error
    assert warning.startswith("::warning file=app/app_master.py,title=limits%3A close to")


def test_text_of_a_program_stays_in_its_annotation_and_the_summary(report: CheckReport) -> None:
    report = fill_with_text(report, "a,line=1::%0A\r\n::error::</pre><a href=x>\0")
    for annotation in report_github.annotation_lines(report):
        assert re.fullmatch(r"::\w+ (file=[^,:]+,)?title=[^,:]+::.*%250A[^\r\n]*", annotation)
    assert Page(report_github.render(report)).tags == ["h3", "pre"]


@pytest.mark.parametrize("before", ["", "raise SystemExit('::error::bad input')"])
def test_on_github_only_annotations_are_workflow_commands(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str
) -> None:
    monkeypatch.setenv("GITHUB_ACTIONS", "true")
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", str(tmp_path / "summary"))
    (tmp_path / "summary").write_text("of another command\n")
    slave = "print('::stop-commands::x\\n ::error::bad input ##[group]'); raise ValueError"
    program = write_program(tmp_path, make_program(slave, before=before))
    lines = run_cli("simulate", program, "--select=baseline").output.splitlines()
    (command,) = (line for line in lines if line.lstrip().startswith("::") or "##[" in line)
    assert re.match("::error (file=.*)?title=.*bad input", command)
    assert any("| ::error::bad input" in line for line in lines)
    summary = (tmp_path / "summary").read_text()
    assert summary.startswith("of another command\n<h3>") and "bad input" in summary
