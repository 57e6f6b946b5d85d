"""Finds the files that C code may have used, on systems that cannot watch files, such as macOS.

Calls that run only Python code need nothing from here.  Once a worker has run *native code*, a C
library or a subprocess, nobody can know which files its calls opened.  So they are assumed to
have read every file that was in the program's folders when they were submitted, and to have written
every file that changed while they ran, unless Python code writes it.

The program lists its folders in the file journal (:class:`FolderListing`), and each worker looks at
them again after each call (:class:`PollingWatcher`).

Files elsewhere, in hidden directories or behind a link to a directory are not checked.  So a
deleted output there is written again only if it is an argument of the call.  Python files count
only if the worker has started a subprocess.  The program's redirected output and the lines added to
its open logs do not count.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from contextlib import suppress

from pyboinc.executor.call_reads import MISSING, UNKNOWN, Dependency, Reads, appended_state
from pyboinc.executor.inherited_files import list_open_files
from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.reuse.folder_files import is_below, list_files, without_standard_streams
from pyboinc.reuse.native_code import NATIVE_CODE
from pyboinc.reuse.record import ReadKind, quick_state
from pyboinc.slave.files_left import is_log_file

# A worker stops listing the folders while that has taken more than a fixed allowance plus a share
# of its running time.
_FREE_SECONDS = 1.0
_MAX_SHARE_OF_TIME = 0.2


class FolderListing:
    """In the program: logs the files in its folders in the journal of *job_directory*."""

    def __init__(self, job_directory: str) -> None:
        self._job_directory = job_directory
        self._journal = FileJournal(job_directory)
        self._listed: set[str] = set()
        self._has_given_up = False

    def update(self, working_directories: Iterable[str]) -> None:
        """Log the files that are new.  Call this before making jobs for newly submitted calls."""
        if self._has_given_up:
            return
        files = list_files([os.path.realpath(self._job_directory), *working_directories])
        if files is None:
            self._has_given_up = True
            self._journal.append("unlisted", [os.curdir])
            return
        new_files = [path for path in files if path not in self._listed]
        if not new_files:
            return
        inputs = dict.fromkeys(without_standard_streams(new_files))
        self._listed.update(new_files)
        # The program may go on writing to a file that it has open, such as a table of results.
        # Only what the file holds now can be an input, and the next listing looks at it again.
        for file in list_open_files(os.O_WRONLY):
            if file.path in inputs:
                del inputs[file.path]
                self._listed.remove(file.path)
                with suppress(OSError):
                    self._journal.append("present", [file.path], _state_so_far(file.path))
        self._journal.append("present", inputs, "")  # no state: workers take it when they need it
        self._journal.append("changed", [path for path in new_files if path not in inputs])


class PollingWatcher:
    """In a worker: finds what native code may have read or written under *directories*."""

    def __init__(self, job_directory: str, directories: Iterable[str]) -> None:
        # Links are resolved in all paths here, so that each file has only one name.
        self._root = os.path.join(os.path.realpath(job_directory), "")
        self._journal = FileJournal(job_directory)
        self._directories = list(map(os.path.realpath, directories))
        self._is_listing_complete = True
        self._named_directories: dict[str, None] = {}  # an ordered set
        # Each input file with its ctime when its state was taken, or None until then.
        self._inputs: dict[str, int | None] = {}
        self._change_times: dict[str, int] = {}  # of all files, after the last call
        self._written_in_python: set[str] = set()
        self._new_reads: Reads = {}
        self._call_began_at = self._journal.touch()
        self._created_at = time.monotonic()
        self._seconds_spent = 0.0

    def watch(self, directory: str) -> None:
        """Also look at the files in *directory*, which a call's arguments name."""
        directory = os.path.realpath(directory)
        if not any(is_below(directory, root) for root in self._directories):
            self._named_directories[directory] = None

    def covers(self, path: str) -> bool:
        """Whether an open of *path* would have been noticed."""
        return self.is_quiet()

    def is_quiet(self) -> bool:
        """Whether it is certain that no file was opened unobserved."""
        return not (NATIVE_CODE.has_loaded_library() or NATIVE_CODE.has_started_process())

    def begin_call(self) -> None:
        self._call_began_at = self._journal.touch()

    def take(self) -> dict[str, bool] | None:
        """Return the files that native code may have written during the call, each mapped to True.

        Return None if they are unknown, because listing the folders takes too long.
        """
        if self.is_quiet():
            return {}
        began_at = time.monotonic()
        if self._seconds_spent > _FREE_SECONDS + _MAX_SHARE_OF_TIME * (began_at - self._created_at):
            return None
        try:
            return self._find_writes()
        finally:
            self._seconds_spent += time.monotonic() - began_at

    def _find_writes(self) -> dict[str, bool] | None:
        """List the folders, and return the files that have changed since the call began."""
        self._read_journal()
        if not self._is_listing_complete:
            return None
        files = list_files(self._directories, self._named_directories)
        if files is None:
            return None
        self._change_times = {path: _change_time(path) for path in files}
        written = {}
        for path, changed_at in self._change_times.items():
            if changed_at < self._call_began_at:
                if os.path.dirname(path) in self._named_directories:
                    self._inputs.setdefault(path, None)
            elif path not in self._written_in_python:
                written[path] = True
        return written

    def _read_journal(self) -> None:
        for kind, name, *fields in self._journal.new_entries():
            if kind == "changed":
                self._written_in_python.add(_resolve(name))
            elif kind == "unlisted":
                self._is_listing_complete = False
            elif kind == "present" and fields[0]:  # the program has logged its state too
                self._new_reads[self._dependency_on(_resolve(name))] = fields[0]
            elif kind == "present":
                self._inputs.setdefault(_resolve(name), None)

    def take_possible_reads(self, written_by_call: Iterable[str]) -> Reads:
        """After :meth:`take`, return the states of the input files that are new or have changed."""
        reads = self._new_reads
        self._new_reads = {}
        outputs = set(map(_resolve, written_by_call))
        counts_scripts = NATIVE_CODE.has_started_process()  # a library runs no script
        for path, seen_at in self._inputs.items():
            changed_at = self._change_times.get(path, 0)
            is_script = path.endswith(".py")
            if changed_at == seen_at or path in outputs or (is_script and not counts_scripts):
                continue
            self._inputs[path] = changed_at
            is_older_than_call = changed_at < self._call_began_at
            state = (quick_state(path) or MISSING) if is_older_than_call else UNKNOWN
            reads[self._dependency_on(path)] = state
        return reads

    def _dependency_on(self, path: str) -> Dependency:
        return Dependency(ReadKind.PRESENT, path.removeprefix(self._root))


def _state_so_far(path: str) -> str:
    """Return the state of a file that the program is still writing."""
    is_log = is_log_file(os.path.basename(path))  # the next run finds it longer
    return appended_state(path, 0) if is_log else quick_state(path) or MISSING


def _resolve(path: str) -> str:
    """Resolve the links in the directory of *path*, but not the file's own."""
    directory, name = os.path.split(path)
    return os.path.join(os.path.realpath(directory), name)


def _change_time(path: str) -> int:
    try:
        return os.stat(path).st_ctime_ns
    except OSError:
        return 0
