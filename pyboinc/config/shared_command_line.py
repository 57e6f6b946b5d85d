"""Shares one command line between PyBOINC and the user's program, which may have its own flags.

On startup :func:`strip_flags_from_argv` hides our flags from the program's parser.  Later the
settings are read from the :func:`original_arguments`.  If the program defines one of our flags as
well, it always gets that flag, and we read it too unless

* it has no value, or one that we can't parse;
* the setting is already set, by an argument of ``pyboinc_master`` or a flag of ``pyboinc run``; or
* the setting ``yields_to_program``, as ``--verbose`` does.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from pyboinc.config.command_line import (
    before_double_dash,
    repair_dashes,
    settings_from_flags,
    split_argv,
)
from pyboinc.config.program_flags import ProgramFlags, scan_program_flags
from pyboinc.config.table import BY_FLAG, GivenValue
from pyboinc.errors import ConfigurationError
from pyboinc.typed.characters import plain_characters, unquoted
from pyboinc.typed.spelling import find_misspelt

_FLAG_PATTERN = re.compile(r"--?[^\W\d_]")  # -5 is a number

#: Set by ``pyboinc run``: the flags before the program's name, which the program does not see.
flags_of_run: list[str] = []

_argv_before_stripping: list[str] = []
_argv_after_stripping: list[str] = []


def strip_flags_from_argv() -> None:
    """Remove from ``sys.argv`` those of PyBOINC's flags that the program does not define."""
    argv = sys.argv[1:]
    if not any(word.partition("=")[0] in BY_FLAG for word in argv):
        return  # no need to scan the program
    program = scan_program_flags(include_unimported=True)
    if program.name:
        with suppress(ConfigurationError):  # reported later, when the settings are loaded
            sys.argv[1:] = split_argv(argv, not_ours=program.flags).others
            _argv_before_stripping[:], _argv_after_stripping[:] = argv, sys.argv[1:]


def original_arguments() -> list[str]:
    """Return the arguments including PyBOINC's flags, unless the program has replaced them."""
    is_untouched = sys.argv[1:] == _argv_after_stripping
    return list(_argv_before_stripping) if is_untouched else sys.argv[1:]


def settings_from_command_line(
    argv: Sequence[str], already_set: Iterable[str]
) -> tuple[dict[str, GivenValue], list[str]]:
    """Return the settings in :data:`flags_of_run` and *argv*, and warnings about *argv*."""
    program = scan_program_flags() if argv else ProgramFlags("")
    flags = split_argv(flags_of_run).flags
    settled = {*already_set, *(flag.setting.name for flag in flags)}
    notes = list(_notes_on_typos(argv, program))
    for flag in split_argv(argv, not_ours_without_value=program.flags).flags:
        setting, text = flag
        if setting.flag not in program.flags:
            flags.append(flag)
        elif setting.name not in settled and not setting.yields_to_program:
            intro = f"{setting.flag} is a flag of PyBOINC and of {program.name}"
            try:
                setting.read(unquoted(text))
            except ValueError as error:
                notes.append(f"{intro}: PyBOINC ignores {text!r}, which {error}")
            else:
                flags.append(flag)
                notes.append(
                    f"{intro}: PyBOINC has read {text!r}; to give each its own value, type "
                    f"pyboinc run {setting.flag} ... {program.name} {setting.flag} ..."
                )
    return settings_from_flags(flags), notes


def _notes_on_typos(argv: Sequence[str], program: ProgramFlags) -> Iterator[str]:
    """Yield a warning for each flag that looks like a typo of a PyBOINC flag."""
    for word in before_double_dash(argv):
        written = word.partition("=")[0]
        name, repaired = plain_characters(written), repair_dashes(written)
        if repaired != written and repaired in BY_FLAG:
            yield f"{written} has typographic dashes, and was read as {repaired}"
            continue
        is_unknown = _FLAG_PATTERN.match(name) and not (name in BY_FLAG or program.may_accept(name))
        if is_unknown and (meant := find_misspelt(name, BY_FLAG)):
            yield f"PyBOINC leaves {written} to the program; did you mean {meant}?"
