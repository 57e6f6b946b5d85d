"""Renders the results of simulated batches as a single, self-contained HTML page.

A *plan* is one simulated configuration, run with several seeds; a *sweep* compares several plans.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from html import escape

import numpy as np

from pyboinc_simulator.html_page import render_page
from pyboinc_simulator.plan import charts
from pyboinc_simulator.plan.charts import Series
from pyboinc_simulator.plan.metrics import (
    HOST_ON,
    METRICS,
    WASTE_CAUSES,
    Run,
    Summary,
    percentile_name,
)
from pyboinc_simulator.plan.plan import days_text
from pyboinc_simulator.volunteers.availability import DAY

THROUGHPUT_INTERVALS = 60
MAX_THROUGHPUT_LINES = 20

_OTHER_SEEDS_COLOUR = "#c9ced6"

_TASK_COLOURS = {
    "success": charts.BLUE,
    "wrong": charts.PURPLE,
    "error": charts.RED,
    "deadline missed": charts.ORANGE,
    "aborted": charts.GREY,
}


def render_report(title: str, command: str, summaries: Sequence[Summary]) -> str:
    """Return the HTML report on one plan, or on all plans of a sweep.

    *command* is the command line that reproduces the report.
    """
    body = []
    if len(summaries) == 1:
        body.append(_plan_section(summaries[0]))
    else:
        body.append(f"<h2>Trade-off</h2>{_sweep_table(summaries)}")
        body.append(_trade_off_chart(summaries, "results_per_job", "instances sent per job"))
        body.append(_trade_off_chart(summaries, "wrong", "wrong outputs accepted"))
        for number, summary in enumerate(summaries, 1):
            start_tag = "<details open>" if number == 1 else "<details>"
            heading = f"<summary>{number}. {escape(summary.name)}</summary>"
            body.append(f"{start_tag}{heading}{_plan_section(summary)}</details>")
    body.append(_glossary())
    return render_page(title, command, body)


def format_percent(value: float) -> str:
    return f"{100 * value:.3g} %"


def _plan_section(summary: Summary) -> str:
    first = summary.runs[0]
    waste = [(cause, 100 * share) for cause, share in summary.mean_waste().items()]
    parts = [
        _headline_metrics(summary),
        "<h2>Throughput</h2><p>Jobs done per day; the first seed in blue, others grey.</p>",
        _throughput_chart(summary),
        f"<h2>Jobs by state</h2><p>Seed {first.seed}.</p>",
        _job_states_chart(first),
        "<h2>Time to finish</h2>",
        _finish_chart(summary),
        "<h2>Wasted computing</h2><p>Share of all computing, mean over the seeds.</p>",
        charts.draw_bars(waste, "wasted computing by cause", " %"),
    ]
    if first.host_activities:
        parts.append(_hosts_section(first))
    parts += ["<h2>Each seed</h2>", _seeds_table(summary)]
    return "".join(parts)


def _headline_metrics(summary: Summary) -> str:
    results_per_job = _format_metric("results_per_job", summary.mean("results_per_job"))
    finish_days = summary.percentiles("days")
    headlines = [
        *((days_text(days), f"to finish: {name}") for name, days in finish_days.items()),
        (days_text(summary.percentile("tail_days", 50)), "for the last 10 % of the jobs (median)"),
        (charts.format_number(summary.mean("jobs_per_day")), "jobs done a day"),
        (results_per_job, "instances sent per job done"),
        (format_percent(summary.mean("wasted")), "of the computing wasted"),
        (f"{summary.mean('wrong'):.3g}", "wrong outputs accepted"),
        (f"{summary.mean('failed'):.3g}", "jobs failed"),
        (charts.format_number(summary.mean("messages_per_day")), "requests to the server a day"),
    ]
    tiles = "".join(
        f'<div class="tile"><b>{escape(value)}</b><span>{escape(explanation)}</span></div>'
        for value, explanation in headlines
    )
    return f'<div class="tiles">{tiles}</div>'


def _throughput_chart(summary: Summary) -> str:
    series = []
    for run in reversed(summary.runs[:MAX_THROUGHPUT_LINES]):  # the first seed is drawn on top
        colour = charts.BLUE if run is summary.runs[0] else _OTHER_SEEDS_COLOUR
        series.append(Series(f"seed {run.seed}", _jobs_per_day(run), colour))
    return charts.draw_lines(series, ("days", "jobs done per day"), "throughput")


def _jobs_per_day(run: Run) -> list[tuple[float, float]]:
    """Return the run's throughput as ``(day, jobs per day)``, interpolated from its samples."""
    times = [sample.time / DAY for sample in run.samples]
    done = [float(sample.done) for sample in run.samples]
    total_days = times[-1] or 1.0
    interval_days = total_days / THROUGHPUT_INTERVALS
    boundaries = total_days * np.arange(THROUGHPUT_INTERVALS + 1) / THROUGHPUT_INTERVALS
    middles = (boundaries[:-1] + boundaries[1:]) / 2
    rates = np.diff(np.interp(boundaries, times, done)) / interval_days
    return list(zip(middles.tolist(), rates.tolist(), strict=True))


def _job_states_chart(run: Run) -> str:
    samples = [(sample.time / DAY, sample) for sample in run.samples]
    unsent = [(day, jobs.unsent) for day, jobs in samples]
    series = [
        Series("done", [(day, jobs.done) for day, jobs in samples], charts.GREEN),
        Series("failed", [(day, jobs.failed) for day, jobs in samples], charts.RED),
        Series("in progress", [(day, jobs.running) for day, jobs in samples], charts.SKY),
        Series("nothing sent yet", unsent, charts.LIGHT_GREY),
    ]
    return charts.draw_stacked_areas(series, ("days", "jobs"), "jobs by state")


def _finish_chart(summary: Summary) -> str:
    finished = [value for value in summary.values("days") if math.isfinite(value)]
    text = f"<p>{len(finished)} of {len(summary.runs)} seeds finished in time.</p>"
    if len(finished) < 2:  # a single value is not worth a chart
        return text
    marks = list(summary.percentiles("days").items())
    return text + charts.draw_cdf(
        summary.values("days"), marks, ("days", "share of seeds finished"), "time to finish"
    )


def _hosts_section(run: Run) -> str:
    colour_key = ", ".join(
        f'<span style="color:{colour}">&#9632;</span> {escape(ending)}'
        for ending, colour in _TASK_COLOURS.items()
    )
    end = max((sample.time for sample in run.samples), default=DAY)
    rows = {f"host {number}": spans for number, spans in run.host_activities.items()}
    colours = {HOST_ON: charts.LIGHT_GREY, **_TASK_COLOURS}
    return (
        "<h2>Some hosts</h2><p>Light: the host is on. Coloured: an instance from being sent to "
        f"being reported ({colour_key}). Seed {run.seed}.</p>"
    ) + charts.draw_timeline(rows, colours, end, "some hosts")


# The heading of each metric's column.
_SWEEP_HEADINGS = {
    "jobs_per_day": "jobs/day",
    "results_per_job": "sent/job",
    "wasted": "wasted",
    "wrong": "wrong",
    "failed": "failed",
    "unfinished": "left",
    "missed": "missed",
}
_SEED_HEADINGS = {"days": "days", "tail_days": "tail", **_SWEEP_HEADINGS}


def _format_metric(name: str, value: float) -> str:
    if name == "wasted":
        return format_percent(value)
    return charts.format_number(value) if math.isfinite(value) else "-"


def _table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    body = "".join(_table_row("td", row) for row in rows)
    return f'<div class="wide"><table>{_table_row("th", headings)}{body}</table></div>'


def _table_row(tag: str, cells: Sequence[str]) -> str:
    elements = "".join(f"<{tag}>{escape(cell)}</{tag}>" for cell in cells)
    return f"<tr>{elements}</tr>"


def _seeds_table(summary: Summary) -> str:
    rows = []
    for run in summary.runs:
        values = [_format_metric(name, run.metrics[name]) for name in _SEED_HEADINGS]
        rows.append([str(run.seed), *values])
    return _table(["seed", *_SEED_HEADINGS.values()], rows)


def _sweep_table(summaries: Sequence[Summary]) -> str:
    rows = []
    for number, summary in enumerate(summaries, 1):
        days = [_format_metric("days", value) for value in summary.percentiles("days").values()]
        means = [_format_metric(name, summary.mean(name)) for name in _SWEEP_HEADINGS]
        rows.append([f"{number}. {summary.name}", *days, *means])
    days_headings = [f"days, {percentile}" for percentile in summaries[0].percentiles("days")]
    return _table(["", *days_headings, *_SWEEP_HEADINGS.values()], rows)


def _trade_off_chart(summaries: Sequence[Summary], metric: str, label: str) -> str:
    points = [
        (summary.name, (summary.percentile("days", 90), summary.mean(metric)))
        for summary in summaries
    ]
    days_label = f"days to finish, {percentile_name(90, len(summaries[0].runs))}"
    return charts.draw_scatter(points, (days_label, label), title=label)


def _glossary() -> str:
    items = "".join(
        f"<li><b>{escape(name)}</b>: {escape(explanation)}</li>"
        for name, explanation in {**METRICS, **WASTE_CAUSES}.items()
    )
    return (
        f"<details><summary>What the figures mean</summary><ul>{items}</ul></details>"
        "<footer>Made by pyboinc simulate. Percentiles are taken across seeds: P90 is the smallest"
        " value that 90 % of them do not exceed. See docs/planning.md for how realistic the host"
        " presets are.</footer>"
    )
