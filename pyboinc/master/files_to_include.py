"""Finds the files that failed slaves could not open, so that the next command can send them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from pyboinc.app.send_policy import RequestedBy, reason_not_to_send
from pyboinc.backends import Failure
from pyboinc.jobdir import JobDirectory

_MISSING_FILE_PATTERN = re.compile(
    r'\(a slave has the files that are sent with it: include = \["([^"\n]+)"\]'
)
"""Matches the advice that a slave prints for a missing file, and captures the file's name."""


def patterns_to_include(failures: Iterable[Failure], directory: JobDirectory) -> list[str]:
    """Return a value for the ``include`` setting that supplies the files that slaves lacked.

    The result contains the previous value too, because it will replace that value.  It is empty if
    no file was missing.
    """
    names = {name for failure in failures for name in _MISSING_FILE_PATTERN.findall(failure.cause)}
    missed = [name for name in sorted(names) if _may_be_sent(directory.path, name)]
    if not missed:
        return []
    included = directory.record.include if directory.record is not None else []
    return _join_into_patterns(directory.path, [*included, *missed])


def _join_into_patterns(root: Path, names: Iterable[str]) -> list[str]:
    """Return *names*, with files of the same directory and suffix merged into a glob pattern.

    If each job reads its own file, the jobs not yet tried will need similar files.
    """
    names_by_pattern: dict[str, list[str]] = {}
    for name in dict.fromkeys(names):
        names_by_pattern.setdefault(_pattern_for(root, name), []).append(name)
    return [
        similar[0] if len(similar) == 1 else pattern
        for pattern, similar in names_by_pattern.items()
    ]


def _pattern_for(root: Path, name: str) -> str:
    """Return a glob pattern for the files with the same directory and suffix as *name*.

    Return *name* itself if it has no suffix, has wildcards in its directory, or may not be sent.
    """
    parent, suffix = os.path.split(name)[0], Path(name).suffix
    if not suffix or set(parent) & set("*?[") or not _may_be_sent(root, name):
        return name
    return os.path.join(parent, f"*{suffix}")


def _may_be_sent(root: Path, name: str) -> bool:
    """Whether *name*, which came from an untrusted host, is a file that may be sent to hosts.

    The user has not named it, so it must pass the strict rules for files that are merely matched.
    """
    path = root / name
    return (
        is_safe_relative_path(name)
        and path.is_file()
        and not reason_not_to_send(name, path, RequestedBy.PATTERN | RequestedBy.SOURCE)
    )


def is_safe_relative_path(name: str) -> bool:
    """Whether *name* is printable, relative and free of ``..``."""
    path = Path(name)
    return name.isprintable() and not path.is_absolute() and ".." not in path.parts
