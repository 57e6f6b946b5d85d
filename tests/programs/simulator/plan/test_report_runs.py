"""The pages and summaries that ``pyboinc plan`` makes, and the effect of its flags.

The quick tests are in ``test_report.py``.
"""

from __future__ import annotations

import json
import re
from dataclasses import replace
from html import escape
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyboinc_simulator.plan.metrics import METRICS, WASTE_CAUSES, Summary
from pyboinc_simulator.plan.plan import Plan, days_text
from pyboinc_simulator.plan.report import render_report
from pyboinc_simulator.plan.simulation import simulate
from simulations.plans import run_plan
from source import ROOT

from pyboinc import cli

DOCUMENT = ROOT / "docs" / "planning.md"
PLAN = Plan(("seti-2016-all:20",), jobs=60, quorum=2, days=60)
SECTIONS = ["Throughput", "Jobs by state", "Time to finish", "Wasted computing", "Some hosts"]


@pytest.fixture(scope="module")
def summary() -> Summary:
    return Summary((simulate(PLAN, 1, record_hosts=True), simulate(PLAN, 2, record_hosts=True)))


@pytest.fixture(scope="module")
def page(summary: Summary) -> str:
    return render_report("60 jobs", "pyboinc plan --jobs 60", [summary], [PLAN])


# ---------------------------------------------------------------- the page


def test_page_shows_every_figure(page: str, summary: Summary) -> None:
    for section in SECTIONS:
        assert f"<h2>{section}</h2>" in page
    assert days_text(summary.percentile("days", 90)) in page
    assert "<code>pyboinc plan --jobs 60</code>" in page
    for name, explanation in {**METRICS, **WASTE_CAUSES}.items():
        assert f"<b>{name}</b>: {escape(explanation)}" in page
    for number in summary.median_run.host_activities:
        assert f"host {number}<" in page


def test_sweep_is_shown_as_table_and_charts(summary: Summary) -> None:
    """A plan's name appears in the table, in its own section's heading, and in both charts."""
    both = [replace(summary, sweep_values=(("quorum", number),)) for number in ("1", "2")]
    page = render_report("a sweep", "pyboinc", both, [PLAN] * 2)
    assert page.count("2. quorum=2") == 2
    assert page.count("<h2>Throughput</h2>") == 2
    assert page.count("<details open>") == 1
    assert page.count("<title>quorum=2</title>") == 2


def test_page_escapes_user_input() -> None:
    run = simulate(replace(PLAN, jobs=3), 1)
    bad = "<b>&\"'"
    page = render_report(bad, bad, [Summary((run,), ((bad, bad),))] * 2, [PLAN] * 2)
    assert '<b>&"' not in page
    assert "&lt;b&gt;&amp;" in page


def test_unfinished_batch_gets_page_without_finish_chart() -> None:
    run = simulate(replace(PLAN, days=0.01), 1)
    page = render_report("unfinished", "pyboinc", [Summary((run,))], [PLAN])
    assert "0 of 1 seeds finished in time" in page
    assert "not in time" in page
    assert re.search(r"\binf\b|\bnan\b", page) is None


# ---------------------------------------------------------------- the command


def test_command_prints_short_summary() -> None:
    result = run_plan("--jobs", 60, "--hosts", "seti-2016-all:20", "--quorum", 2, "--seeds", 2)
    assert result.exit_code == 0, result.output
    lines = result.stdout.splitlines()
    assert lines[0].endswith(
        "delay bound 7 days, a BOINC project after pyboinc setup; seeds 1 to 2"
    )
    names = [line.partition("  ")[0] for line in lines[2:-8]]
    assert names == [
        "finished",
        "at best",
        "last 10 %",
        "throughput",
        "jobs",
        "instances",
        "wasted",
        "server",
    ]


def test_plan_states_its_assumptions_and_gives_a_range() -> None:
    words = "--jobs", 20, "--hosts", "seti-2016-all/office:20", "--start", "sat 12:00"
    *_, hosts, start, jobs, clients, network, _, last = run_plan(*words).stdout.splitlines()
    assert re.fullmatch(
        r"assumes +the mean host has 2.[567] cores .* 1[678] % of the hosts .*", hosts
    )
    assert "0 % of the hosts are on when the batch starts, on Saturday 12:00" in start
    assert "5 % of the instances fail" in jobs
    assert "asks every 60 s" in clients
    assert "no files are transferred" in network
    (point,) = json.loads(run_plan(*words, "--json").stdout)["points"]
    low, high = point["range_days"]
    assert low < point["days"]["p50"] < high
    assert last.startswith(f"{days_text(low)} to {days_text(high)} on 20 volunteers; ")
    assert (point["scheduler"], point["assumptions"][1]) == ("project", start.strip())


def test_percentage_without_its_sign_gets_a_note() -> None:
    result = run_plan("--jobs", 2, "--seeds", 1, "--fail-if", "wasted>10")
    assert "for a percentage, write 10%" in result.stderr


def test_job_minutes_beside_a_sweep_of_sizes_gets_a_note() -> None:
    words = "--jobs", 2, "--seeds", 1, "--job-minutes", 5, "--sweep", "job_gflop=1,2"
    assert "--job-minutes has no effect" in run_plan(*words).stderr


def test_sweep_over_hosts_names_the_scheduler_of_each_row() -> None:
    printed = run_plan("--jobs", 5, "--seeds", 1, "--sweep", "hosts=reference:2,2").stdout
    assert "project" not in printed.splitlines()[0]
    assert "hosts=reference:2 scheduler=served " in printed
    assert "hosts=2 scheduler=project " in printed


def test_last_line_compares_with_local_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyboinc_simulator.plan.this_computer.measure_gflops", lambda: 5.0)
    monkeypatch.setattr("pyboinc_simulator.plan.this_computer.count_cores", lambda: 2)
    words = ("--jobs", 480, "--hosts", "reference:1", "--seeds", 1)
    last = run_plan(*words).stdout.splitlines()[-1]
    assert re.fullmatch(r"4\.\d+ days on 1 computer; 2 days on this computer's 2 cores", last)
    last = run_plan(*words, "--days", 1).stdout.splitlines()[-1]
    assert last == "more than 1 day on 1 computer; 2 days on this computer's 2 cores"
    last = run_plan(*words, "--sweep", "jobs=1,480").stdout.splitlines()[-1]
    assert last == "the same jobs: 12 min 0 s to 2 days on this computer's 2 cores"


def test_every_flag_has_its_effect(tmp_path: Path) -> None:
    hosts = tmp_path / "hosts.toml"
    hosts.write_text("[[hosts]]\ncount = 4\npreset = 'reference'\n")
    words = [
        "--jobs",
        12,
        "--fpops",
        72e12,
        "--days",
        30,
        "--quorum",
        2,
        "--redundancy",
        3,
        "--max-errors",
        3,
        "--delay-bound",
        864000,
        "--seed",
        5,
        "--seeds",
        2,
        "--policy",
        "report_delay=60",
        "--policy",
        "bandwidth=1e6",
        "--hosts",
        hosts,
        "--hosts",
        "reference:2",
        "--sweep",
        "input-bytes=0,1e6",
        "--json",
    ]
    result = run_plan(*words)
    assert result.exit_code == 0, result.output
    data = json.loads(result.stdout)
    # The sweep has two plans.  Only the second has inputs to download from the data server.
    idle, loaded = data["points"]
    assert (idle["values"], loaded["values"]) == ({"input_bytes": "0"}, {"input_bytes": "1e6"})
    assert [run["seed"] for run in idle["runs"]] == [5, 6]
    assert idle["hosts"] == 6
    figures = idle["runs"][0]
    assert set(METRICS) < set(figures)
    assert figures["results"] == 36, "12 jobs of 3 instances each"
    assert 1 <= figures["days"] < 1.25, "each host does 6 of them, or one does a seventh"
    assert figures["data_load"] == 0 < loaded["runs"][0]["data_load"]
    assert data["failures"] == []


def test_exit_code_is_1_if_a_fail_if_condition_holds() -> None:
    words = ["--jobs", 10, "--hosts", "reference:5", "--seeds", 2]
    bad = run_plan(*words, "--fail-if", "p95_days>0.001", "--fail-if", "wrong>0")
    assert bad.exit_code == 1
    assert re.search(r"failed: p95_days>0.001: it is 0\.\d+\n", bad.stderr)
    assert "wrong>0" not in bad.stderr
    assert run_plan(*words, "--fail-if", "p95_days>7").exit_code == 0


def test_a_page_is_written(tmp_path: Path) -> None:
    file = tmp_path / "out.html"
    result = run_plan("--jobs", 10, "--hosts", 5, "--seeds", 2, "--report", file)
    assert result.exit_code == 0
    assert "<h2>Some hosts</h2>" in file.read_text("utf-8")


def test_job_minutes_derives_size_from_local_speed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyboinc.cli.plan.planning.measure_gflops", lambda: 4.5)
    result = run_plan("--jobs", 2, "--seeds", 1, "--job-minutes", "1.5h")
    assert result.stdout.startswith("2 jobs of 24,300 GFLOP on 200 hosts")
    assert "does about 4.5 GFLOPS" in result.stderr
    assert "--job-gflop 24300 plans the same on any computer" in result.stderr


def test_slow_hosts_are_noted() -> None:
    result = run_plan("--hosts", 40, "--job-gflop", 1e6, "--jobs", 2, "--seeds", 1)
    assert "pyboinc: note:" in result.stderr
    assert result.exit_code == 0


# ---------------------------------------------------------------- the document


EXAMPLE_PATTERN = re.compile(
    r"(?<=```console\n)\$ (pyboinc plan --[^\n|>]*)\n(.*?)(?=```)", re.DOTALL
)
"""Matches the examples that show a whole plan.  ``test_pages.py`` runs those that filter it."""


def test_documented_examples_match_output() -> None:
    """The example prints the documented lines, apart from the numbers.

    To update the example in the document, run ``PYTHONPATH=tests/support python
    tests/programs/simulator/plan/test_report_runs.py``.
    """
    ((command, shown),) = EXAMPLE_PATTERN.findall(DOCUMENT.read_text("utf-8"))
    quick = command.replace("--jobs 500", "--jobs 30")
    assert _without_numbers(_output_of(quick)) == _without_numbers(shown), command


def _output_of(command: str) -> str:
    return str(CliRunner().invoke(cli.main, [*command.split()[1:], "--processes", "1"]).output)


def _without_numbers(text: str) -> list[str]:
    """Return the lines of *text* with all numbers masked, and all durations in the same unit."""
    text = re.sub(r"\d+ h \d+ min|\d+ min \d+ s", "1 days", text)
    return [re.sub(r"[\d.,]+", "#", " ".join(line.split())) for line in text.splitlines()]


if __name__ == "__main__":
    DOCUMENT.write_text(
        EXAMPLE_PATTERN.sub(
            lambda match: f"$ {match[1]}\n{_output_of(match[1])}", DOCUMENT.read_text("utf-8")
        )
    )
