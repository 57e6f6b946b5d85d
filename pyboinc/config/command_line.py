"""Parses PyBOINC's flags from a command line that it shares with the user's own program."""

from __future__ import annotations

import re
import sys
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from pyboinc.config.program_flags import ProgramFlags, scan_program_flags
from pyboinc.config.readers import format_value
from pyboinc.config.table import BY_FLAG, BY_NAME, GivenValue, Setting
from pyboinc.errors import ConfigurationError
from pyboinc.typed.characters import plain_characters, unquoted
from pyboinc.typed.spelling import find_misspelt

_FLAG_PATTERN = re.compile(r"--?[^\W\d_]")  # -5 is a number

_typed_arguments: list[str] = []
"""The original arguments, saved by :func:`strip_flags_from_argv` before it edits ``sys.argv``."""

_remaining_arguments: list[str] = []
"""The arguments that :func:`strip_flags_from_argv` left to the program."""


class SplitArguments(NamedTuple):
    """The result of :func:`split_argv`."""

    flags: list[tuple[Setting, str]]
    """PyBOINC's flags, each with the text of its value."""
    others: list[str]
    """All other arguments, in their original order."""


def strip_flags_from_argv() -> None:
    """Remove PyBOINC's flags from ``sys.argv``, because the program's own parser would reject them.

    Flags that the program also defines are kept.
    """
    global _typed_arguments, _remaining_arguments
    argv = sys.argv[1:]
    if any(word.partition("=")[0] in BY_FLAG for word in argv):
        program = scan_program_flags(include_unimported=True)
        if program.name:
            with suppress(ConfigurationError):  # reported later, when the settings are loaded
                _remaining_arguments = split_argv(argv, not_ours=program.flags).others
                _typed_arguments = argv
                sys.argv[1:] = _remaining_arguments


def original_arguments() -> list[str]:
    """Return the program's arguments as originally typed, including PyBOINC's flags."""
    arguments = sys.argv[1:]
    return list(_typed_arguments) if arguments == _remaining_arguments else arguments


def split_argv(
    argv: Sequence[str], shared: Container[str] = (), not_ours: Container[str] = ()
) -> SplitArguments:
    """Separate PyBOINC's flags in *argv*, with their values, from all other arguments.

    A flag is written ``--flag=value`` or ``--flag value``, and never abbreviated.  Parsing stops at
    ``--``.  A flag that lacks its value raises ``ConfigurationError``, unless it is in *shared*
    (the flags that the program also defines), in which case it is left to the program.  Flags in
    *not_ours* always belong to the program.
    """
    flags: list[tuple[Setting, str]] = []
    others: list[str] = []
    words = list(reversed(argv))
    while words:
        word = words.pop()
        name, equals, value = word.partition("=")
        setting = BY_FLAG.get(_repair_dashes(name))
        if word == "--":
            return SplitArguments(flags, [*others, word, *reversed(words)])
        if setting is None or setting.flag in not_ours:
            others.append(word)
        elif equals or setting.is_flag:
            flags.append((setting, value if equals else "true"))
        elif words and not words[-1].startswith("--"):
            flags.append((setting, words.pop()))
        elif setting.flag in shared:
            others.append(word)
        else:
            raise ConfigurationError(
                f"{setting.flag} needs a value; write {setting.flag} {setting.metavar}"
                f" ({setting.help})"
            )
    return SplitArguments(flags, others)


def _repair_dashes(name: str) -> str:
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


def settings_from_flags(flags: Iterable[tuple[Setting, str]]) -> dict[str, GivenValue]:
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


def select_flags_for_pyboinc(
    flags: Iterable[tuple[Setting, str]], program: ProgramFlags, settled: Container[str]
) -> tuple[list[tuple[Setting, str]], list[str]]:
    """Return the *flags* that apply to PyBOINC, and warnings about those *program* also defines.

    A flag that both define is left to the program if PyBOINC can't parse its value, or if the
    setting is *settled*: already given as an argument of pyboinc_master or to ``pyboinc run``.
    """
    flags_for_pyboinc, notes = [], []
    for setting, text in flags:
        if setting.flag not in program.flags:
            flags_for_pyboinc.append((setting, text))
        elif setting.name not in settled and not setting.yields_to_program:
            shared_flag = f"{setting.flag} is a flag of PyBOINC and of {program.name}"
            try:
                setting.read(unquoted(text))
            except ValueError as error:
                notes.append(f"{shared_flag}: {text!r} was left to the program, as it {error}")
            else:
                flags_for_pyboinc.append((setting, text))
                notes.append(
                    f"{shared_flag}: PyBOINC has read {text!r}; to give each its own value, type "
                    f"pyboinc run {setting.flag} ... {program.name} {setting.flag} ..."
                )
    return flags_for_pyboinc, notes


def notes_on_flags(argv: Sequence[str], program: ProgramFlags) -> Iterator[str]:
    """Yield a warning for each flag that looks like a typo of a PyBOINC flag."""
    for word in before_double_dash(argv):
        typed = word.partition("=")[0]
        name = plain_characters(typed)
        repaired = _repair_dashes(typed)
        if repaired != typed and repaired in BY_FLAG:
            yield f"{typed} is not a flag, but was taken for {repaired}: its dashes differ"
        elif not _FLAG_PATTERN.match(name) or name in BY_FLAG or program.may_accept(name):
            continue
        elif meant := find_misspelt(name, BY_FLAG):
            yield f"{typed} is not a flag of PyBOINC and was left to the program (not {meant}?)"
