"""Detects changes to the files that local slaves read from outside their working directories.

:mod:`pyboinc.worker.read_recorder` writes and documents the record of those reads.  Each entry has
keys (hashes) of a file's content.  When the user accepts a change, the new key is added, so that
both versions count as unchanged.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from pyboinc import disk
from pyboinc.app.file_digests import file_fingerprint, load_digests
from pyboinc.jobdir import JobDirectory
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.listener import may_be_data
from pyboinc.reuse.path_keys import PathKeys
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.slave.files import READ_BY_SLAVES
from pyboinc.worker.read_recorder import WRITTEN_SUFFIX

_GONE = "is gone"
"""The content key of a file that does not exist."""


@dataclass(frozen=True, slots=True)
class _Entry:
    """The record's entry stored at *path*: a file's *name*, and its accepted content *keys*."""

    path: Path
    name: str
    keys: list[str]

    @property
    def is_write(self) -> bool:
        """Whether slaves have written the file, or may have done so."""
        return bool(self.path.suffix)


@dataclass(frozen=True, slots=True)
class _Change:
    """A file with a new content key; *is_own* if the program or its slaves changed it."""

    entry: _Entry
    new_key: str
    is_own: bool


def find_changed_reads(directory: JobDirectory) -> set[str]:
    """Return a phrase for each file that slaves read and that someone else has since changed."""
    return {
        f"{change.entry.name} {'is gone' if change.new_key == _GONE else 'changed'}"
        for change in _find_changes(directory)
        if not change.is_own
    }


def record_changed_reads(directory: JobDirectory, accept: bool) -> None:
    """Record the new keys of changed files; with *accept*, keep the old ones as well."""
    contents = {}
    for change in _find_changes(directory):
        entry = change.entry
        keeps_old_keys = accept or change.is_own
        keys = [*entry.keys, change.new_key] if keeps_old_keys else [change.new_key]
        # Mark the program's own writes now: they are forgotten when it makes new calls.  A file
        # that it has only moved away stays watched, as the user may put new data in its place.
        is_own_write = change.is_own and change.new_key != _GONE
        path = entry.path.with_suffix(WRITTEN_SUFFIX) if is_own_write else entry.path
        contents[path] = b"".join(os.fsencode(field) + b"\0" for field in (entry.name, *keys))
    disk.publish_all(contents)


def _find_changes(directory: JobDirectory) -> Iterator[_Change]:
    entries = {entry.path: entry for entry in _read_entries(directory.state / READ_BY_SLAVES)}
    if not entries:
        return
    load_digests(directory.state)
    path_keys = PathKeys(directory.path)
    own_writes = _OwnWrites(directory, path_keys, entries.values())
    for entry in entries.values():
        if entry.is_write or entry.path.with_suffix(WRITTEN_SUFFIX) in entries:
            continue
        path = path_keys.path_of(entry.name)
        if not may_be_data(path):
            continue
        key = file_fingerprint(path) or _GONE
        if key not in entry.keys:
            is_gone = key == _GONE
            is_own = own_writes.has_path(path) or (is_gone and own_writes.has_content(entry.keys))
            yield _Change(entry, key, is_own)


def _read_entries(folder: Path) -> Iterator[_Entry]:
    """Yield the complete entries of the record in *folder*."""
    for file_name in disk.listing_if_any(folder):
        if file_name.startswith("."):  # a temporary file
            continue
        try:
            fields = os.fsdecode((folder / file_name).read_bytes()).split("\0")[:-1]
        except FileNotFoundError:  # a running slave has just removed it
            continue
        if len(fields) >= 2:
            yield _Entry(folder / file_name, fields[0], fields[1:])


class _OwnWrites:
    """The files and folders that the program, its handlers or its slaves have written."""

    def __init__(
        self, directory: JobDirectory, path_keys: PathKeys, entries: Iterable[_Entry]
    ) -> None:
        edition = directory.journal.edition
        self._path_keys = path_keys
        self._names = {
            *map(path_keys.name_of, PROGRAM_READS.written),
            *directory.run_record.origins.get(str(edition), {}).get("written", ()),
            *HandlerLog(directory.path, edition).existed_before,
            *(entry.name for entry in entries if entry.is_write),
        }

    def has_path(self, path: str) -> bool:
        """Whether *path* was written, or a since removed directory that contained it."""
        removed_folders = [str(parent) for parent in Path(path).parents if not parent.exists()]
        return not self._names.isdisjoint(map(self._path_keys.name_of, [path, *removed_folders]))

    def has_content(self, keys: Iterable[str]) -> bool:
        """Whether a written file has one of *keys*; after a move, only the target is known."""
        return not self._content_keys.isdisjoint(keys)

    @cached_property
    def _content_keys(self) -> set[str | None]:
        return {file_fingerprint(self._path_keys.path_of(name)) for name in self._names}
