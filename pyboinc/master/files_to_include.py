"""Finds which files slaves have missed, so that the next command sends them along."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from pyboinc.app.may_travel import RequestedBy, reason_not_to_send
from pyboinc.backends import Failure
from pyboinc.jobdir import JobDirectory

_MISSED_FILE = re.compile(
    r'\(a slave has the files that are sent with it: include = \["([^"\n]+)"\]'
)
"""What a slave says of a file that it has not found."""


def patterns_to_include(failures: Iterable[Failure], directory: JobDirectory) -> list[str]:
    """Return the file names and patterns for ``include`` that give the slaves what they missed.

    The earlier value of ``include`` is part of them, because the new value replaces it.  The list
    is empty if no file was missed.
    """
    names = {name for failure in failures for name in _MISSED_FILE.findall(failure.cause)}
    missed = [name for name in sorted(names) if _may_be_sent(directory.path, name)]
    if not missed:
        return []
    included = directory.record.include if directory.record is not None else []
    return _join_into_patterns(directory.path, [*included, *missed])


def _join_into_patterns(directory: Path, names: Iterable[str]) -> list[str]:
    """Return *names*, but one pattern instead of several files with the same folder and suffix.

    If each job reads a file of its own, jobs that were not tried yet need other files like these.
    """
    names_by_pattern: dict[str, list[str]] = {}
    for name in dict.fromkeys(names):
        names_by_pattern.setdefault(_pattern_for(directory, name), []).append(name)
    return [
        similar[0] if len(similar) == 1 else pattern
        for pattern, similar in names_by_pattern.items()
    ]


def _pattern_for(directory: Path, name: str) -> str:
    """Return a pattern for the files with the folder and suffix of *name*.

    Return *name* itself if it is a pattern already, or has no suffix.
    """
    folder, suffix = os.path.split(name)[0], Path(name).suffix
    if not suffix or set(folder) & set("*?[") or not _may_be_sent(directory, name):
        return name
    return os.path.join(folder, f"*{suffix}")


def _may_be_sent(directory: Path, name: str) -> bool:
    """Whether *name*, which came from a volunteer, is that of a file that may be sent to him."""
    path = directory / name
    return (
        is_safe_relative_path(name)
        and path.is_file()
        and not reason_not_to_send(name, path, RequestedBy.PATTERN | RequestedBy.TEXT)
    )


def is_safe_relative_path(name: str) -> bool:
    """Whether *name* can be shown, and leads to nothing outside the job directory."""
    path = Path(name)
    return name.isprintable() and not path.is_absolute() and ".." not in path.parts
