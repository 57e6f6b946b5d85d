"""Finds the words in a command that may be started as programs.

This is not a parser of a shell's language.  It only proposes words for ``missed_programs.py`` to
observe, so a wrong one does no harm.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Iterator

from pyboinc.slave.calls.observers.commands import SHELLS, ParsedCommand
from pyboinc.slave.stamps import path_exists

_KEYWORDS = ("!", "{", "do", "elif", "else", "eval", "exec", "if", "then", "time", "until", "while")
_BUILTINS = {
    *("break", "case", "cd", "continue", "done", "echo", "esac", "exit", "export", "fi", "for"),
    *("local", "read", "return", "set", "shift", "source", "trap", "ulimit", "unset", "wait"),
    *("date", "dir", "mkdir", "rmdir"),  # of Windows
}
_LAUNCHERS = (*SHELLS, "env", "mpiexec", "mpirun", "nice", "nohup", "taskset", "timeout", "xargs")

_COMMENT_PATTERN = re.compile(r"^\s*#.*", re.MULTILINE)
_SEPARATOR_PATTERN = re.compile(r"[|&;()`\n]")
_REDIRECTION_PATTERN = re.compile(r"[<>]+&? *[^\s|&;()`]+")
_NESTED_SHELL_PATTERN = re.compile(
    r"(?<![\w./])(?:/[\w/]*/)?(?:ba|da|z)?sh\b[^|&;\n]{0,40}? -\w*c "
)
_PREFIX_PATTERN = re.compile(r"-.*|[\d.,-]+[smhd]?|\w+=.*")  # an option, a number or an assignment
_MAX_SCRIPT_BYTES = 20_000


def shell_text_of(command: ParsedCommand) -> str:
    """Return the text that a shell would interpret: the line of *command*, and the scripts in it.

    The line is included only if it is for a shell, or for a launcher such as ``timeout``.
    """
    is_interpreted = not command.executable or command.program in _LAUNCHERS
    scripts = map(_read_script, filter(path_exists, command.possible_inputs))
    return _COMMENT_PATTERN.sub("", "\n".join([command.line if is_interpreted else "", *scripts]))


def _read_script(path: str) -> str:
    """Return the beginning of a shell script; "" for any other file."""
    if os.path.isfile(path) and (path.endswith(".sh") or os.access(path, os.X_OK)):
        with suppress(OSError), open(path, "rb") as file:
            content = file.read(_MAX_SCRIPT_BYTES)
            if path.endswith(".sh") or re.match(rb"#!.*sh\b", content):
                return content.decode(errors="replace")
    return ""


def command_words(text: str) -> Iterator[str]:
    """Yield the words with which the commands in a shell's *text* begin.

    >>> list(command_words("N=2 timeout 5 solver a.in | bash -lc 'plot $(bc)'"))
    ['timeout', 'solver', 'plot', 'bc']
    """
    text = _REDIRECTION_PATTERN.sub("", text)
    for command in _SEPARATOR_PATTERN.split(_NESTED_SHELL_PATTERN.sub(";", text)):
        for word in re.findall(r"[^\s'\"<>]+", command):
            if word in _BUILTINS:
                break
            if word not in _KEYWORDS and not _PREFIX_PATTERN.fullmatch(word):
                yield word
                if os.path.basename(word) not in _LAUNCHERS:
                    break


def words_with_fallback(text: str) -> Iterator[str]:
    """Yield the programs whose failure *text* tolerates: ``a`` in ``a || b``, unless b exits."""
    for line in text.splitlines():
        before, _, fallback = line.rpartition("||")
        if not re.search(r"\b(exit|false|return)\b", fallback):
            yield from command_words(before.rpartition(";")[2])
