"""``pyboinc simulate`` without a program: plans a batch, and prints how long it will take.

The simulator does the work; this module parses the flags and prints progress and results.  A *plan*
describes the jobs, hosts and policies to simulate, and a *run* simulates one plan with one seed.
``--sweep`` produces several *points*, each a pair of the swept values and the resulting plan.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from pyboinc_simulator.fork_pool import run_in_forks
from pyboinc_simulator.plan.figures import (
    Condition,
    Summary,
    SweepValues,
    find_failures,
    sweep_name,
)
from pyboinc_simulator.plan.plan import Plan, check_hosts, days_text, describe_plan, plans_of_sweeps
from pyboinc_simulator.plan.report import format_percent, render_report
from pyboinc_simulator.plan.simulation import Progress, simulate
from pyboinc_simulator.plan.this_computer import describe_time_alone, measure_gflops
from pyboinc_simulator.volunteers.availability import DAY

from pyboinc.cli.options import echo, echo_json
from pyboinc.cli.progress_bar import progress_bar
from pyboinc.config.limits import read_limits
from pyboinc.config.table import count_cores
from pyboinc.errors import ConfigurationError
from pyboinc.printed import printable, shell_quote
from pyboinc.typed.quantities import MINUTES, parse_number

DEFAULT_NUMBER_OF_SEEDS = 10
"""The number of runs per plan if ``--seeds`` is not given."""

_MIN_SHARE_SHOWN = 5e-4
"""Causes of waste with a smaller share are not listed."""

# Setting name -> (field of Plan, the field's unit expressed in the setting's unit).
_PLAN_FIELDS = {
    "quorum": ("quorum", 1.0),
    "max_errors": ("max_errors", 1.0),
    "delay_bound": ("delay_bound_days", DAY),
    "fpops": ("job_gflop", 1e9),
}


def plan_batch(flags: dict[str, Any]) -> bool:
    """Simulate and print the plans given by *flags*; return False if a ``--fail-if`` applies."""
    conditions = [Condition.parse(text) for text in flags["fail_if"]]
    report_path = flags["report"]
    if report_path is not None:
        _check_writable(report_path)
    points = plans_of_sweeps(_read_plan(flags), flags["sweep"])
    plans = [plan for _, plan in points]
    first_seed = 1 if flags["seed"] is None else flags["seed"]
    number_of_seeds = flags["seeds"] or DEFAULT_NUMBER_OF_SEEDS
    first_values, _ = points[0]
    swept_names = [name for name, _ in first_values] if len(points) > 1 else []
    host_counts = _check_plans_and_count_hosts(points, first_seed)
    title = describe_plan(plans[0], host_counts, swept_names)
    seeds = range(first_seed, first_seed + number_of_seeds)
    summaries = _simulate_all(points, seeds, flags, record_hosts=report_path is not None)
    failures = find_failures(conditions, summaries)
    if report_path is not None:
        _write_report(report_path, title, summaries)
    if flags["as_json"]:
        echo_json(_as_data(summaries, failures))
    else:
        seeds_text = f"seeds {seeds[0]} to {seeds[-1]}" if len(seeds) > 1 else f"seed {seeds[0]}"
        echo(f"{title}; {seeds_text}\n")
        if len(plans) > 1:
            _print_comparison(summaries, plans)
        else:
            _print_summary(summaries[0], plans[0])
    for failure in failures:
        echo(f"pyboinc: failed: {failure}", err=True)
    return not failures


def _read_plan(flags: dict[str, Any]) -> Plan:
    """Return the plan that the *flags* describe."""
    plan = Plan(tuple(flags["hosts"] or ("200",)))
    for setting, (field, unit) in _PLAN_FIELDS.items():
        if flags.get(setting) is not None:
            limits = read_limits({setting: flags[setting]})
            plan = plan.with_value(field, limits[setting] / unit)
    sizes = [name for name in ("job_minutes", "job_gflop", "fpops") if flags[name] is not None]
    if len(sizes) > 1:
        size_flags = " and ".join(f"--{name.replace('_', '-')}" for name in sizes[:2])
        raise ConfigurationError(f"{size_flags} both say how large a job is; leave one of them out")
    for name in ("jobs", "job_gflop", "days", "redundancy"):
        if flags[name] is not None:
            plan = plan.with_value(name, flags[name])
    if flags["job_minutes"] is not None:
        plan = plan.with_value("job_gflop", _minutes_to_gflop(flags["job_minutes"]))
    for text in flags["policy"]:
        name, equals, value = text.partition("=")
        if not equals:
            raise ConfigurationError(f"--policy {text}: write NAME=VALUE, as in adaptive_target=2")
        plan = plan.with_value(name.strip().replace("-", "_"), value)
    return plan


def _minutes_to_gflop(text: str) -> float:
    """Return the size, in GFLOP, of a job that takes *text* minutes on a core of this computer."""
    try:
        minutes = parse_number(text, MINUTES)
    except ValueError as error:
        raise ConfigurationError(f"--job-minutes {text}: {text!r} {error}") from None
    if minutes is None or not 0 < minutes < math.inf:
        raise ConfigurationError(f"--job-minutes {text}: give a number above 0, as in 90 or 1.5h")
    speed = measure_gflops()
    size = float(f"{60 * minutes * speed:.3g}")  # rounded to three significant digits
    echo(
        f"pyboinc: note: a core of this computer does about {speed:g} GFLOPS, so that a job has"
        f" {size:g} GFLOP; --job-gflop {size:g} plans the same on any computer",
        err=True,
    )
    return size


def _check_plans_and_count_hosts(
    points: Sequence[tuple[SweepValues, Plan]], seed: int
) -> list[int]:
    """Return the number of hosts in each plan; raise if a plan could never finish."""
    host_counts = []
    warned = set()
    for values, plan in points:
        population = plan.draw_population(seed)
        host_counts.append(population.size)
        try:
            warning = check_hosts(plan, population)
        except ConfigurationError as error:
            where = f"{sweep_name(values)}: " if values else ""
            raise ConfigurationError(f"{where}{error}") from None
        if warning and warning not in warned:
            warned.add(warning)
            echo(f"pyboinc: note: {warning}", err=True)
    return host_counts


def _simulate_all(
    points: Sequence[tuple[SweepValues, Plan]],
    seeds: Sequence[int],
    flags: dict[str, Any],
    record_hosts: bool,
) -> list[Summary]:
    """Simulate each plan with each seed, in parallel; return one summary per plan.

    With *record_hosts*, the first run of each plan also records every host's activity.
    """
    tasks = [
        partial(simulate, plan, seed, record_hosts=record_hosts and seed == seeds[0])
        for _, plan in points
        for seed in seeds
    ]
    processes = flags["processes"] or count_cores()
    with _progress_of_runs(len(tasks)) as on_progress:
        runs_by_task = dict(run_in_forks(tasks, processes, on_progress=on_progress))
    summaries = []
    for index, (values, _) in enumerate(points):
        task_numbers = range(index * len(seeds), (index + 1) * len(seeds))
        summaries.append(Summary(tuple(runs_by_task[number] for number in task_numbers), values))
    return summaries


@contextmanager
def _progress_of_runs(runs: int) -> Iterator[Callable[[int, Progress], None]]:
    """Show the overall progress of the *runs*; yield a callback that updates one run."""
    progress_by_run: dict[int, Progress] = {}
    start_time = time.monotonic()

    with progress_bar(runs) as show:

        def on_progress(number: int, progress: Progress) -> None:
            progress_by_run[number] = progress
            progresses = progress_by_run.values()
            finished = sum(run.share >= 1 for run in progresses)
            days = math.fsum(run.time for run in progresses) / DAY
            elapsed = time.monotonic() - start_time
            events_per_second = sum(run.events for run in progresses) / elapsed
            show(
                math.fsum(run.share for run in progresses),
                f"{finished} of {runs} runs",
                f"{days:,.0f} days, {events_per_second:,.0f} events/s",
            )

        yield on_progress


# Printing the results.


def _print_summary(summary: Summary, plan: Plan) -> None:
    mean = summary.mean
    lines = [
        ("finished", f"{_percentiles_text(summary, 'days')}  {_runs_in_time_text(summary, plan)}"),
        ("last 10 %", _percentiles_text(summary, "tail_days")),
        ("throughput", f"{_rate_text(mean('jobs_per_day'))} jobs a day"),
        ("jobs", _jobs_text(summary)),
        ("instances", _instances_text(summary)),
        ("wasted", f"{format_percent(mean('wasted'))} of the computing: {_waste_text(summary)}"),
        ("server", _server_text(summary)),
    ]
    if mean("data_load"):
        lines.append(("data server", f"busy for {format_percent(mean('data_load'))} of the time"))
    for name, text in lines:
        echo(f"{name:12}{text}")
    median, hosts = summary.percentile("days", 50), summary.runs[0].hosts
    days = days_text(median) if math.isfinite(median) else f"more than {days_text(plan.days)}"
    volunteers = "volunteer" if hosts == 1 else "volunteers"
    echo(f"\n{days} on {hosts:,} {volunteers}; {_time_alone_text(plan)}")


def _time_alone_text(*plans: Plan) -> str:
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
        for cause, share in summary.waste().items()
        if share >= _MIN_SHARE_SHOWN
    ]
    return ", ".join(shares) or "for nothing"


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
        return f"{_two_decimals(summary.runs[0].figures[name])} days"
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
    headings = " ".join(f"{name.partition(' of ')[0]:>8}" for name in percentiles)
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
    echo(f"the same jobs: {_time_alone_text(*plans)}")


def _as_data(summaries: Sequence[Summary], failures: Sequence[str]) -> dict[str, Any]:
    """Return what ``--json`` prints; a number that is infinite or unknown is null."""
    points = [_summary_as_data(summary) for summary in summaries]
    return {"failures": list(failures), "points": points}


def _summary_as_data(summary: Summary) -> dict[str, Any]:
    days = {f"p{rank}": _number_or_null(summary.percentile("days", rank)) for rank in (50, 90, 99)}
    runs = []
    for run in summary.runs:
        figures = {name: _number_or_null(value) for name, value in run.figures.items()}
        runs.append({"seed": run.seed, "events": run.events, **figures})
    return {
        "values": dict(summary.sweep_values),
        "hosts": summary.runs[0].hosts,
        "days": days,
        "waste": summary.waste(),
        "runs": runs,
    }


def _number_or_null(value: float) -> float | None:
    return value if math.isfinite(value) else None


# Writing the HTML page for --report.


def _check_writable(path: Path) -> None:
    """Raise if *path* can't be the report file, so that no simulation time is wasted."""
    if path.is_dir() or not path.absolute().parent.is_dir():
        raise ConfigurationError(f"--report {path}: this is no file in a directory that is there")


def _write_report(path: Path, title: str, summaries: Sequence[Summary]) -> None:
    command = shell_quote("pyboinc", *sys.argv[1:])
    try:
        path.write_text(printable(render_report(title, command, summaries)), encoding="utf-8")
    except OSError as error:
        raise ConfigurationError(f"--report {path} can not be written: {error.strerror}") from None
