"""Converts between PyBOINC's flags on a command line and the values of settings.

A flag is written ``--seed=7`` or ``--seed 7``, and never abbreviated.  A *switch* is a flag without
a value, such as ``--quiet``.  All other arguments, and everything after ``--``, are not ours.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from pyboinc.config.readers import format_value
from pyboinc.config.table import BY_FLAG, BY_NAME, GivenValue, Setting
from pyboinc.errors import ConfigurationError
from pyboinc.typed.characters import plain_characters, unquoted


class GivenFlag(NamedTuple):
    """One of PyBOINC's flags on a command line."""

    setting: Setting
    #: the unparsed value; "true" for a switch
    text: str


class SplitArguments(NamedTuple):
    """A command line, split into PyBOINC's flags and all other arguments, each in order."""

    flags: list[GivenFlag]
    others: list[str]


def split_argv(
    argv: Sequence[str], not_ours: Container[str] = (), not_ours_without_value: Container[str] = ()
) -> SplitArguments:
    """Separate PyBOINC's flags in *argv*, with their values, from all other arguments.

    Flags in *not_ours* count as other arguments.  So do those in *not_ours_without_value* if they
    lack a value, which is otherwise an error.
    """
    flags: list[GivenFlag] = []
    others: list[str] = []
    remaining = list(reversed(argv))
    while remaining and remaining[-1] != "--":
        word = remaining.pop()
        name, equals, value = word.partition("=")
        setting = BY_FLAG.get(repair_dashes(name))
        if setting is None or setting.flag in not_ours:
            others.append(word)
        elif equals or setting.is_flag:
            flags.append(GivenFlag(setting, value if equals else "true"))
        elif remaining and not remaining[-1].startswith("--"):
            flags.append(GivenFlag(setting, remaining.pop()))
        elif setting.flag in not_ours_without_value:
            others.append(word)
        else:
            raise ConfigurationError(
                f"{setting.flag} needs a value; write {setting.flag} {setting.metavar}"
                f" ({setting.help})"
            )
    return SplitArguments(flags, [*others, *reversed(remaining)])


def repair_dashes(name: str) -> str:
    """Repair the dashes of a flag that was pasted from a word processor or a web page.

    Any other *name* is returned unchanged; ``-seed`` is not taken to mean ``--seed``.
    """
    plain_name = plain_characters(name)
    if plain_name == name or not plain_name.startswith("-"):
        return name
    return "--" + plain_name.lstrip("-")


def before_double_dash(argv: Sequence[str]) -> Sequence[str]:
    """Return the arguments that may be flags: those before ``--``."""
    return argv[: argv.index("--")] if "--" in argv else argv


def as_argv(values: Mapping[str, object]) -> list[str]:
    """Convert setting *values* back to flags; the inverse of :func:`split_argv`.

    A command that parses the flags itself uses this to pass them on to a master.  None, False and
    empty sequences are omitted.  Each item of a sequence gets its own flag.
    """
    words = []
    for name, value in values.items():
        setting = BY_NAME[name]
        if setting.is_flag:
            if value:
                words.append(setting.flag)
        elif isinstance(value, list | tuple):
            words += [f"{setting.flag}={format_value(item)}" for item in value]
        elif value is not None:
            words.append(f"{setting.flag}={format_value(value)}")
    return words


def settings_from_flags(flags: Iterable[GivenFlag]) -> dict[str, GivenValue]:
    """Return the settings given by *flags*.  A repeated flag overrides, unless it is `multiple`."""
    texts: dict[str, str] = {}
    for setting, text in flags:
        text = unquoted(text)
        if setting.multiple and setting.name in texts:
            text = f"{texts[setting.name]},{text}"
        texts[setting.name] = text
    return {
        name: GivenValue(text, BY_NAME[name].flag, BY_NAME[name].flag)
        for name, text in texts.items()
    }
