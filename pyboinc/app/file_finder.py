"""Finds the files on disk that match a path pattern (see :mod:`pyboinc.app.path_patterns`)."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path, PurePosixPath
from typing import NamedTuple
from unicodedata import normalize

from pyboinc.app.path_patterns import ANY_DEPTH, MODULE_DIRECTORY, UNKNOWN, has_wildcard
from pyboinc.app.send_policy import is_pyboinc_file
from pyboinc.users_files import is_users_file


class FoundFile(NamedTuple):
    """A file or directory that matches a pattern."""

    #: the path as the source spells it; macOS stores accents in another Unicode normal form
    name: str
    #: the path as it is on disk
    path: Path


class FileFinder:
    """Matches patterns inside and outside the job directory *root*.

    A relative pattern may start from any of the program's possible *working_directories*.  Each
    method takes the *module*, or script, in which the pattern was found.
    """

    def __init__(self, root: Path, working_directories: Sequence[Path]) -> None:
        self._root = root
        self._working_directories = working_directories
        self._listings: dict[Path, frozenset[str]] = {}

    def inside(self, pattern: str, module: Path) -> Iterator[FoundFile]:
        """Yield the matches in the job directory, named relative to it."""
        if pattern.startswith("/"):
            return  # volunteers' computers do not have this path
        for path in self._resolve(pattern, module):
            if path != self._root and path.is_relative_to(self._root):
                parts = path.relative_to(self._root).parts
                yield from self._below(FoundFile("", self._root), parts)

    def outside(self, pattern: str, module: Path) -> Iterator[FoundFile]:
        """Yield the user's files that *pattern* reaches by an absolute path or through ``..``."""
        if pattern.startswith(("/", "~/")):
            yield from self._match_absolute(pattern)
        elif not has_wildcard(pattern):
            for path in self._resolve(pattern, module):
                is_outside = not path.is_relative_to(self._root)
                if is_outside and path.is_file() and is_users_file(str(path)):
                    yield FoundFile(os.path.relpath(path, self._root), path)

    def _resolve(self, pattern: str, module: Path) -> list[Path]:
        """Return the absolute forms that the relative *pattern* may have."""
        if MODULE_DIRECTORY in pattern:
            relative = pattern.rpartition(MODULE_DIRECTORY)[2].lstrip("/")
            return [Path(os.path.normpath(module.parent / relative))]
        return [Path(os.path.normpath(start / pattern)) for start in self._working_directories]

    def _match_absolute(self, pattern: str) -> Iterator[FoundFile]:
        parts = PurePosixPath(os.path.normpath(os.path.expanduser(pattern))).parts
        known_parts = [*takewhile(lambda part: not has_wildcard(part), parts[:-1])]
        directory, rest = Path(*known_parts), parts[len(known_parts) :]
        if ANY_DEPTH in pattern:
            return  # too broad: most matches would not be this program's data
        if any(map(has_wildcard, rest)) and (len(known_parts) < 2 or _is_shared(directory)):
            return  # likewise for a wildcard directly in / or /tmp
        for name, path in self._below(FoundFile(str(directory), directory), rest):
            if is_users_file(str(path)) and not self._belongs_to_pyboinc(path):
                if pattern.startswith("~"):
                    name = "~" + name.removeprefix(os.path.expanduser("~"))
                yield FoundFile(name, path)

    def _belongs_to_pyboinc(self, path: Path) -> bool:
        is_inside = path.is_relative_to(self._root)
        return is_inside and is_pyboinc_file(path.relative_to(self._root).as_posix())

    def _below(self, directory: FoundFile, parts: Sequence[str]) -> Iterator[FoundFile]:
        """Yield the files below *directory* that match the pattern with these *parts*."""
        part, rest = parts[0], parts[1:]
        if part == ANY_DEPTH:  # it may stand for no directory at all
            yield from self._below(directory, rest or [UNKNOWN])
        for name, name_on_disk in self._matching_names(directory.path, part):
            entry = FoundFile(os.path.join(directory.name, name), directory.path / name_on_disk)
            if part == ANY_DEPTH:
                if entry.path.is_dir() and not entry.path.is_symlink():
                    yield from self._below(entry, parts)
            elif rest:
                if entry.path.is_dir():
                    yield from self._below(entry, rest)
            elif entry.path.is_file():
                yield entry

    def _matching_names(self, directory: Path, part: str) -> Iterator[tuple[str, str]]:
        """Yield the entries of *directory* that match *part*, as spelt in source and on disk."""
        listing = self._listing(directory)
        if part in listing:
            yield part, part
        elif UNKNOWN in part or part == ANY_DEPTH:
            regex = re.compile(re.escape(part).replace(UNKNOWN, ".*"), re.DOTALL)
            for entry in sorted(listing):
                if not entry.startswith(".") and (part == ANY_DEPTH or regex.fullmatch(entry)):
                    yield entry, entry
        elif not part.isascii():
            for entry in sorted(listing):
                if normalize("NFC", entry) == normalize("NFC", part):
                    yield part, entry

    def _listing(self, directory: Path) -> frozenset[str]:
        if directory not in self._listings:
            try:
                self._listings[directory] = frozenset(os.listdir(directory))
            except OSError:  # it does not exist, or can't be read
                self._listings[directory] = frozenset()
        return self._listings[directory]


def _is_shared(directory: Path) -> bool:
    """Return whether *directory* is shared by all users, like ``/tmp`` (it has the sticky bit)."""
    try:
        return bool(directory.stat().st_mode & stat.S_ISVTX)
    except OSError:
        return False
