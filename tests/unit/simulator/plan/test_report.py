"""The HTML report on a simulated batch, its charts, and the command that produces it.

A *plan* is the batch and hosts being simulated, and a *sweep* compares several plans.  The last
tests check the examples in docs/planning.md.

``--hosts reference:5`` means five hosts of the preset "reference".  In the output of ``--json``,
each of the "points" is one plan, and "results" counts instances.
"""

from __future__ import annotations

import io
import json
import math
import re
from dataclasses import fields
from html.parser import HTMLParser
from pathlib import Path
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyboinc_simulator.plan import charts
from pyboinc_simulator.plan.metrics import Summary
from pyboinc_simulator.plan.plan import Plan, plans_of_sweeps
from pyboinc_simulator.plan.report import render_report
from pyboinc_simulator.plan.simulation import Progress, simulate
from pyboinc_simulator.plan.this_computer import measure_gflops
from pyboinc_simulator.volunteers import presets
from pyboinc_simulator.world.policies import Policies
from simulations.plans import run_plan
from source import ROOT

from pyboinc.cli.common import progress_bar
from pyboinc.cli.plan import planning

DOCUMENT = ROOT / "docs" / "planning.md"
HOSTS_DOCUMENT = DOCUMENT.with_name("simulated_hosts.md")
PLAN = Plan(("seti-2016-all:20",), jobs=60, quorum=2, days=60)


@pytest.fixture(scope="module")
def summary() -> Summary:
    return Summary((simulate(PLAN, 1, record_hosts=True), simulate(PLAN, 2, record_hosts=True)))


@pytest.fixture(scope="module")
def page(summary: Summary) -> str:
    return render_report("60 jobs", "pyboinc plan --jobs 60", [summary], [PLAN])


# ---------------------------------------------------------------- the page


class TagBalanceChecker(HTMLParser):
    """Asserts that elements are closed in the right order; ``open`` lists the unclosed ones."""

    VOID_TAGS = frozenset({"meta", "br"})

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []

    def handle_starttag(self, tag: str, attrs: object) -> None:
        if tag not in self.VOID_TAGS:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_startendtag(self, tag: str, attrs: object) -> None:
        pass


def test_page_is_self_contained(page: str) -> None:
    for reference in (
        "http:",
        "https:",
        "//",
        "src=",
        "href=",
        "<script",
        "<link",
        "url(",
        "@import",
    ):
        assert reference not in page
    assert len(page) < 500_000


def test_the_page_is_well_formed(page: str) -> None:
    checker = TagBalanceChecker()
    checker.feed(page)
    assert checker.open == []
    svg_charts = re.findall(r"<svg.*?</svg>", page)
    assert len(svg_charts) == 6
    for chart in svg_charts:
        element = ElementTree.fromstring(chart)
        assert element.attrib["aria-label"]
        assert not re.search(
            r"nan|inf", " ".join(" ".join(child.attrib.values()) for child in element.iter())
        )


# ---------------------------------------------------------------- charts


@given(st.floats(-1e6, 1e6), st.floats(1e-6, 1e6))
def test_ticks_are_few_and_within_range(low: float, width: float) -> None:
    ticks = charts.choose_ticks(low, low + width)
    slack = 1e-6 * (abs(low) + width)
    assert len(ticks) <= 12
    assert all(low - slack <= tick <= low + width + slack for tick in ticks)
    assert ticks == sorted(ticks)


def test_empty_range_has_one_tick() -> None:
    assert charts.choose_ticks(3, 3) == [3]


@pytest.mark.parametrize(
    ("value", "text"),
    [(0, "0"), (12, "12"), (1200, "1,200"), (0.1234, "0.123"), (3.25e6, "3.25M"), (12.5, "12.5")],
)
def test_numbers_are_formatted_readably(value: float, text: str) -> None:
    assert charts.format_number(value) == text


@pytest.mark.parametrize(
    ("low", "high", "labels"),
    [
        (0, 12, ["0", "2", "4", "6", "8", "10", "12"]),
        (14.25, 14.5, ["14.25", "14.30", "14.35", "14.40", "14.45", "14.50"]),
        (0, 2e6, ["0", "500,000", "1M", "1.5M", "2M"]),
    ],
)
def test_tick_labels_are_distinct(low: float, high: float, labels: list[str]) -> None:
    assert [label for _, label in charts._label_ticks(charts.choose_ticks(low, high))] == labels


def test_charts_accept_empty_or_constant_data() -> None:
    for chart in (
        charts.draw_lines([], ("x", "y"), "t"),
        charts.draw_lines([charts.Series("a", [(1, 0)])], ("x", "y"), "t"),
        charts.draw_stacked_areas([charts.Series("a", [(0, 0)])], ("x", "y"), "t"),
        charts.draw_cdf([5.0], [("P50", 5.0), ("P90", math.inf)], ("x", "y"), "t"),
        charts.draw_bars([], "t"),
        charts.draw_bars([("a", 0.0)], "t"),
        charts.draw_scatter([("a", (math.inf, 1))], ("x", "y"), "t"),
        charts.draw_timeline({}, {}, 1.0, "t"),
    ):
        ElementTree.fromstring(chart)


# ---------------------------------------------------------------- the command


def test_assumptions_are_those_of_the_very_hosts(tmp_path: Path) -> None:
    (tmp_path / "up.csv").write_text("host,start,stop\na,0,9000\nb,5000,9000\n")
    table = '[[hosts]]\npreset = "reference"\ndownstream = 1e6\n'
    (tmp_path / "hosts.toml").write_text(
        f'{table}count = 2\ntrace = "up.csv"\n{table}count = 2\ncores = 9\nerror_rate = 0.5'
    )
    words = "--jobs", 3, "--seeds", 1, "--hosts", tmp_path / "hosts.toml", "--start", "Sun 8:00"
    sizes = "--policy", "input_bytes=1000", "--policy", "output_bytes=5"
    printed = run_plan(*words, *sizes).output
    assert "75 % of the hosts are on" in printed
    assert "a trace repeats after 2 h 30 min" in printed
    assert "45 % of the instances fail" in printed
    assert "an input has 1,000 bytes; an output has 5 bytes, but no bandwidth is given" in printed
    assert "--start has no effect" in printed


def test_assumptions_name_hosts_that_join_or_leave(tmp_path: Path) -> None:
    table = '[[hosts]]\npreset = "reference"\ncount = 1\n'
    keys = "joining_days = '1s'", "joining_days = 1", "lifetime_days = 2", "wrong_rate = 0.4"
    (tmp_path / "hosts.toml").write_text("".join(f"{table}{key}\n" for key in keys))
    printed = run_plan("--jobs", 2, "--seeds", 1, "--hosts", tmp_path / "hosts.toml").stdout
    assert "75 % of the hosts are on when the batch starts; 25 % join later" in printed
    assert "25 % leave within 365 days" in printed
    assert "10 % of the rest are wrong" in printed


def test_condition_may_name_the_median() -> None:
    words = "--jobs", 2, "--seeds", 3, "--hosts", "reference:2", "--fail-if"
    codes = [run_plan(*words, f"median_days>{limit}").exit_code for limit in ("1min", "1h")]
    assert codes == [1, 0]


def test_sweep_states_only_the_assumptions_that_all_plans_share() -> None:
    words = "--jobs", 5, "--seeds", 1, "--sweep", "hosts=reference:2,lhc-2016:2"
    printed = run_plan(*words, "--policy", "scheduler=lab").stdout
    assert "the mean host" not in printed
    assert "assumes     no files are transferred" in printed
    assert "what differs between the rows is not shown" in printed


def test_rates_below_one_have_decimals() -> None:
    words = ("--jobs", 1, "--job-gflop", 864_000, "--hosts", "reference:1", "--seeds", 1)
    result = run_plan(*words, "--sweep", "quorum=1")
    assert "quorum 1, delay bound 7 days" in result.stdout
    assert re.search(r"throughput  0\.5 jobs a day", result.stdout)


def test_infinite_days_are_null_in_json() -> None:
    result = run_plan("--jobs", 500, "--hosts", 5, "--days", 0.1, "--seeds", 1, "--json")
    data = json.loads(result.stdout, parse_constant=lambda name: pytest.fail(f"{name} in JSON"))
    assert data["points"][0]["days"] == {"p50": None, "p90": None, "p99": None}


@pytest.mark.linux  # /dev/full
def test_unwritable_page_is_reported() -> None:
    result = run_plan("--jobs", 3, "--hosts", 5, "--seeds", 1, "--report", "/dev/full")
    assert result.exit_code == 2
    assert "--report /dev/full cannot be written: No space left" in result.stderr


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--hosts", "0"], "there are no hosts"),
        (["--hosts", "seti-2016-al:5"], "did you mean seti-2016-all"),
        (["--hosts", "5", "--quorum", "9"], "needs as many hosts"),
        (["--hosts", "5", "--sweep", "quorum=2,9"], "quorum=9: a quorum of 9 needs"),
        (["--job-gflop", "1e9"], "none of 200 hosts can do a job"),
        (["--jobs", "-4"], "jobs: -4 is not allowed"),
        (["--job-minutes", "soon"], "--job-minutes soon: give a number above 0, as in 90 or 1.5h"),
        (["--job-minutes", "0"], "give a number above 0"),
        (["--job-minutes", "9", "--fpops", "1e9"], "--fpops both say how large a job is"),
        (["--fpops", "1e9", "--job-gflop", "9"], "--fpops both say how large a job is"),
        (["--delay-bound", "soon"], "delay_bound: 'soon' is not a number"),
        (["--policy", "bandwidth"], "write NAME=VALUE"),
        (["--policy", "adaptive_targt=2"], "did you mean adaptive_target"),
        (
            ["--policy", "transitioner_interval=inf"],
            "transitioner_interval: infinity is not allowed",
        ),
        (["--policy", "request_cost=inf"], "request_cost: infinity is not allowed; give a number"),
        (["--policy", "servers=1e300"], "servers: too many; give at most 1000000"),
        (["--fail-if", "days"], "cannot be read"),
        (["--report", "/nowhere/x.html"], "a file name in an existing directory"),
    ],
)
def test_bad_input_is_refused_before_anything_is_simulated(words: list[str], message: str) -> None:
    result = run_plan(*words)
    assert (result.exit_code, result.stdout) == (2, "")
    assert message in result.stderr
    assert "Traceback" not in result.stderr


def test_local_speed_is_plausible_and_rounded() -> None:
    speed = measure_gflops()
    assert 0.05 < speed < 50
    assert float(f"{speed:.2g}") == speed


class Terminal(io.StringIO):
    """A stderr that says that it is a terminal."""

    def isatty(self) -> bool:
        return True


def test_terminal_shows_progress_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Terminal()
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setattr(progress_bar, "SHOWN_AFTER_SECONDS", -1.0)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "120")
    with planning._progress_of_runs(2) as watch:
        watch(0, Progress(1.0, 5000, 864_000.0))
        watch(1, Progress(0.5, 300, 432_000.0))
    shown = terminal.getvalue()
    assert "1 of 2 runs" in shown and "75%" in shown and "15 days" in shown
    assert "events/s" in shown


# ---------------------------------------------------------------- the document


def test_docs_list_every_preset_and_policy() -> None:
    text = HOSTS_DOCUMENT.read_text("utf-8")
    for name in (*presets.HOSTS, *presets.AVAILABILITY):
        assert f"| `{name}` |" in text
    assert [policy.name for policy in fields(Policies) if f"`{policy.name}`" not in text] == []


def test_documented_hosts_file_is_valid(tmp_path: Path) -> None:
    text = HOSTS_DOCUMENT.read_text("utf-8")
    guide = DOCUMENT.read_text("utf-8")
    office, file = re.findall(r"```toml\n(.*?)```", guide + text, re.DOTALL)
    (tmp_path / "office.toml").write_text(office)
    assert Plan((str(tmp_path / "office.toml"),)).scheduler_name == "served"
    (trace,) = re.findall(r"```text\n(host,start,stop\n.*?)```", text, re.DOTALL)
    (tmp_path / "hosts.toml").write_text(file)
    (tmp_path / "laboratory.csv").write_text(trace)
    plan = Plan((str(tmp_path / "hosts.toml"),), jobs=5)
    assert simulate(plan, 1).hosts == 950
    assert plans_of_sweeps(plan, ["hosts=200,einstein-2016/daily:5"])
