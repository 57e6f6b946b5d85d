"""Works out which files a call's C libraries and subprocesses have read and written.

Python does not report those.  There are two clues instead:

* A *watcher* reports the files that were opened in the program's directories.
* A file that is *named* in the call's arguments or in a command line, or that is an SQLite
  database, may be anywhere.  Its *stamp*, the size and date, shows afterwards whether it was
  written.  Otherwise it counts as read.
"""

from __future__ import annotations

import os
import pickle
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from importlib.util import source_from_cache
from pathlib import PurePath
from types import FunctionType, SimpleNamespace
from typing import Any

from pyboinc.executor.call_reads import UNKNOWN, UNWATCHED
from pyboinc.executor.local.private_files.private_view import PrivateView
from pyboinc.executor.local.recording.inotify_watcher import InotifyWatcher
from pyboinc.executor.local.recording.polling_watcher import PollingWatcher
from pyboinc.executor.local.recording.read_set import ReadSet
from pyboinc.executor.local.recording.write_set import WriteSet
from pyboinc.reuse.program_files import PROGRAM_FILES
from pyboinc.reuse.record import ReadKind, quick_state
from pyboinc.reuse.recorder import may_be_data
from pyboinc.slave.stamps import Stamp
from pyboinc.system.overlays import visible_path
from pyboinc.utils.introspection.paths_in_values import looks_like_path
from pyboinc.utils.introspection.user_code import is_shared_folder, is_users_file

DATABASE_SUFFIXES = ("", "-wal", "-shm", "-journal")

FileWatcher = PrivateView | InotifyWatcher | PollingWatcher


class NativeFileUse:
    """Finds the files that native code uses, for one call of this process after another."""

    def __init__(self, watcher: FileWatcher) -> None:
        self.watcher = watcher
        self._has_overlay = isinstance(watcher, PrivateView)
        # A call may use these without opening them, as this process may have them cached or open.
        self._ever_opened: set[str] = set()

    def reset(self, reads: ReadSet, writes: WriteSet) -> None:
        """Prepare for the next call, which has these *reads* and *writes*."""
        self._reads = reads
        self._writes = writes
        self.named_files: dict[str, object] = {}  # the stamp of each, before the call
        self._databases: dict[str, tuple[object, ...]] = {}  # the state of each, before the call
        self._missing_paths: list[str] = []  # named inside an argument, perhaps as an output
        self.quoted_sources: set[str] = set()
        """The source files that Python has opened only to show a line, as in a traceback."""

    def has_existed(self, path: str) -> bool:
        """Whether *path* is known to be older than the call."""
        database_stamp, *_ = self._databases.get(path, (None,))
        return bool(database_stamp or self.named_files.get(path))

    def watch_database(self, path: str) -> None:
        if os.path.isfile(path) or not self._has_overlay:
            path = visible_path(path)  # the name that the program uses, rather than the overlay's
            if path not in self._databases:
                self._databases[path] = _database_state(path)
            self._ever_opened.add(path)

    def watch_argument(self, argument: Any) -> None:
        """Watch the files that are named anywhere in *argument*."""
        if isinstance(argument, str | PurePath):
            self._watch_path(str(argument))
            return
        for text in _NameFinder().find(argument):
            if os.path.exists(text):
                self._watch_path(text)
            elif os.sep in text:  # its directory may not be watched
                self._missing_paths.append(os.path.abspath(text))

    def watch_command(self, words: Iterable[str]) -> None:
        """Watch the files among the *words* of a command line, and assume that it opens them."""
        for word in words:
            self._watch_path(word)
            if os.path.abspath(word) in self.named_files:
                self._ever_opened.add(os.path.abspath(word))

    def _watch_path(self, text: str) -> None:
        if not looks_like_path(text) or not os.path.isdir(os.path.dirname(text) or "."):
            return
        path = os.path.abspath(text)
        if not is_data_or_script(path) or path in self._writes.by_python:
            return
        if not os.path.isdir(path):
            self.named_files.setdefault(path, Stamp.of(path, follow_symlinks=True))
        elif not isinstance(self.watcher, PrivateView) and not is_shared_folder(path):
            self.watcher.watch(path)

    def collect(self) -> None:
        """Add the unobserved reads and writes of the call that has just ended."""
        opened = self._take_opened()
        self._ever_opened.update(self._reads.files, opened)

        for path in filter(os.path.isfile, self._missing_paths):
            is_outside = not path.startswith(self._reads.root)
            if is_outside and may_be_data(path) and path not in self._writes.by_python:
                self._writes.changed[path] = None

        database_files = self._collect_databases()
        for path, stamp in self.named_files.items():
            if path in database_files:
                continue
            if Stamp.of(path, follow_symlinks=True) == stamp or self._writes.is_untouched(path):
                self._add_named_file(path, exists=stamp is not None)
            elif path not in self._reads:
                self._writes.changed[path] = None

        for path, was_written in opened.items():
            if path not in database_files and not _is_beside_database(path, opened):
                self._add_opened_file(path, was_written)

    def _take_opened(self) -> Mapping[str, bool]:
        """Return the files that the watcher has seen, each with whether it was written."""
        opened: dict[str, bool] | None
        if isinstance(self.watcher, PrivateView):  # it also sees what Python code opens
            opened = dict.fromkeys(self.watcher.opened_files() - self.quoted_sources, False)
            has_missed_some = self.watcher.has_missed_reads
        else:
            opened = self.watcher.take()
            has_missed_some = opened is None
        if has_missed_some:
            self._reads.states[UNWATCHED] = UNKNOWN
        return opened or {}

    def _collect_databases(self) -> set[str]:
        """Record each database as read or as changed; return the paths of all their files.

        inotify says nothing useful about these.  SQLite opens a database for writing just to read
        it, and the files beside it come and go with the connections of other calls.
        """
        for path, state in self._databases.items():
            if _database_state(path) == state or self._writes.is_untouched(path):
                self._add_named_file(path, exists=os.path.exists(path))
            elif not self._has_overlay or path not in self._reads:
                self._writes.changed[path] = None
        return {path + suffix for path in self._databases for suffix in DATABASE_SUFFIXES}

    def _add_named_file(self, path: str, exists: bool) -> None:
        """Record a named file as read.  If nothing has opened it, note that it may be unneeded."""
        is_unopened = exists and path not in self._reads and self._was_never_opened(path)
        if exists:
            self._reads.files.add(path)
        self._add_read(path, ReadKind.UNOPENED if is_unopened else ReadKind.PATH)

    def _was_never_opened(self, path: str) -> bool:
        """Whether it is certain that neither this process nor the program has opened *path*."""
        opened = self._ever_opened, PROGRAM_FILES.earlier_contents.read_files, PROGRAM_FILES.written
        return not any(path in paths for paths in opened) and self.watcher.covers(path)

    def _add_opened_file(self, path: str, was_written: bool) -> None:
        """Record a file that the watcher has seen as a read, a write or a temporary file."""
        if path.endswith(".pyc") and "/__pycache__/" in path:
            path = source_from_cache(path)
            was_written = False
        if path in self._writes.by_python or not is_data_or_script(path):
            if was_written:
                self._writes.temporary.add(path)
        elif self._has_overlay:
            self._add_read(path, ReadKind.PATH)
        elif was_written or self._writes.is_recent(path):
            if may_be_data(path):
                self._writes.changed[path] = None  # although another call may have written it
        elif path not in self._reads:
            self._reads.add(path, ReadKind.OPENED)

    def _add_read(self, path: str, kind: ReadKind) -> None:
        """Record a file that the call may have read at any time since it started.

        If another process has changed it meanwhile, nobody knows which version the call saw.
        """
        self._reads.add(path, kind)
        if self._writes.is_untouched(path) and self._writes.is_recent(path):
            self._reads.states[self._reads.dependency_on(path, kind)] = UNKNOWN


def _is_beside_database(path: str, opened: Container[str]) -> bool:
    """Whether *path* is one of SQLite's temporary files, whose database exists or was *opened*."""
    database, dash, suffix = path.rpartition("-")
    return dash + suffix in DATABASE_SUFFIXES and (database in opened or os.path.isfile(database))


def _database_state(path: str) -> tuple[object, ...]:
    """Return the file's stamp, and a state that also covers its write-ahead log.

    The stamp alone may stay the same if two commits fall within one clock tick.
    """
    return Stamp.of(path, follow_symlinks=True), quick_state(path)


class _NameFinder(pickle.Pickler):
    """Finds the strings inside a value that may be file names, by pickling the value."""

    def __init__(self) -> None:
        # Discard the pickle, and do not copy the data of arrays into it.
        super().__init__(SimpleNamespace(write=len), 5, buffer_callback=lambda _: False)
        self._names: set[str] = set()

    def find(self, value: Any) -> set[str]:
        with suppress(Exception):  # the user's objects may raise anything
            self.dump(value)
        return set(filter(looks_like_path, self._names))

    def persistent_id(self, value: Any) -> Any:
        if issubclass(type(value), str | PurePath):
            self._names.add(str(value))
        elif type(value).__name__ == "ndarray" and value.dtype.kind == "U":
            self._names.update(value.ravel().tolist())
        elif not issubclass(type(value), FunctionType | type):
            return None
        return 0  # any ID other than None stops pickle from descending into the value


def is_data_or_script(path: str) -> bool:
    return may_be_data(path) or (path.endswith(".py") and is_users_file(path))
