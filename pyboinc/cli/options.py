"""Arguments, options and output helpers shared by the subcommands."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import click

from pyboinc.config.readers import MAX_COUNT, whole_number
from pyboinc.config.table import BY_NAME, Setting
from pyboinc.errors import ConfigurationError
from pyboinc.printed import printable
from pyboinc.typed.characters import plain_characters
from pyboinc.typed.quantities import COUNT, Units
from pyboinc.typed.spelling import nearest

_JOB_NAME_PATTERN = re.compile(r"([A-Za-z0-9-]+_)?[0-9]+(\.out|\.error)?")

_Command = TypeVar("_Command", bound=Callable[..., Any])


INTERRUPTED_EXIT_CODE = 130
"""The exit code after the user presses Ctrl-C or declines a confirmation."""


class JobsAndDirectory(NamedTuple):
    """The job names given on the command line, unparsed, and their job directory."""

    jobs: list[str]
    directory: Path


class _JobDirectoryType(click.Path):
    """The click type of a job directory.  The path of a file inside it is accepted too."""

    def __init__(self) -> None:
        super().__init__(exists=True, file_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = Path(value)
        if not path.exists():
            near = nearest(path.name, (entry.name for entry in path.parent.glob("*")))
            if near:
                self.fail(f"there is no {path}; did you mean {path.parent / near}?", param, ctx)
        return super().convert(path.parent if path.is_file() else path, param, ctx)


class WholeNumber(click.IntRange):
    """An integer from *low* to *high*, written as in settings: 1e6 and 10 MB are accepted."""

    def __init__(self, low: int, high: int = MAX_COUNT, units: Units = COUNT) -> None:
        super().__init__(low)  # for the help text
        self._read = whole_number(low, high, units)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._read(value)
        except ValueError as error:
            flag = param.opts[0] if param else self.name
            raise ConfigurationError(f"{flag}: {value!r} {error}") from None


def parsed_by(parse: Callable[[str], object]) -> Callable[..., object]:
    """Return a click callback that converts a value with *parse*, which may raise ValueError."""

    def callback(_: click.Context, parameter: click.Parameter, text: str | None) -> object:
        try:
            return None if text is None else parse(text)
        except ValueError as error:
            name = parameter.metavar if isinstance(parameter, click.Argument) else parameter.opts[0]
            raise ConfigurationError(f"{name}: {text!r} {error}") from None

    return callback


def directory_argument(command: _Command) -> _Command:
    """Give *command* the argument DIR: a job directory, by default the current one."""
    return click.argument("directory", metavar="[DIR]", type=_JobDirectoryType(), default=".")(
        command
    )


def jobs_and_directory_argument(command: _Command) -> _Command:
    """Give *command* the arguments ``[JOB]... [DIR]``.

    The last word is DIR unless it looks like a job name.  The command receives a
    :class:`JobsAndDirectory` in its parameter *directory*, a name that was released.
    """

    def split(
        context: click.Context, argument: click.Parameter, words: tuple[str, ...]
    ) -> JobsAndDirectory:
        jobs, directory = list(words), "."
        if jobs and not _is_job_name(Path(jobs[-1])):
            directory = jobs.pop()
        return JobsAndDirectory(jobs, _JobDirectoryType().convert(directory, argument, context))

    metavar = "[JOB]... [DIR]"
    return click.argument("directory", metavar=metavar, nargs=-1, callback=split)(command)


def _is_job_name(word: Path) -> bool:
    """Return whether *word* looks like 17, 1_17 or old/1_17.out, and is not a job directory."""
    return bool(_JOB_NAME_PATTERN.fullmatch(word.name)) and not (word / ".pyboinc").is_dir()


def repair_dashes(command: click.Command, words: Sequence[str]) -> list[str]:
    """Return *words* with each of *command*'s flags normalised to start with ``--``.

    A flag copied from a web page may start with a typographic dash, and users may type a single
    hyphen.  If *command* runs a program, that program's arguments are left unchanged.
    """
    takes_value = {"--help": False}
    for option in command.params:
        if isinstance(option, click.Option):
            for flag in option.opts:
                takes_value[flag] = not option.is_flag and not option.count
    # A command that runs a program takes its own flags only before the first argument.
    runs_program = not command.context_settings.get(
        "allow_interspersed_args", command.allow_interspersed_args
    )
    repaired: list[str] = []
    remaining = iter(words)
    for word in remaining:
        typed_name, equals, value = word.partition("=")
        name = plain_characters(typed_name)
        has_dash = name.startswith("-")
        if word == "--" or (runs_program and not has_dash):
            return [*repaired, word, *remaining]
        flag = f"--{name.lstrip('-')}"
        if not has_dash or flag not in takes_value:
            repaired.append(word)
            continue
        repaired.append(f"{flag}{equals}{value}")
        if takes_value[flag] and not equals:
            repaired += islice(remaining, 1)  # the next word is the value, whatever it looks like
    return repaired


def json_flag(command: _Command) -> _Command:
    """Give *command* the flag ``--json``."""
    add_flag = click.option("--json", "as_json", is_flag=True, help="Print JSON, for programs.")
    return add_flag(command)


def settings_options(*names: str) -> list[click.Option]:
    """Return a click option for each setting in *names*, or for all settings if none is named."""
    return [_option(BY_NAME[name]) for name in names or BY_NAME]


def _option(setting: Setting) -> click.Option:
    names = [setting.flag, setting.name]
    text = f"{setting.help[0].upper()}{setting.help[1:]}."
    if setting.is_flag:
        return click.Option(names, is_flag=True, help=text)
    return click.Option(names, metavar=setting.metavar, multiple=setting.multiple, help=text)


def confirm(question: str, *, message_after_no: str, advice_for_scripts: str) -> None:
    """Ask *question*, and exit unless the answer is yes.

    If stdin is not a terminal, raise an error that includes *advice_for_scripts* instead.
    """
    if not _can_ask():
        raise ConfigurationError(f"cannot ask without a terminal; {advice_for_scripts}")
    try:
        is_confirmed = click.confirm(question)
    except click.Abort:
        is_confirmed = False
    if not is_confirmed:
        echo(message_after_no)
        raise click.exceptions.Exit(INTERRUPTED_EXIT_CODE)


def _can_ask() -> bool:
    return sys.stdin.isatty()


def echo(text: str = "", err: bool = False) -> None:
    """Print *text* to stdout or stderr, escaping characters that could harm a terminal."""
    click.echo(printable(text), err=err)


def echo_json(value: object, indent: int | None = 1) -> None:
    """Print *value* as JSON on stdout.

    JSON escapes control characters, so text from a volunteer can't harm the terminal.
    """
    click.echo(json.dumps(value, indent=indent))
