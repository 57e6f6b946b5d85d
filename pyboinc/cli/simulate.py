"""``pyboinc simulate``: simulates a batch and its volunteers in virtual time.

Given the user's program, it tests that program (:mod:`pyboinc.cli.simulate_program`); otherwise it
plans a batch (:mod:`pyboinc.cli.simulate_batch`).  Both modules need the simulator, so they are
imported only after checking that it is installed.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from shlex import quote
from typing import Any

import click
from click.core import ParameterSource

import pyboinc
from pyboinc.cli.options import ANY_PATH, ParsedBy, json_flag, settings_options
from pyboinc.config.readers import MAX_COUNT, whole_number
from pyboinc.config.table import BY_FLAG
from pyboinc.errors import ConfigurationError

_COUNT = ParsedBy(whole_number(1, MAX_COUNT))
_SEED = ParsedBy(whole_number(0, 2**63 - 1))


def _option(usage: str, text: str, kind: Any = None) -> click.Option:
    """Return a click option, given its *usage* (such as "--seed N"), help *text* and type *kind*.

    If *usage* ends with "...", the option may be repeated.
    """
    flag, metavar = usage.removesuffix("...").split()
    return click.Option([flag], metavar=metavar, help=text, type=kind, multiple="..." in usage)


_COMMON_FLAGS = (
    _option(
        "--hosts HOSTS...",
        "A number of hosts, PRESET:NUMBER (as in einstein-2016:500), or a TOML file. The presets "
        "are seti-2016-all, einstein-2016, lhc-2016, seti-boss, lhc-2024, rakesearch, combos-2016 "
        "and reference. Default: 20 for a program, 200 for a batch.",
    ),
    _option("--seed N", "The random seed; the same seed gives the same run.", _SEED),
    _option(
        "--seeds N",
        "How many runs, each with another seed. Default: 1 for a program, 10 for a batch.",
        _COUNT,
    ),
    *settings_options("quorum", "max_errors", "delay_bound", "fpops", "cores"),
    _option("--processes N", "How many runs at once. Default: one for each core.", _COUNT),
    _option("--report FILE", "Write an HTML page: the findings, or a batch's charts.", ANY_PATH),
)

PROGRAM_FLAGS = (
    _option("--select CHECKS...", "Run only these checks, as in order,checkpoint."),
    _option("--ignore CHECKS...", "Leave these checks out."),
    click.Option(["--strict/--no-strict"], default=None, help="Exit with code 1 on warnings, too."),
    _option("--scenario EVENTS...", 'Run only this, as in "job 3 fails"; stops at a breakpoint().'),
    _option("--keep DIR", "Keep the files of every run in DIR.", ANY_PATH),
    _option("--junit-xml FILE", "Write a test case for each check, for CI.", ANY_PATH),
    _option("--time-budget SECONDS", "Cut the checks short after this; they are then incomplete."),
    _option(
        "--timeout SECONDS",
        "Give up on a job or a silent program after this. Default: an hour without progress.",
    ),
    *settings_options("failure_rate", "fault", "memory", "disk", "max_output", "include"),
    *settings_options("outputs", "workers", "isolation"),
    _option("--master-crashes K", "Kill the program K times, at random steps.", _COUNT),
    click.Option(
        ["--every-crash-point"],
        is_flag=True,
        help="Do one run for each step, and kill the program there.",
    ),
    _option("--crash-at N...", "Kill it before step N; repeat to kill its restarts too.", _COUNT),
    _option("--trace FILE", "Write every event to FILE.", ANY_PATH),
)

BATCH_FLAGS = (
    _option(
        "--like DIR",
        "Take the jobs and their times from the run in DIR. If that ran on real hosts, take those "
        "too, and compare the plan with the measured time.",
        ANY_PATH,
    ),
    _option("--jobs N", "How many jobs. Default: 1000."),
    _option("--job-minutes N", "How long a job takes on this computer."),
    _option("--job-gflop N", "Or how many billion floating-point operations. Default: 3600."),
    _option(
        "--start WHEN",
        'When the batch starts, for hosts with office hours, as in "Fri 17:30" or "now". Default: '
        "Monday 9:00.",
    ),
    _option("--days N", "When to stop, if jobs are left. Default: 365."),
    _option(
        "--redundancy N", "How many instances of each job are sent at first. Default: the quorum."
    ),
    *settings_options("max_backups"),
    _option(
        "--policy NAME=VALUE...",
        "Change how the server or the clients work, as in scheduler=lab. The schedulers are served "
        "(the default for your own computers), lab, project (after pyboinc setup; the default for "
        "volunteers) and stock (plain BOINC).",
    ),
    _option("--sweep NAME=V1,V2...", "Compare values, as in quorum=1,2 or scheduler=served,stock."),
    _option("--fail-if CONDITION...", 'Exit with code 1 if this holds, as in "p95_days>7".'),
)


class _SimulateCommand(click.Command):
    """A click command that groups the options in its help, and explains an unknown option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if error.option_name in BY_FLAG:  # the flags of PyBOINC's settings
                ctx.fail(
                    f"{error.option_name} has no meaning in a simulation, only in a real run. To "
                    "describe the volunteers, use --hosts."
                )
            ctx.fail(f"{error.format_message()} The program's own flags go after --.")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        specific = (*PROGRAM_FLAGS, *BATCH_FLAGS)
        options = [option for option in self.get_params(ctx) if isinstance(option, click.Option)]
        sections = {
            "For both": [option for option in options if option not in specific],
            "To test a program": PROGRAM_FLAGS,
            "To plan a batch": BATCH_FLAGS,
        }
        for title, options_of_section in sections.items():
            records = [option.get_help_record(ctx) for option in options_of_section]
            with formatter.section(title):
                formatter.write_dl([record for record in records if record is not None])


@click.command(
    cls=_SimulateCommand,
    short_help="Test a program on simulated volunteers, or plan a batch.",
    params=[*_COMMON_FLAGS, *PROGRAM_FLAGS, *BATCH_FLAGS],
)
@click.argument("program", type=ANY_PATH, required=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
@json_flag
def command(program: Path | None, arguments: tuple[str, ...], **flags: Any) -> None:
    """Test a master PROGRAM on simulated volunteers, or plan a batch of jobs.

    Time is simulated, too: weeks pass in seconds.

    With a program: does it survive volunteers?  It is run in a copy of its directory, once without
    faults, then in the experiments of these checks: baseline, limits, order, master-restart,
    checkpoint, determinism, failed-job, validation, portability, shared-host, timing, and faults
    (those that you ask for).  Each finding comes with its evidence and a command that repeats it.
    The exit code is 1 if there is an error.  ARGUMENTS after `--` are passed on to the program.  A
    step is one change that it makes to its job directory or to the project.

    Without a program: how long will a batch take, and what do a quorum and a deadline cost?
    """
    _check_installed()
    program_flags_given = _flags_given(PROGRAM_FLAGS)
    batch_flags_given = _flags_given(BATCH_FLAGS)
    if program is None and program_flags_given and not batch_flags_given:
        program = Path("app_master.py")
    elif program is not None and os.path.isfile(program / "app_master.py"):
        program /= "app_master.py"
    if program is None:
        _refuse_flags(
            program_flags_given, "without a program; name it: pyboinc simulate app_master.py"
        )
        from pyboinc.cli.simulate_batch import plan_batch

        passed = plan_batch(flags)
    else:
        _refuse_flags(
            batch_flags_given,
            f"with a program, which makes its own jobs; remove the flag, or {program}",
        )
        from pyboinc.cli.simulate_program import check_program

        passed = check_program(program, arguments, flags)
    sys.exit(0 if passed else 1)


def _flags_given(options: Sequence[click.Option]) -> list[str]:
    """Return the names of those *options* that are on the command line."""
    source_of = click.get_current_context().get_parameter_source
    names = (option.name or "" for option in options)
    return [name for name in names if source_of(name) is ParameterSource.COMMANDLINE]


def _refuse_flags(names: list[str], reason: str) -> None:
    """Raise an error about the first of the flags *names*, if there are any.

    *reason* completes the sentence "--flag has no meaning ...".
    """
    if names:
        raise ConfigurationError(f"--{names[0].replace('_', '-')} has no meaning {reason}")


def _check_installed() -> None:
    for name in ("numpy", "simpy"):
        if find_spec(name) is None:
            raise ConfigurationError(
                f"the simulator needs {name}; install it: python -m pip install {name}"
            )
    if find_spec("pyboinc_simulator") is None:
        checkout = quote(str(Path(pyboinc.__file__).parents[1]))
        raise ConfigurationError(
            "the simulator is not installed, as can happen after a checkout is updated; install "
            f"it again: python -m pip install -e {checkout}"
        )
