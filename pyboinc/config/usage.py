"""Builds the ``--help`` text that lists PyBOINC's flags for a user's program (a master)."""

from __future__ import annotations

import os
from collections.abc import Sequence

from pyboinc.config.command_line import before_double_dash
from pyboinc.config.program_flags import scan_program_flags
from pyboinc.config.table import SETTINGS
from pyboinc.typed.characters import plain_characters

_WIDTH = 100
_TEXT_COLUMN = 26
_HELP_WORDS = ("-h", "-help", "-?", "/?", "help")


def asks_for_help(argv: Sequence[str]) -> bool:
    """Return whether the command line asks for the help text, as ``--help`` does.

    A program with its own help text will already have shown it and exited.  ``-h`` counts only if
    it is the sole argument and the program does not define it.
    """
    words = [plain_characters(word) for word in before_double_dash(argv)]
    # Two or more dashes will do, because pasting often changes them.
    if any(word.lstrip("-") == "help" and word.startswith("--") for word in words):
        return True
    if len(words) != 1 or words[0] not in _HELP_WORDS:
        return False
    return words[0] not in scan_program_flags().flags


def usage(program: str) -> str:
    """Return the help text of the master *program*."""
    from textwrap import wrap  # rarely needed

    name = os.path.basename(program) or "app_master.py"
    lines = [
        f"Usage: python {name} [FLAGS] [ARGUMENTS]",
        "",
        f"{name} runs its jobs with PyBOINC, which reads these flags.  All other arguments are",
        "the program's own.",
        "",
    ]
    for setting in SETTINGS:
        flag = f"  {setting.flag} {setting.metavar}".rstrip()
        text = f"{setting.help[0].upper()}{setting.help[1:]}."
        if not setting.is_flag:
            text += f" Default: {setting.default_in_words}."
        first_line, *more_lines = wrap(text, _WIDTH - _TEXT_COLUMN)
        lines.append(f"{flag:{_TEXT_COLUMN - 1}} {first_line}")
        lines += [" " * _TEXT_COLUMN + line for line in more_lines]
    lines += [
        "",
        "pyboinc config shows the current settings, and pyboinc --help lists all commands.",
    ]
    return "\n".join(lines)
