"""``pyboinc simulate app_master.py``: tests the user's program with simulated volunteers.

The program (the *master*) runs in a copy of its directory: first without faults, then with failing
hosts and with the master being killed and restarted.  It must print and write the same every time.

:mod:`pyboinc_simulator.campaign` does the work; this module parses the flags and prints results.
A *campaign* can run the program, a *case* is a seed and the steps at which to kill the master, and
a *verdict* holds the run of one case and how it differs from the fault-free run.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from signal import SIG_DFL, SIGHUP, SIGTERM
from statistics import median
from typing import Any, NoReturn

from pyboinc_simulator.campaign.check import (
    SIMULATION_SETTINGS,
    Check,
    Options,
    Verdict,
    make_campaign,
    settings_for,
    summarise_run,
)
from pyboinc_simulator.campaign.compare_runs import VARIES_WITHOUT_FAULTS
from pyboinc_simulator.plan.plan import days_text
from pyboinc_simulator.plan.this_computer import describe_time_alone
from pyboinc_simulator.volunteers.availability import DAY

from pyboinc import config
from pyboinc.cli.options import echo, echo_json, write_for_flag
from pyboinc.cli.progress_bar import progress_bar
from pyboinc.config.table import count_cores
from pyboinc.errors import ConfigurationError
from pyboinc.faults.draws import new_seed
from pyboinc.printed import pluralize, printable_line, shorten_list

_FLAGS_FOR_RUNS = ("seeds", "master_crashes", "crash_at", "every_crash_point", "processes")
_MAX_RUNS_LISTED = 20
_MAX_DIFFERENCES_SHOWN = 3
_MAX_FILES_NAMED = 8


def check_program(program: Path, arguments: Sequence[str], flags: dict[str, Any]) -> bool:
    """Perform the runs selected by *flags*; return whether all matched the fault-free run."""
    if flags["trace"] is not None:
        write_for_flag("--trace", flags["trace"], "")  # fail early if the file can't be written
    options = _read_options(program, arguments, flags)
    with _exit_on_termination(), closing(make_campaign(options)) as campaign:
        return _run_and_print(Check(options, campaign), flags["as_json"], flags["trace"])


@contextmanager
def _exit_on_termination() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into SystemExit, so that cleanup code runs."""
    signals = [number for number in (SIGTERM, SIGHUP) if signal.getsignal(number) is SIG_DFL]

    def exit_on_signal(number: int, _frame: object) -> NoReturn:
        sys.exit(128 + number)  # the shell's convention

    for number in signals:
        signal.signal(number, exit_on_signal)
    try:
        yield
    finally:
        for number in signals:
            signal.signal(number, SIG_DFL)


def _read_options(program: Path, arguments: Sequence[str], flags: dict[str, Any]) -> Options:
    if flags["every_crash_point"] and (flags["master_crashes"] or flags["crash_at"]):
        raise ConfigurationError(
            "--every-crash-point kills the master once in each run; leave --master-crashes and "
            "--crash-at out"
        )
    setting_flags = config.as_argv({name: flags.get(name) for name in SIMULATION_SETTINGS})
    settings = settings_for(program, setting_flags)
    hosts = flags["hosts"] or (str(settings.hosts),)
    seed = flags["seed"]
    if seed is None:
        seed = new_seed() if settings.seed is None else settings.seed
    run_options = {name: flags[name] for name in _FLAGS_FOR_RUNS if flags[name]}
    run_options.setdefault("processes", count_cores())
    return Options(program, settings, hosts, setting_flags, tuple(arguments), seed, **run_options)


def _run_and_print(check: Check, as_json: bool, trace: Path | None) -> bool:
    fault_free = check.fault_free
    if not as_json:
        exit_code = fault_free.last_exit.exit_code
        echo(f"without faults: exit code {exit_code}, {summarise_run(fault_free)}")
    cases = check.cases()
    starts = sum(case.master_starts for case in cases)
    with progress_bar(starts, "starts of the master") as on_progress:
        verdicts = list(check.verdicts(cases, on_progress))
    verdicts.sort(key=lambda verdict: (verdict.case.seed, verdict.case.crash_at))
    if trace is not None:
        lines = [printable_line(line) for verdict in verdicts for line in verdict.run.trace]
        write_for_flag("--trace", trace, "".join(f"{line}\n" for line in lines))
    differing = [verdict for verdict in verdicts if verdict.differences]
    if as_json:
        # "unsteady" explains that the program is not deterministic, even without faults.
        varies = any(VARIES_WITHOUT_FAULTS in verdict.differences for verdict in differing)
        unsteady = VARIES_WITHOUT_FAULTS if varies else ""
        runs = [verdict.as_dict() for verdict in verdicts]
        echo_json({"same": not differing, "unsteady": unsteady, "runs": runs})
    else:
        _print_verdicts(verdicts, differing)
        _print_duration(check, verdicts)
    return not differing


def _print_verdicts(verdicts: Sequence[Verdict], differing: Sequence[Verdict]) -> None:
    if len(verdicts) <= _MAX_RUNS_LISTED:
        for verdict in verdicts:
            suffix = ": NOT THE SAME" if verdict.differences else ""
            echo(f"{verdict}: {summarise_run(verdict.run)}{suffix}")
    for verdict in differing[:_MAX_DIFFERENCES_SHOWN]:
        echo(f"\n{verdict}:")
        for line in verdict.explain():
            echo(f"  {line}")
    if differing:
        echo()
    compared = list(verdicts[0].comparison.compared)
    not_compared: dict[str, str] = {}
    for verdict in verdicts:
        compared = [name for name in compared if name in verdict.comparison.compared]
        not_compared.update(verdict.comparison.not_compared)
    for name, reason in islice(not_compared.items(), _MAX_FILES_NAMED):
        echo(f"NOT compared: {name}: {reason}")
    if len(not_compared) > _MAX_FILES_NAMED:
        echo(f"NOT compared: {len(not_compared) - _MAX_FILES_NAMED} more; --json names them")
    _print_conclusion(verdicts, compared)


def _print_conclusion(verdicts: Sequence[Verdict], compared: list[str]) -> None:
    differing = sum(bool(verdict.differences) for verdict in verdicts)
    runs = pluralize(len(verdicts), "run")
    prefix = f"compared: {shorten_list(compared, _MAX_FILES_NAMED)}; " if compared else ""
    if differing:
        echo(f"{prefix}{differing} of {runs} differed from the run without faults")
    elif compared:
        echo(f"{prefix}{runs} with faults: the same answer as without")
        wrong = sum(verdict.run.wrong for verdict in verdicts)
        if wrong:
            outputs = pluralize(wrong, "wrong output was", "wrong outputs were")
            echo(f"pyboinc: {outputs} accepted; none changed what was compared", err=True)
        elif not any(verdict.run.retries or verdict.run.kill_steps for verdict in verdicts):
            advice = "add --failure-rate 0.3 --master-crashes 2 --seeds 5"
            echo(f"pyboinc: nothing failed in this simulation; {advice}", err=True)
    else:
        echo(
            f"{runs} with faults ended as without; there was nothing to compare, because the "
            "program printed nothing and wrote no comparable file"
        )


def _print_duration(check: Check, verdicts: Sequence[Verdict]) -> None:
    """Compare the simulated time with that of this computer, if the program gives job sizes."""
    job_gflops = [flop / 1e9 for flop in check.job_sizes()]
    if not job_gflops:
        return
    days = median(verdict.run.time for verdict in verdicts) / DAY
    alone = describe_time_alone((sum(job_gflops), max(job_gflops)))
    echo(f"{days_text(days)} on {pluralize(check.host_count, 'volunteer')}; {alone}")
