"""Finds the file names in shell commands, roughly: any word may be one."""

from __future__ import annotations

import re
from collections.abc import Iterator

from pyboinc.app.path_patterns import UNKNOWN

#: The text between quotes, or a run of ordinary characters.
_WORD_PATTERN = re.compile(r"""(?<=")[^"]+(?=")|(?<=')[^']+(?=')|[^\s"'=<>;|&()]+""")
_OUTPUT_FILE_PATTERN = re.compile(r"""(?:>|(?:^|\s)(?:-o|--?out\w*)[\s=])\s*([^\s"'<>;|&()]+)""")
_COMMENT_PATTERN = re.compile(r"(^|\s)#.*")
_SUBSTITUTION_PATTERN = re.compile(
    r"\$\((?:cd|dirname|pwd|readlink|realpath)\b[^()]*\)"  # $(dirname "$0")
    r"|`dirname [^`]*`"
    r"|\$\{[^}]*\}|\$[\w@*#]\w*"  # ${OUT}, $1
)


def words_in(command: str) -> list[str]:
    """Return the words of *command*."""
    return _WORD_PATTERN.findall(command)


def output_files_in(command: str) -> list[str]:
    """Return the words of *command* that follow ``>``, ``-o`` or ``--output``."""
    return _OUTPUT_FILE_PATTERN.findall(command)


def commands_in(script: str) -> Iterator[str]:
    """Yield the lines of *script*, without comments and with UNKNOWN for substituted values."""
    for line in script.splitlines():
        command = _COMMENT_PATTERN.sub("", line)
        for _ in range(2):  # twice, because $(cd "$(dirname "$0")" && pwd) is nested
            command = _SUBSTITUTION_PATTERN.sub(UNKNOWN, command)
        yield command
