"""Logs which files a program changes and reads while its handlers process results.

In the next run, ``make_calls`` may read the changed files, to skip finished work or to start from
the best result so far.  That run must still continue with the same calls, or its answer would lack
the earlier results.  A change made by a handler therefore never invalidates the calls.

A change to a file that handlers only read does invalidate calls, but only the later ones: those
made by handlers and by later phases (further calls of ``pyboinc_master``).
"""

from __future__ import annotations

import json
import os
from collections.abc import Container, Iterable
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from pyboinc import disk
from pyboinc.app.file_digests import wait_for_clock_tick
from pyboinc.jobdir.previous import CHANGED_BY_HANDLERS_FILE
from pyboinc.reuse.os_hooks import short_digest, variable_value
from pyboinc.reuse.path_keys import PathKeys

_MAX_LOG_BYTES = 256 << 20

_FILES = "files"
_REMOVED = "removed"
_LEFT_ABSENT = "left absent"
_VARIABLES = "variables"
_CHANGED_BETWEEN_PHASES = "between phases"
_PROGRAM_ENDED = "ended"
_EVENT_KINDS = (_REMOVED, _LEFT_ABSENT, _CHANGED_BETWEEN_PHASES, _PROGRAM_ENDED)
"""The kinds of log line that only mark an event; ``False`` as the value takes a mark back."""


class HandlerLog:
    """The log of what handlers read and changed in one *edition* (version) of the program's calls.

    Each line holds the edition, a name from :class:`PathKeys`, a value and, unless the line is
    about a file, a kind.  The value is one of:

    * a bool for a changed file: whether it existed before;
    * a key (hash) of the content for a file that was only read;
    * that key wrapped in a list for an open database, which may yet be changed.
    """

    def __init__(self, job_directory: Path, edition: int) -> None:
        self._path = job_directory / ".pyboinc" / CHANGED_BY_HANDLERS_FILE
        self._folder_status = os.stat(self._path.parent)
        self._edition = edition
        self._log: disk.AppendLog | None = None
        self.existed_before: dict[str, bool] = {}
        self._names_by_event: dict[str, set[str]] = {kind: set() for kind in _EVENT_KINDS}
        self._keys_when_read: dict[tuple[str, str], str] = {}
        self._read_in_this_run: set[tuple[str, str]] = set()
        self._unchanged_databases: dict[str, str] = {}
        self._path_keys = PathKeys(job_directory, self.existed_before)
        self._load()

    def _load(self) -> None:
        for (kind, name), value in _read_log(self._path, self._edition).items():
            if kind in _EVENT_KINDS:
                if value:
                    self._names_by_event[kind].add(name)
                continue
            if isinstance(value, list):  # the master was killed while it had the database open
                key = self._current_key(kind, name)
                was_changed = value != [key]
                value = True if was_changed else key
            if isinstance(value, bool):
                self.existed_before[name] = value
            else:
                self._keys_when_read[kind, name] = value
        # If a handler moved an input away and a file is there again, the user has put it there.
        for name in self._names_by_event[_LEFT_ABSENT]:
            if self.existed_before.get(name) and os.path.lexists(self._path_keys.path_of(name)):
                del self.existed_before[name]

    def note_change(self, path: str) -> None:
        """Record that the program is about to create, change or remove the file *path*."""
        name = self._path_keys.name_of(path)
        self._unchanged_databases.pop(name, None)
        if name in self._names_by_event[_LEFT_ABSENT]:
            self._names_by_event[_LEFT_ABSENT].remove(name)
            self._append(name, False, _LEFT_ABSENT)
        if name not in self.existed_before:
            self.existed_before[name] = os.path.lexists(path)
            self._append(name, self.existed_before[name])

    def note_change_between(self, path: str) -> None:
        """Record that the program changes the file *path* between two phases.

        The program may save a phase's answer there, and skip the phase when it finds the file.
        """
        self.note_change(path)
        self._note_event(self._path_keys.name_of(path), _CHANGED_BETWEEN_PHASES)

    def note_end(self) -> None:
        """Record that the program ran to completion."""
        self._note_event("", _PROGRAM_ENDED)

    def has_ended(self) -> bool:
        """Whether the program has run to completion since its calls were made."""
        return bool(self._names_by_event[_PROGRAM_ENDED])

    def changed_between_phases(self, patterns: Iterable[str]) -> bool:
        """Whether any of *patterns* matches a file that the program changed between phases."""
        relative_patterns = [self._path_keys.name_of(pattern) for pattern in patterns]
        return any(
            fnmatch(name, pattern)
            for name in self._names_by_event[_CHANGED_BETWEEN_PHASES]
            for pattern in relative_patterns
        )

    def note_removal(self, path: str) -> None:
        """Record that the program is about to remove or rename the file *path*."""
        self.note_change(path)
        name = self._path_keys.name_of(path)
        self._note_event(name, _REMOVED)
        self._note_event(name, _LEFT_ABSENT)

    def _note_event(self, name: str, kind: str) -> None:
        if name not in self._names_by_event[kind]:
            self._names_by_event[kind].add(name)
            self._append(name, True, kind)

    def changes_kept_by_user(self, recreated: Container[str]) -> dict[str, bool]:
        """Return ``existed_before`` without the files that the user has deleted.

        A user who deletes earlier answers wants them computed again.  *recreated* has the paths of
        files that were missing until this run created them.
        """
        removed_by_handlers = self._names_by_event[_REMOVED]
        kept = {}
        for name, existed in self.existed_before.items():
            path = self._path_keys.path_of(name)
            is_missing = path in recreated or not os.path.lexists(path)
            if not existed or name in removed_by_handlers or not is_missing:
                kept[name] = existed
        return kept

    def note_read(self, kind: str, path: str) -> None:
        """Record the content of a file, directory or variable that is about to be read."""
        name = path if kind == _VARIABLES else self._path_keys.name_of(path)
        if kind == "code" or (kind, name) in self._read_in_this_run or self._is_changed(name):
            return
        self._read_in_this_run.add((kind, name))
        key = self._current_key(kind, name)
        if self._keys_when_read.get((kind, name)) != key:
            self._keys_when_read[kind, name] = key
            self._append(name, key, kind)

    def note_database(self, path: str) -> None:
        """Record the content of an open SQLite database, which handlers may read or change."""
        name = self._path_keys.name_of(path)
        if name not in self._unchanged_databases and not self._is_changed(name):
            # Ensure that the next write gives these files a different timestamp.
            wait_for_clock_tick(path, f"{path}-wal")
            self._unchanged_databases[name] = self._current_key(_FILES, name)
            self._append(name, [self._unchanged_databases[name]])

    def have_inputs_changed(self) -> bool:
        """Whether anything that handlers read has changed since."""
        return any(
            self._current_key(kind, name) != key
            for (kind, name), key in self._keys_when_read.items()
            if not self._is_changed(name)
        )

    def close(self) -> None:
        """Record the unchanged databases as merely read, and close the log."""
        for name, key in self._unchanged_databases.items():
            self._append(name, key)
        self._unchanged_databases.clear()
        if self._log is not None:
            self._log.close()
            self._log = None

    def _current_key(self, kind: str, name: str) -> str:
        if kind == _VARIABLES:
            return short_digest(variable_value(name))
        return self._path_keys.key(kind, self._path_keys.path_of(name)) or ""

    def _is_changed(self, name: str) -> bool:
        """Whether handlers changed the file *name*, or created a directory that contains it."""
        return name in self.existed_before or any(
            self.existed_before.get(str(folder)) is False for folder in Path(name).parents
        )

    def _is_in_same_folder(self) -> bool:
        """Whether the job directory is still in place, and was not moved or replaced."""
        with suppress(FileNotFoundError):
            return os.path.samestat(os.stat(self._path.parent), self._folder_status)
        return False

    def _append(self, name: str, value: bool | str | list[str], kind: str = _FILES) -> None:
        if self._log is None:
            if not self._is_in_same_folder():
                return
            self._log = disk.AppendLog(self._path)
        fields = [self._edition, name, value]
        if kind != _FILES:
            fields.append(kind)
        # Write the newline first, because a crash may have left the previous line incomplete.
        self._log.append(f"\n{json.dumps(fields)}".encode())
        self._log.flush()


def _read_log(path: Path, edition: int) -> dict[tuple[str, str], Any]:
    """Return the last logged value for each (kind, name) in *edition*."""
    try:
        lines = disk.read_bounded(path, _MAX_LOG_BYTES).splitlines()
    except FileNotFoundError:
        return {}
    values = {}
    for line in lines:
        try:
            line_edition, name, value, *optional_fields = json.loads(line)
        except ValueError:
            continue  # the empty first line, or one cut short by a crash
        if line_edition == edition:
            kind = optional_fields[0] if optional_fields else _FILES
            values[kind, name] = value
    return values
