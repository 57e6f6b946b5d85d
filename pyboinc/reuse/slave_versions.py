"""Decides whether the results of one version of a slave are valid for another version.

A version is an *archive* of the slave's files, and each file has a *key* (hash) that ignores
comments and layout.  A result is valid for a new archive that contains all the old files with the
same keys.  Extra files matter only if the old slave may have looked for them in vain.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from functools import cache
from io import BytesIO
from pathlib import Path
from types import MappingProxyType
from zipfile import BadZipFile, ZipFile

from pyboinc.app.path_patterns import may_refer_to
from pyboinc.app.path_questions import paths_looked_for
from pyboinc.app.source_digests import source_digest
from pyboinc.errors import RejectedResult
from pyboinc.jobdir import JobDirectory
from pyboinc.slave.files import OUTSIDE_DIRECTORY
from pyboinc.slave.program import PACKAGE_FILE, SEARCH_PATH_FILE

_NO_NEW_NAMES: Mapping[str, str] = MappingProxyType({})

_MEMBER_DESCRIPTIONS = {
    PACKAGE_FILE: "the name of its package",
    SEARCH_PATH_FILE: "the list of folders with its modules",
}


def _key_of_member(name: str, data: bytes) -> str:
    """Return the key of a file in an archive."""
    return data.decode() if name.startswith(f"{OUTSIDE_DIRECTORY}/") else source_digest(name, data)


def _are_equivalent(first: str | None, second: str | None) -> bool:
    """Whether files with these keys are equivalent; None stands for a missing file.

    A module from outside the job directory has two keys, of which older versions of PyBOINC
    recorded only the first.
    """
    if first is None or second is None:
        return first is second
    return first == second or not {*first.split("\n")}.isdisjoint(second.split("\n"))


def _differing_files(earlier: Mapping[str, str], current: Mapping[str, str]) -> list[str]:
    """Return the names of the files that differ between two archives, given their keys."""
    names = sorted(earlier.keys() | current.keys())
    return [name for name in names if not _are_equivalent(earlier.get(name), current.get(name))]


def _missing_or_changed_files(
    earlier: Mapping[str, str], current: Mapping[str, str], names: Mapping[str, str]
) -> list[str]:
    """Return the *earlier* files that are now missing or different.

    *names* maps renamed files to their new names.
    """
    return [
        name
        for name in sorted(earlier)
        if not _are_equivalent(current.get(names.get(name, name)), earlier[name])
    ]


def _matches_any(archive: Mapping[str, str], others: Iterable[Mapping[str, str]]) -> bool:
    """Whether *archive* is equivalent to any of *others*, given their keys."""
    return any(not _differing_files(archive, other) for other in others)


def _keys_of_archive(data: bytes) -> dict[str, str]:
    with ZipFile(BytesIO(data)) as archive:
        names = [name for name in archive.namelist() if not name.endswith("/")]
        return {name: _key_of_member(name, archive.read(name)) for name in names}


def _display_name(member: str) -> str:
    """Return the name that messages use for an archive member."""
    if member in _MEMBER_DESCRIPTIONS:
        return _MEMBER_DESCRIPTIONS[member]
    name = member.removeprefix(f"{OUTSIDE_DIRECTORY}/")
    # An archive drops the leading slash of an absolute path, so it looks like a module's name.
    is_absolute = name != member and "/" in name and os.path.isdir(os.path.dirname(f"/{name}"))
    return f"/{name}" if is_absolute else name


def _describe_change(name: str, earlier: Container[str], current: Container[str]) -> str:
    """Return a phrase that says what happened to a file since the *earlier* version."""
    if name not in earlier:
        return f"{_display_name(name)} is new"
    change = "changed" if name in current else "is gone"
    return f"{_display_name(name)} {change}"


def _paths_looked_for(archive: bytes) -> set[str]:
    """Return the strings in an archive's modules that may name optional files."""
    paths: set[str] = set()
    with ZipFile(BytesIO(archive)) as members:
        names = [name for name in members.namelist() if name.endswith(".py")]
        for name in names:
            with suppress(SyntaxError, ValueError, RecursionError):
                paths |= paths_looked_for(ast.parse(members.read(name)))
    return paths


class Versions:
    """The versions of the slaves in a job directory, identified by their archives' digests.

    One version may be replaced by another (``RunRecord.replaced``).  Jobs created with the old
    version then run the new one.
    """

    def __init__(self, directory: JobDirectory) -> None:
        self._read_archive = directory.archives.read
        self._replaced = directory.run_record.replacements
        self.current = directory.run_record.archive_to_run
        self._accepted = directory.run_record.equivalent_archives
        self._keys: dict[str, dict[str, str] | None] = {}

    def add(self, digest: str, archive: bytes) -> None:
        """Add an archive that is not stored in the job directory."""
        self._keys[digest] = _keys_of_archive(archive)

    def _keys_of(self, digest: str) -> dict[str, str] | None:
        """Return the key of each file in an archive; None if the archive is gone or damaged."""
        if digest not in self._keys:
            try:
                self._keys[digest] = _keys_of_archive(self._read_archive(digest))
            except (FileNotFoundError, RejectedResult, BadZipFile, ValueError):
                self._keys[digest] = None
        return self._keys[digest]

    def name_now(self, folder: Path, slave: str, archives: Iterable[str]) -> str | None:
        """Return the current file name of *slave*, or None if it is gone.

        A file in the same directory that matches the slave in *archives* is taken to be a rename.
        """
        if (folder / slave).exists():
            return slave
        keys = {(self._keys_of(digest) or {}).get(slave) for digest in archives} - {None}
        if not keys:
            return None
        for path in sorted((folder / slave).parent.glob("*.py")):
            if path.is_file() and source_digest(path.name, path.read_bytes()) in keys:
                return path.relative_to(folder).as_posix()
        return None

    def changes(self, old: str, new: str, names: Mapping[str, str] = _NO_NEW_NAMES) -> list[str]:
        """Return a phrase for each file that changed between the versions *old* and *new*.

        An empty list means that the results of *old* are valid for *new*.  *names* maps renamed
        files to their new names.
        """
        old = self.current(old)
        if old == new or self._are_accepted(old, new):
            return []
        earlier, current = self._keys_of(old), self._keys_of(new)
        if earlier is None or current is None:
            return ["the slave's earlier archive is gone"]
        changed = _missing_or_changed_files(earlier, current, names)
        changed = changed or self._files_missed_before(old, new)
        return [_describe_change(name, earlier, current) for name in changed]

    @cache  # noqa: B019  # versions are few, and a run has one instance
    def _files_missed_before(self, old: str, new: str) -> list[str]:
        """Return the data files of *new* that *old* may have looked for in vain."""
        earlier, current = self._keys_of(old) or {}, self._keys_of(new) or {}
        names = [name for name in sorted(current.keys() - earlier) if not name.endswith(".py")]
        if not names:
            return []
        looked_for = _paths_looked_for(self._read_archive(old))
        return [name for name in names if any(may_refer_to(text, name) for text in looked_for)]

    def _are_accepted(self, old: str, new: str) -> bool:
        """Whether the user has declared these two versions equivalent."""
        earlier, current = self._keys_of(old), self._keys_of(new)
        if earlier is None or current is None:
            return False
        groups = ([self._keys_of(digest) or {} for digest in group] for group in self._accepted)
        return any(
            _matches_any(earlier, group) and _matches_any(current, group) for group in groups
        )

    def accept(self, old: str, new: str) -> None:
        """Record that two versions are equivalent, in both directions: an edit may be undone."""
        equivalent = {self.current(old), new}
        overlapping = [group for group in self._accepted if equivalent.intersection(group)]
        for group in overlapping:
            self._accepted.remove(group)
            equivalent.update(group)
        self._accepted.append(sorted(equivalent))

    def replace(self, old: str, new: str) -> None:
        """Record that jobs created with the version *old* run *new* instead."""
        self._replaced.pop(new, None)  # the user may have reverted to this version
        if old != new:
            self._replaced[old] = new
