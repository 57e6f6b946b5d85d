"""Prints the results of ``pyboinc simulate`` for a planned batch, as text or as JSON.

A :class:`Summary` holds the runs of one plan, each with another seed.  A run's *figures* are named
numbers, such as "days" and "wasted"; :mod:`pyboinc_simulator.plan.metrics` defines them.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from pyboinc_simulator.plan.metrics import (
    Summary,
)
from pyboinc_simulator.plan.plan import Plan, days_text
from pyboinc_simulator.plan.report import format_percent
from pyboinc_simulator.plan.this_computer import describe_time_alone

from pyboinc.cli.options import echo

_MIN_SHARE_SHOWN = 5e-4
"""Causes of waste with a smaller share are not listed."""


def print_results(
    title: str, seeds: range, summaries: Sequence[Summary], plans: Sequence[Plan]
) -> None:
    """Print the *summaries* of the *plans*: a single one in detail, several as a table."""
    seeds_text = f"seeds {seeds[0]} to {seeds[-1]}" if len(seeds) > 1 else f"seed {seeds[0]}"
    echo(f"{title}; {seeds_text}\n")
    if len(plans) > 1:
        _print_comparison(summaries, plans)
    else:
        _print_summary(summaries[0], plans[0])


def _print_summary(summary: Summary, plan: Plan) -> None:
    mean = summary.mean
    lines = [
        ("finished", f"{_percentiles_text(summary, 'days')}  {_runs_in_time_text(summary, plan)}"),
        ("last 10 %", _percentiles_text(summary, "tail_days")),
        ("throughput", f"{_rate_text(mean('jobs_per_day'))} jobs a day"),
        ("jobs", _jobs_text(summary)),
        ("instances", _instances_text(summary)),
        ("wasted", _waste_text(summary)),
        ("server", _server_text(summary)),
    ]
    if mean("data_load"):
        lines.append(("data server", f"busy for {format_percent(mean('data_load'))} of the time"))
    for name, text in lines:
        echo(f"{name:12}{text}")
    median, hosts = summary.percentile("days", 50), summary.runs[0].hosts
    days = days_text(median) if math.isfinite(median) else f"more than {days_text(plan.days)}"
    volunteers = "volunteer" if hosts == 1 else "volunteers"
    echo(f"\n{days} on {hosts:,} {volunteers}; {_local_time_text(plan)}")


def _local_time_text(*plans: Plan) -> str:
    """Say how long this computer would take for the same jobs."""
    return describe_time_alone(*[(plan.jobs * plan.job_gflop, plan.job_gflop) for plan in plans])


def _jobs_text(summary: Summary) -> str:
    mean = summary.mean
    return (
        f"{mean('done'):,.0f} done ({mean('done') - mean('wrong'):,.1f} right,"
        f" {mean('wrong'):,.1f} wrong but accepted), {mean('failed'):,.1f} failed,"
        f" {mean('unfinished'):,.1f} left"
    )


def _instances_text(summary: Summary) -> str:
    sent, missed = summary.mean("results_per_job"), summary.mean("missed")
    return f"{_two_decimals(sent)} sent per job done; {missed:,.0f} missed their deadline"


def _waste_text(summary: Summary) -> str:
    shares = [
        f"{cause} {format_percent(share)}"
        for cause, share in summary.mean_waste().items()
        if share >= _MIN_SHARE_SHOWN
    ]
    total = f"{format_percent(summary.mean('wasted'))} of the computing"
    return f"{total}: {', '.join(shares)}" if shares else total


def _server_text(summary: Summary) -> str:
    messages, results = summary.mean("messages_per_day"), summary.mean("results_per_day")
    load = format_percent(summary.mean("server_load"))
    return (
        f"{_rate_text(messages)} requests and {_rate_text(results)} instances a day"
        f" ({load} of what one computer can send)"
    )


def _runs_in_time_text(summary: Summary, plan: Plan) -> str:
    finished = sum(math.isfinite(value) for value in summary.values("days"))
    return f"({finished} of {len(summary.runs)} runs within {plan.days:g} days)"


def _percentiles_text(summary: Summary, name: str) -> str:
    if len(summary.runs) == 1:
        return f"{_two_decimals(summary.runs[0].metrics[name])} days"
    parts = [
        f"{label} {_two_decimals(value)}" for label, value in summary.percentiles(name).items()
    ]
    return f"{', '.join(parts)} days"


def _two_decimals(value: float) -> str:
    return f"{value:.2f}" if math.isfinite(value) else "-"


def _rate_text(per_day: float) -> str:
    """Format a rate, keeping the decimals of a low one so that it is not rounded to 0."""
    return f"{per_day:,.0f}" if per_day >= 100 else f"{per_day:.3g}"


def _print_comparison(summaries: Sequence[Summary], plans: Sequence[Plan]) -> None:
    width = max(len(summary.name) for summary in summaries)
    percentiles = list(summaries[0].percentiles("days"))
    headings = " ".join(f"{label.partition(' of ')[0]:>8}" for label in percentiles)
    echo(
        f"{'':{width}}  {headings}  {'jobs/day':>9} {'sent/job':>8}"
        f" {'wasted':>7} {'wrong':>7} {'failed':>7} {'left':>7}"
    )
    for summary in summaries:
        mean = summary.mean
        days = summary.percentiles("days").values()
        times = " ".join(f"{_two_decimals(value):>8}" for value in days)
        sent = mean("results_per_job")
        echo(
            f"{summary.name:{width}}  {times}  {_rate_text(mean('jobs_per_day')):>9}"
            f" {_two_decimals(sent):>8} {format_percent(mean('wasted')):>7} {mean('wrong'):>7.1f}"
            f" {mean('failed'):>7.1f} {mean('unfinished'):>7.1f}"
        )
    echo(f"\n{', '.join(percentiles)}: days until all is finished; the others are means")
    echo(f"the same jobs: {_local_time_text(*plans)}")


def as_data(summaries: Sequence[Summary], failures: Sequence[str]) -> dict[str, Any]:
    """Return what ``--json`` prints; a number that is infinite or unknown is null."""
    points = [_summary_as_data(summary) for summary in summaries]
    return {"failures": list(failures), "points": points}


def _summary_as_data(summary: Summary) -> dict[str, Any]:
    days = {f"p{rank}": _number_or_null(summary.percentile("days", rank)) for rank in (50, 90, 99)}
    runs = []
    for run in summary.runs:
        figures = {name: _number_or_null(value) for name, value in run.metrics.items()}
        runs.append({"seed": run.seed, "events": run.events, **figures})
    return {
        "values": dict(summary.sweep_values),
        "hosts": summary.runs[0].hosts,
        "days": days,
        "waste": summary.mean_waste(),
        "runs": runs,
    }


def _number_or_null(value: float) -> float | None:
    return value if math.isfinite(value) else None
