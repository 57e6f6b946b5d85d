"""``pyboinc simulate`` without a program: plans a batch, and prints how long it will take.

The simulator does the work; this module parses the flags and shows the progress.  A *plan*
describes the jobs, hosts and policies to simulate, and a *run* simulates one plan with one seed.
``--sweep`` makes several variants of the plan.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc_simulator.fork_pool import run_in_forks
from pyboinc_simulator.plan.conditions import Condition, find_failures
from pyboinc_simulator.plan.metrics import Summary, SweepValues, sweep_name
from pyboinc_simulator.plan.plan import Plan, check_hosts, describe_plan
from pyboinc_simulator.plan.report import render_report
from pyboinc_simulator.plan.simulation import Progress, simulate
from pyboinc_simulator.plan.sweeps import plans_of_sweeps
from pyboinc_simulator.plan.this_computer import measure_gflops
from pyboinc_simulator.volunteers.availability import DAY

from pyboinc.cli.options import echo, echo_json
from pyboinc.cli.progress_bar import progress_bar
from pyboinc.cli.simulate_batch_output import as_data, print_results
from pyboinc.config.limits import read_limits
from pyboinc.config.table import count_cores
from pyboinc.errors import ConfigurationError
from pyboinc.printed import printable, shell_quote
from pyboinc.typed.quantities import MINUTES, parse_number

DEFAULT_NUMBER_OF_SEEDS = 10
"""The number of runs per plan if ``--seeds`` is not given."""

_DEFAULT_HOSTS = "200"


class _Variant(NamedTuple):
    """A plan, and the values of ``--sweep`` that distinguish it from the others."""

    values: SweepValues
    plan: Plan


def plan_batch(flags: dict[str, Any]) -> bool:
    """Simulate and print the plans given by *flags*; return False if a ``--fail-if`` applies."""
    conditions = [Condition.parse(text) for text in flags["fail_if"]]
    report_path = flags["report"]
    if report_path is not None:
        _check_writable(report_path)
    variants = [_Variant(*pair) for pair in plans_of_sweeps(_read_plan(flags), flags["sweep"])]
    first_seed = 1 if flags["seed"] is None else flags["seed"]
    seeds = range(first_seed, first_seed + (flags["seeds"] or DEFAULT_NUMBER_OF_SEEDS))
    host_counts = _check_and_count_hosts(variants, first_seed)
    swept_names = [name for name, _ in variants[0].values] if len(variants) > 1 else []
    title = describe_plan(variants[0].plan, host_counts, swept_names)

    processes = flags["processes"] or count_cores()
    summaries = _simulate_all(variants, seeds, processes, record_hosts=report_path is not None)
    failures = find_failures(conditions, summaries)

    if report_path is not None:
        _write_report(report_path, title, summaries)
    if flags["as_json"]:
        echo_json(as_data(summaries, failures))
    else:
        print_results(title, seeds, summaries, [variant.plan for variant in variants])
    for failure in failures:
        echo(f"pyboinc: failed: {failure}", err=True)
    return not failures


def _read_plan(flags: dict[str, Any]) -> Plan:
    """Return the plan that the *flags* describe."""
    sizes = [name for name in ("job_minutes", "job_gflop", "fpops") if flags[name] is not None]
    if len(sizes) > 1:
        size_flags = " and ".join(f"--{name.replace('_', '-')}" for name in sizes[:2])
        raise ConfigurationError(f"{size_flags} both say how large a job is; leave one of them out")
    plan = Plan(tuple(flags["hosts"] or [_DEFAULT_HOSTS]))
    for field, value in _plan_values(flags):
        plan = plan.with_value(field, value)
    return plan


def _plan_values(flags: dict[str, Any]) -> Iterator[tuple[str, str | float]]:
    """Yield the name and value of each field of :class:`Plan` that the *flags* set."""
    given = {name: value for name, value in flags.items() if value is not None}

    def limit(name: str) -> float:
        return float(read_limits({name: given[name]})[name])

    for name in ("quorum", "max_errors"):
        if name in given:
            yield name, limit(name)
    if "delay_bound" in given:
        yield "delay_bound_days", limit("delay_bound") / DAY
    if "fpops" in given:
        yield "job_gflop", limit("fpops") / 1e9
    if "job_minutes" in given:
        yield "job_gflop", _minutes_to_gflop(given["job_minutes"])
    for name in ("jobs", "job_gflop", "days", "redundancy"):
        if name in given:
            yield name, given[name]  # text, which the plan parses
    for text in flags["policy"]:
        name, equals, value = text.partition("=")
        if not equals:
            raise ConfigurationError(f"--policy {text}: write NAME=VALUE, as in adaptive_target=2")
        yield name.strip().replace("-", "_"), value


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


def _check_and_count_hosts(variants: Sequence[_Variant], seed: int) -> list[int]:
    """Return the number of hosts in each plan; raise if a plan could never finish."""
    host_counts = []
    warned = set()
    for values, plan in variants:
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
    variants: Sequence[_Variant], seeds: Sequence[int], processes: int, record_hosts: bool
) -> list[Summary]:
    """Simulate each plan with each seed, in parallel; return one summary per plan.

    With *record_hosts*, the first run of each plan also records every host's activity.
    """
    tasks = [
        partial(simulate, variant.plan, seed, record_hosts=record_hosts and seed == seeds[0])
        for variant in variants
        for seed in seeds
    ]
    with _progress_of_runs(len(tasks)) as on_progress:
        runs_by_task = dict(run_in_forks(tasks, processes, on_progress=on_progress))
    runs = (runs_by_task[index] for index in range(len(tasks)))
    return [Summary(tuple(islice(runs, len(seeds))), variant.values) for variant in variants]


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


def _check_writable(path: Path) -> None:
    """Raise if *path* can't be the report file, so that no simulation time is wasted."""
    if path.is_dir() or not path.absolute().parent.is_dir():
        raise ConfigurationError(f"--report {path}: give a file name in an existing directory")


def _write_report(path: Path, title: str, summaries: Sequence[Summary]) -> None:
    command = shell_quote("pyboinc", *sys.argv[1:])
    try:
        path.write_text(printable(render_report(title, command, summaries)), encoding="utf-8")
    except OSError as error:
        raise ConfigurationError(f"--report {path} cannot be written: {error.strerror}") from None
