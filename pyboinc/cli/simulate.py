"""``pyboinc simulate``: simulates a batch and its volunteers in virtual time.

Given the user's program, it tests that program (:mod:`pyboinc.cli.simulate_program`); otherwise it
plans a batch (:mod:`pyboinc.cli.simulate_batch`).  Both modules need the simulator, so they are
imported only after checking that it is installed.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec
from pathlib import Path
from shlex import quote
from typing import Any

import click

import pyboinc
from pyboinc.cli.options import WholeNumber, json_flag, settings_options
from pyboinc.config.table import BY_FLAG
from pyboinc.errors import ConfigurationError

DEFAULT_PROGRAM = Path("app_master.py")
"""The program to test if one of :data:`PROGRAM_FLAGS` is given without a program."""

_COMMON_FLAGS = (
    click.Option(
        ["--hosts"],
        metavar="HOSTS",
        multiple=True,
        help="A number of hosts, or a file. Default: 20 for a program, 200 for a batch.",
    ),
    click.Option(
        ["--seed"],
        metavar="N",
        type=WholeNumber(0, 2**63 - 1),
        help="The random seed; the same seed gives the same run.",
    ),
    click.Option(
        ["--seeds"],
        metavar="N",
        type=WholeNumber(1),
        help="How many runs, each with another seed. Default: 1 for a program, 10 for a batch.",
    ),
    *settings_options("quorum", "max_errors", "delay_bound", "fpops"),
    click.Option(
        ["--processes"],
        metavar="N",
        type=WholeNumber(1),
        help="How many runs at once. Default: one for each core.",
    ),
)

PROGRAM_FLAGS = (
    *settings_options("failure_rate", "fault", "memory", "disk", "max_output", "include"),
    *settings_options("workers", "isolation"),
    click.Option(
        ["--master-crashes"],
        metavar="K",
        type=WholeNumber(1),
        help="Kill the program K times, at random steps.",
    ),
    click.Option(
        ["--every-crash-point"],
        is_flag=True,
        help="Do one run for each step, and kill the program there.",
    ),
    click.Option(
        ["--crash-at"],
        metavar="N",
        multiple=True,
        type=WholeNumber(1),
        help="Kill it before step N; repeat the flag to kill its restarts too.",
    ),
    click.Option(
        ["--trace"],
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="Write every event to FILE.",
    ),
)
"""The flags that are only for testing a program."""

BATCH_FLAGS = (
    click.Option(["--jobs"], metavar="N", help="How many jobs. Default: 1000."),
    click.Option(["--job-minutes"], metavar="N", help="How long a job takes on this computer."),
    click.Option(
        ["--job-gflop"],
        metavar="N",
        help="Or how many billion floating-point operations. Default: 3600.",
    ),
    click.Option(["--days"], metavar="N", help="When to stop, if jobs are left. Default: 365."),
    click.Option(
        ["--redundancy"],
        metavar="N",
        help="How many volunteers get each job at first. Default: the quorum.",
    ),
    click.Option(
        ["--policy"],
        metavar="NAME=VALUE",
        multiple=True,
        help="Change how the server or the volunteers' BOINC clients work.",
    ),
    click.Option(
        ["--sweep"],
        metavar="NAME=V1,V2",
        multiple=True,
        help="Compare some values, as in quorum=1,2,3.",
    ),
    click.Option(
        ["--report"],
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="Write a page with charts.",
    ),
    click.Option(
        ["--fail-if"],
        metavar="CONDITION",
        multiple=True,
        help='Exit with code 1 if this holds, as in "p95_days>7".',
    ),
)
"""The flags that are only for planning a batch."""


class _SimulateCommand(click.Command):
    """A click command whose help groups the options by purpose, and that explains unknown ones."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if error.option_name in BY_FLAG:
                ctx.fail(
                    f"{error.option_name} has no meaning in a simulation, only in a real run. "
                    "To describe the volunteers, use --hosts."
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
@click.argument("program", type=click.Path(path_type=Path), required=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
@json_flag
def command(program: Path | None, arguments: tuple[str, ...], **flags: Any) -> None:
    """Test a master PROGRAM on simulated volunteers, or plan a batch of jobs.

    Time is simulated, too: weeks pass in seconds.

    With a program: does it survive volunteers whose computers fail?  It is run in a copy of its
    directory, once without faults, then with those that you ask for.  It must print and write the
    same; if not, you see the difference and how to repeat it, and the exit code is 1.  ARGUMENTS
    after `--` are passed on to the program.  A step is one change that it makes to its job
    directory or to the project.

    Without a program: how long will a batch take, and what do a quorum and a deadline cost?
    """
    _check_installed()
    program_flags_given = [flag.name for flag in PROGRAM_FLAGS if flags[flag.name]]
    batch_flags_given = [flag.name for flag in BATCH_FLAGS if flags[flag.name]]
    if program is None and program_flags_given and not batch_flags_given:
        program = DEFAULT_PROGRAM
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


def _refuse_flags(names: list[str], reason: str) -> None:
    """Raise if *names* is not empty; *reason* says why those flags don't apply."""
    if names:
        raise ConfigurationError(f"--{names[0].replace('_', '-')} has no meaning {reason}")


def _check_installed() -> None:
    """Raise unless the simulator and its dependencies are installed."""
    for name in ("numpy", "simpy"):
        if find_spec(name) is None:
            raise ConfigurationError(
                f"the simulator needs {name}; install it: python -m pip install {name}"
            )
    if find_spec("pyboinc_simulator") is None:
        checkout = quote(str(Path(pyboinc.__file__).parents[1]))
        raise ConfigurationError(
            "the simulator is not installed, as can happen after a checkout is updated; "
            f"install it again: python -m pip install -e {checkout}"
        )
