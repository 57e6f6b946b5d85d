"""Warns about files that a job writes on a host, and that the setting ``outputs`` does not declare.

Such files are not sent back.  The warning goes to the job's stderr, where a master looks for it.  A
pool finds it in its *trial*, the local test of its function before the first job is sent.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Container, Iterator, Mapping, Sequence

FILES_LEFT_ADVICE = (
    "which stays on the computer that runs it: return what you need, or name the file in the "
    "setting outputs"
)
"""The end of the warning, which follows the names of the files."""

_LOG_FILE_PATTERN = r"(?i)(?<![^\W_])logs?(/|[\W\d_]*(\.[a-z]+)?$)"

_MAX_FILES_SHOWN = 3
_MAX_FILES_COUNTED = 200_000


def is_log_file(name: str) -> bool:
    """Return True for run.log, train_log2.txt or logs/1.txt, but not for log_likelihood.csv."""
    import re

    return re.search(_LOG_FILE_PATTERN, name) is not None


def walk_files(
    directory: str, shows_hidden: Callable[[str], bool] = lambda name: False, prefix: str = ""
) -> Iterator[tuple[str, str]]:
    """Yield the relative name and the path of each entry under *directory* that is no directory.

    Python's cache is left out, and links are not followed.  Hidden entries are left out, except for
    those in subdirectories for whose names *shows_hidden* returns True.
    """
    try:
        entries = sorted(os.scandir(directory), key=lambda entry: (entry.is_dir(), entry.name))
    except FileNotFoundError:  # the job has removed it
        return
    for entry in entries:
        is_hidden = entry.name.startswith(".") and not (
            prefix and shows_hidden(prefix + entry.name)
        )
        if is_hidden or entry.name == "__pycache__":
            continue
        if entry.is_dir(follow_symlinks=False):
            yield from walk_files(entry.path, shows_hidden, f"{prefix}{entry.name}/")
        else:
            yield prefix + entry.name, entry.path


def files_in(directory: str, excluded: Container[str] = ()) -> list[str]:
    """Return the relative names of the files under *directory*, except hidden and log files.

    *excluded* has the paths of further files to leave out.
    """
    names = []
    try:
        for name, path in walk_files(directory):
            if path not in excluded and not is_log_file(name):
                names.append(name)
            if len(names) == _MAX_FILES_COUNTED:
                break
    except (OSError, RecursionError):
        pass  # the list only serves a warning, which must not fail the job
    return names


def stamps_of_files(directory: str, excluded: Container[str] = ()) -> dict[str, tuple[int, int]]:
    """Return the size and modification time of each file that :func:`files_in` lists."""
    stamps = {}
    for name in files_in(directory, excluded):
        try:
            status = os.lstat(os.path.join(directory, name))
        except OSError:  # a subprocess or a thread has just removed it
            continue
        # SQLite creates these two files even for a connection that only reads.
        if name.endswith("-shm") or (name.endswith("-wal") and not status.st_size):
            continue
        stamps[name] = status.st_size, status.st_mtime_ns
    return stamps


def report_written_files(directory: str, stamps_before: Mapping[str, tuple[int, int]]) -> None:
    """Print a warning on stderr about the files in *directory* that are new or have changed.

    An output may exist already, because an earlier local run left it and so it was sent along.
    """
    stamps = stamps_of_files(directory)
    report_files_left([name for name in stamps if stamps[name] != stamps_before.get(name)])


def warning_in(stderr: str) -> str | None:
    """Return the line that :func:`report_files_left` has written to *stderr*, if there is one."""
    return next((line for line in stderr.splitlines() if line.endswith(FILES_LEFT_ADVICE)), None)


def report_files_left(written: Sequence[str]) -> None:
    """Print a warning on stderr about the files with these names, if there are any."""
    if written:
        not_shown = len(written) - _MAX_FILES_SHOWN
        listing = ", ".join(written[:_MAX_FILES_SHOWN])
        if not_shown > 0:
            listing += f" and {not_shown} more"
        try:
            sys.stderr.write(f"wrote {listing}, {FILES_LEFT_ADVICE}\n")
        except (AttributeError, OSError, ValueError):
            pass  # the user's function closed stderr, replaced it, or set it to None
