"""Fails a call that looks for a file which exists on the user's computer but was not sent.

A call that treats such a file as optional would silently return another result.  So the job has the
hashed names of the user's files: at most 100,000, and no hidden ones.  A call that misses a file
and then creates it succeeds, unless that file is among the last 2,000 that this run has returned.

Listings and removals cannot be judged on a host, so they are collected for a ``FileReport``.
"""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Iterator

from pyboinc import file_events
from pyboinc.errors import SlaveError
from pyboinc.file_events import FileEvent
from pyboinc.slave.calls.callers import is_in_this_package
from pyboinc.slave.calls.files.output_patterns import matches_glob
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers.file_writes import FileWrites
from pyboinc.slave.calls.observers.hashed_names import HashedPaths
from pyboinc.slave.calls.observers.path_uses import is_needed
from pyboinc.slave.file_report import FileReport, FileSearches, calling_frame
from pyboinc.slave.stamps import path_exists

if TYPE_CHECKING:
    from pyboinc.slave.calls.script import ImportedProgram

IS_HOOK_MODULE = True  # see `process_hooks.walk_stack`

UNSENT_FILES_ATTACHMENT = "unsent files"
"""The attachment of a job with the hashes of files that are newer than its archive."""

MAX_LOCAL_FILES = 100_000
"""The most names of the user's files that an archive lists."""

PASS_PATH = "pass each call the paths of its files, as arguments"

_REMOVALS = file_events.REMOVE, file_events.RENAME, file_events.REMOVE_TREE


def describe_unsent_file(name: str, was_returned: bool = False) -> str:
    """Return the error message for a call that has missed the file *name*.

    ``include`` is no remedy for a file that an earlier call has returned: it may not exist yet when
    the patterns are matched.
    """
    include = f"give the pool include=[{os.path.dirname(name) or name!r}]"
    return (
        f"the call looked for {name}, which exists on your computer but was not sent: "
        f"{PASS_PATH if was_returned else include}"
    )


class UnsentFiles:
    """Compares the lookups of *program*'s calls with the user's files.

    *returned* has the hashes of the files that earlier calls of this run have returned.
    """

    def __init__(
        self, program: ImportedProgram, options: JobOptions, returned: bytes, writes: FileWrites
    ) -> None:
        self._program = program
        self._options = options
        self._writes = writes
        self._uses = writes.uses
        self._history = writes.history
        self.returned_files = HashedPaths(returned, program.directory, program.root)
        all_hashes = program.manifest["local_files"] + returned
        self._users_files = HashedPaths(all_hashes, program.directory, program.root)
        self._searches = FileSearches({program.root: program.directory})
        self._removed: set[str] = set()  # by any call of the job

    # Handlers for the job's file events.

    def before_write(self, event: FileEvent) -> None:
        """Prepare a write, also outside a call: create the user's directory that it needs.

        Also record whether the write makes the file partial, or complete again.
        """
        is_new_directory = event.operation == file_events.MAKE_DIRECTORY
        if event.flags & os.O_CREAT or event.target or is_new_directory:
            self._make_users_directory(os.path.dirname(event.target or event.path))
        if event.flags & os.O_TRUNC:
            if event.path in self._history:
                self._history[event.path].is_partial = False
        elif self._appends_blindly(event):
            self._history[event.path].is_partial = True

    def on_failed_lookup(self, path: str) -> bool:
        """Record that the call has not found *path*; return False if only an import has looked."""
        is_import = calling_frame().f_code.co_filename.startswith("<frozen importlib")
        if path not in self._users_files:
            self._uses[path].was_absent = True
            self._history[path].was_absent = True
        elif not is_import:
            self._record_miss(path)
        return not is_import

    def on_file_event(self, event: FileEvent) -> None:
        """Record what a call searches for, reads or removes."""
        self._searches.on_file_event(event)
        path = event.path
        if not self._program.contains(path):
            return
        if event.operation == file_events.OPEN and not event.flags & os.O_WRONLY:
            if self._history[path].is_partial and path in self._users_files:
                self._record_miss(path)
            if path in self._uses and self._uses[path].was_missed:
                self._uses[path].was_read_in_vain = True
        elif event.operation == file_events.DATABASE and self._is_unsent(path):
            # SQLite begins an empty database, which is no substitute for the user's.
            self._history[path].is_partial = True
            self._record_miss(path)
        elif event.operation in _REMOVALS:
            self._on_removal(event.operation, path)

    def on_search_by_shell(self, pattern: str) -> None:
        self._searches.on_file_event(FileEvent(file_events.MATCH, pattern))

    def _record_miss(self, path: str) -> None:
        use = self._uses[path]
        if not use.was_missed:
            use.was_missed = True
            use.traceback = _traceback_to(calling_frame())

    def _on_removal(self, operation: str, path: str) -> None:
        if operation == file_events.REMOVE and not self._is_in_removed(path):
            self._uses[path].was_unlinked = True
        if path not in self._users_files:
            return
        # A single file may be written again, so it is checked when the call ends.  A tree is
        # recorded at once, because its other files stay removed.
        if operation == file_events.REMOVE_TREE:
            self._removed.add(path)
        else:
            self._uses[path].was_removed = True

    def _make_users_directory(self, path: str) -> None:
        """Create the directory *path* if the user has it, or may have it."""
        if not self._program.contains(path) or path_exists(path):
            return
        if self._users_files.has_directory(path) or self._may_be_unlisted(path):
            with suppress(OSError):  # the call's own operation reports it
                os.mkdir(path)  # this is observed too, and so creates the parents first

    def _may_be_unlisted(self, directory: str) -> bool:
        """Whether the user may have *directory*, although the list does not show it."""
        names = self._options.work_directories
        known = tuple(os.path.join(self._program.path_of(name), "") for name in names)
        return bool(known) and not os.path.join(directory, "").startswith(known)

    def _appends_blindly(self, event: FileEvent) -> bool:
        """Whether *event* appends to an unsent file that the call has not looked for."""
        appends = bool(event.flags & os.O_APPEND)
        return appends and self._is_unsent(event.path) and not self._uses[event.path].was_missed

    def _is_unsent(self, path: str) -> bool:
        is_users_file = path in self._users_files and not self._uses[path].was_removed
        return is_users_file and not path_exists(path)

    def _is_in_removed(self, path: str) -> bool:
        """Whether *path* is, or is below, something of the user's that a call has removed."""
        prefixes = tuple(removed + os.sep for removed in list(self._removed))
        return (path + os.sep).startswith(prefixes)

    # Conclusions and reports.

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the call in the ``with`` block has needed an unsent file."""
        self._searches.latest.clear()
        yield
        removed = self._uses.where(lambda use: use.was_removed)
        self._removed.update(path for path in removed if not path_exists(path))
        for path in self._needed_paths():
            raise SlaveError(self._describe_miss(path)).with_traceback(self._uses[path].traceback)

    def _needed_paths(self) -> list[str]:
        """Return the missed files without which the current call's result may be wrong."""
        writes = self._writes
        return [
            path
            for path in self._uses.where(lambda use: use.was_missed)
            if is_needed(
                self._uses[path],
                is_created=writes.exists_or_was_created(path),
                is_continued=self._history[path].is_partial or path in self.returned_files,
                is_begun=path in writes.begun,
            )
        ]

    def _describe_miss(self, path: str) -> str:
        name = self._program.name_of(path)
        if self._is_in_removed(path):
            return (
                f"the call has removed {name}, but it would stay on your computer: remove old "
                "files in the main program"
            )
        return describe_unsent_file(name, path in self.returned_files)

    @property
    def searches(self) -> list[str]:
        """The patterns for which the last call has searched, as with ``glob``."""
        return list(self._searches.latest)

    def was_listed(self, path: str) -> bool:
        """Whether one of the current call's searches matches *path*."""
        name = self._program.name_of(path)
        return any(matches_glob(pattern, name) for pattern in self.searches)

    def looked_for(self) -> list[str]:
        """Return patterns for the files that the last call may have missed."""
        if not self._options.reports:  # several hosts must agree, which they do only on these
            return sorted(map(self._pattern_of, self._needed_paths()))
        absent = self._uses.where(lambda use: use.was_absent)
        paths = [*self._needed_paths(), *self._never_had(absent)]
        return sorted({*map(self._pattern_of, paths), *self.searches})

    def report(self) -> FileReport:
        """Return what all of the job's calls have searched for and changed."""
        name_of = self._program.name_of
        absent = self._never_had(self._history.where(lambda history: history.was_absent))
        return FileReport(
            searched=self._searches.report().searched,
            removed=list(map(name_of, self._removed)),
            absent=[self._pattern_of(p) for p in absent if not p.endswith((".py", ".pyc"))],
        )

    def _never_had(self, paths: list[str]) -> list[str]:
        return [path for path in paths if not self._writes.exists_or_was_created(path)]

    def _pattern_of(self, path: str) -> str:
        return file_events.escape_wildcards(self._program.name_of(path))


def _traceback_to(frame: FrameType | None) -> TracebackType | None:
    """Return a traceback from the call's function down to *frame*."""
    traceback = None
    while frame is not None and not is_in_this_package(frame):
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
        frame = frame.f_back
    return traceback
