"""Fails a call that looks for a file which exists on the user's computer but was not sent.

A call that treats such a file as optional would silently return another result.  The archive lists
the user's files by hash, so volunteers are not shown their names.  Listings and removals cannot be
judged here, so they are collected for a ``FileReport``.  A directory of the user's is created as
soon as a call writes to it.

A file's placeholder (``placeholders.py``) is removed when Python code asks for that file by name.

The list has at most 100,000 files, and no hidden ones.  A call that misses a file and then creates
it succeeds, unless that file is among the last 2,000 that this run has returned.
"""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
from functools import wraps
from hashlib import sha256
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any, Callable, Iterator, Sequence

from pyboinc import file_events, process_hooks
from pyboinc.errors import SlaveError
from pyboinc.slave.calls.callers import is_in_this_package
from pyboinc.slave.calls.files.output_patterns import matches_glob
from pyboinc.slave.calls.observers.placeholders import Placeholders
from pyboinc.slave.file_report import FileReport, FileSearches, calling_frame, observer_modules
from pyboinc.slave.files_left import is_log_file
from pyboinc.slave.portable_paths import relative_name
from pyboinc.slave.stamps import Stamp

UNSENT_FILES_ATTACHMENT = "unsent files"
"""The attachment of a job with the hashes of files that are newer than its archive."""

MAX_LOCAL_FILES = 100_000
"""The most names of the user's files that an archive lists."""

PASS_PATH = "pass each call the paths of its files, as arguments"

_HASH_BYTES = 8
_AUDITED_LOOKUPS = file_events.OPEN, file_events.DATABASE, file_events.LIST
_REMOVALS = file_events.REMOVE, file_events.RENAME, file_events.REMOVE_TREE
# These functions raise no audit event (see sys.addaudithook), so they are wrapped.  Wrapping
# ``os.stat`` alone is not enough: on some systems and versions, the others do not call it.
_OTHER_LOOKUPS = (
    (os, ("stat", "access")),
    (os.path, ("exists", "isfile", "isdir")),
    (Path, ("exists", "is_file", "is_dir")),
)

observer_modules.add(__name__)


def hash_of_name(name: str) -> bytes:
    return sha256(name.encode("utf-8", "backslashreplace")).digest()[:_HASH_BYTES]


def hash_of_directory(name: str) -> bytes:
    return hash_of_name(name + "/")


def split_hashes(hashes: bytes) -> set[bytes]:
    return {hashes[start : start + _HASH_BYTES] for start in range(0, len(hashes), _HASH_BYTES)}


def describe_unsent_file(name: str, was_returned: bool = False) -> str:
    """A file that *was_returned* by an earlier call may not exist when ``include`` is matched."""
    include = f"give the pool include=[{os.path.dirname(name) or name!r}]"
    return (
        f"the call looked for {name}, which exists on your computer but was not sent: "
        f"{PASS_PATH if was_returned else include}"
    )


class UnsentFiles:
    """Detects lookups of files that the user has, but that were not sent with the job.

    *hashes* is the concatenated :func:`hash_of_name` of the user's files, whose names are relative
    to *directory*.  All of the job's files are below *root*, which is that directory by default.
    *returned* has the hashes of the files that earlier calls of this run have returned.
    """

    def __init__(
        self,
        hashes: bytes,
        directory: str,
        root: str = "",
        returned: bytes = b"",
        placeholders: Placeholders | None = None,
    ) -> None:
        self._placeholders = placeholders
        self._returned = split_hashes(returned)
        self._hashes = split_hashes(hashes) | self._returned
        self._directory = directory
        # The unsent files that the current call has looked for, each with the place where it did
        # so.
        self._missed: dict[str, TracebackType | None] = {}
        self._created: set[str] = set()
        self._searches = FileSearches({root or directory: directory})
        self._is_in_call = False
        self._removed: set[str] = set()
        self._removed_by_call: set[str] = set()
        self._unlinked_by_call: set[str] = set()
        self._extended: set[str] = set()
        self._root = os.path.join(root or directory, "")
        self._absent: set[str] = set()
        self._absent_in_call: set[str] = set()
        self.partial_files: set[str] = set()
        """The user's files of which this host has only what its calls have appended."""
        self.on_test: Callable[[str], None] = lambda path: None
        """Called with each path that Python code examines without opening it."""
        self.on_absent: Callable[[str], None] = lambda path: None
        """Called with each path that a call looks for in vain."""
        self.on_outside: Callable[[str], None] = lambda path: None
        """Called with each path outside *root* that a call looks for."""
        self.is_begun: Callable[[str], bool] = lambda path: False
        """Whether a call has looked for a file only to know whether it needs a header."""
        self.known_directories: Sequence[str] = ()
        """If given, any directory outside these is assumed to exist on the user's computer."""
        self._failed_reads: set[str] = set()

    def install(self) -> None:
        """Observe lookups from now on.

        Call this before the user's script is imported: after ``from os.path import exists``, the
        script would keep the function without its wrapper.
        """
        if not self._hashes:
            return
        others = file_events.MATCH, file_events.MAKE_DIRECTORY
        file_events.add_hook(self._on_file_event, *others, *_AUDITED_LOOKUPS, *_REMOVALS)
        for owner, names in _OTHER_LOOKUPS:
            for name in names:
                process_hooks.replace(owner, name, self._wrap_lookup(getattr(owner, name)))

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the body looks for an unsent file.

        It may create an earlier run's file again, but not one that an earlier call has returned:
        it would have continued from that.
        """
        self._missed.clear()
        self._absent_in_call.clear()
        self._failed_reads.clear()
        self._searches.latest.clear()
        self._removed_by_call.clear()
        self._unlinked_by_call.clear()
        self._is_in_call = True
        try:
            yield
        finally:
            self._is_in_call = False
        self._removed.update(path for path in self._removed_by_call if not path_exists(path))
        for path in self._needed_paths():
            name = relative_name(path, self._directory)
            raise SlaveError(self._describe_miss(path, name)).with_traceback(self._missed[path])

    def _needed_paths(self) -> list[str]:
        """Return the missed files that the call has not simply created again."""

        def is_needed(path: str) -> bool:
            if self.is_begun(path) and path not in self._failed_reads:
                return False
            is_created = path in self._created or path_exists(path)
            is_continued = path in self.partial_files or self._is_among(self._returned, path)
            return is_continued or not is_created

        return list(filter(is_needed, list(self._missed)))

    def was_looked_for(self, path: str) -> bool:
        """Whether the current call has found *path* missing."""
        return path in self._missed or path in self._absent_in_call

    def add_search(self, pattern: str) -> None:
        """Report an absolute glob *pattern* that a shell expands."""
        self._searches.on_file_event(file_events.FileEvent(file_events.MATCH, pattern))

    def was_created(self, path: str) -> bool:
        return path in self._created

    def was_returned(self, path: str) -> bool:
        """Whether an earlier call of this run has returned *path*."""
        return self._is_among(self._returned, path)

    def missed_by_call(self) -> list[str]:
        """Return patterns for the user's files whose absence has failed the last call."""
        return sorted(map(self._pattern_of, self._needed_paths()))

    def searches_of_call(self, counts_created: bool) -> list[str]:
        """Return patterns for all that the last call may have missed."""
        paths = {*self._missed, *self._absent_in_call}
        if not counts_created:
            absent = (
                path for path in self._absent_in_call - self._created if not path_exists(path)
            )
            paths = {*self._needed_paths(), *absent}
        return sorted({*map(self._pattern_of, paths), *self._searches.latest})

    @property
    def latest_searches(self) -> list[str]:
        """The patterns for which the last call has searched, as with ``glob``."""
        return list(self._searches.latest)

    def _pattern_of(self, path: str) -> str:
        return file_events.escape_wildcards(relative_name(path, self._directory))

    def _is_in_removed(self, path: str) -> bool:
        return (path + os.sep).startswith(tuple(each + os.sep for each in list(self._removed)))

    def _describe_miss(self, path: str, name: str) -> str:
        if self._is_in_removed(path):
            return (
                f"the call has removed {name}, but it would stay on your computer: remove old "
                "files in the main program"
            )
        return describe_unsent_file(name, self.was_returned(path))

    def report(self) -> FileReport:
        removed = [relative_name(path, self._directory) for path in self._removed]
        extended = [relative_name(path, self._directory) for path in self._extended]
        data_files = [name for name in extended if not is_log_file(name)]
        absent = [
            self._pattern_of(path)
            for path in self._absent - self._created
            if not (path_exists(path) or path.endswith((".py", ".pyc")))
        ]
        return FileReport(self._searches.report().searched, removed, data_files, absent)

    def _wrap_lookup(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a wrapper of *function* that reports the path in its first argument."""

        @wraps(function)
        def observed(*arguments: Any, **keywords: Any) -> Any:
            if arguments and (path := file_events.path_of(arguments[0], keywords.get("dir_fd"))):
                if self._is_in_call:
                    self.on_test(path)
                self._on_lookup(path, creates=False)
            return function(*arguments, **keywords)

        return observed

    def _on_file_event(self, event: file_events.FileEvent) -> None:
        is_new_directory = event.operation == file_events.MAKE_DIRECTORY
        if event.flags & os.O_CREAT or event.target or is_new_directory:
            self._make_users_directory(os.path.dirname(event.target or event.path))
        if event.operation == file_events.OPEN:
            self._follow_partial_file(event)
        if event.operation in _AUDITED_LOOKUPS:
            self._on_lookup(event.path, bool(event.flags & os.O_CREAT), event.writes)
        if not self._is_in_call:
            return
        if event.operation == file_events.REMOVE and not self._is_in_removed(event.path):
            self._unlinked_by_call.add(event.path)
        self._searches.on_file_event(event)
        if event.operation == file_events.OPEN and not event.flags & os.O_WRONLY:
            self._failed_reads |= {event.path} & self._missed.keys()
        if self._extends_unsent_file(event):
            self._extended.add(event.path)
        if event.operation in _REMOVALS and self._is_among(self._hashes, event.path):
            # A file that is written again is not removed in the end, but a directory's others are.
            is_tree = event.operation == file_events.REMOVE_TREE
            (self._removed if is_tree else self._removed_by_call).add(event.path)

    def _make_users_directory(self, path: str) -> None:
        if path.startswith(self._root) and not path_exists(path):
            name = relative_name(path, self._directory)
            with suppress(OSError):  # the call's own operation reports it
                if hash_of_directory(name) in self._hashes or self._is_unknown_directory(path):
                    os.mkdir(path)  # this event makes its parents first

    def _is_unknown_directory(self, path: str) -> bool:
        known = tuple(os.path.join(directory, "") for directory in self.known_directories)
        return bool(known) and not os.path.join(path, "").startswith(known)

    def _follow_partial_file(self, event: file_events.FileEvent) -> None:
        """Count it as a miss if a call reads a file of which it has only the end."""
        is_blind_append = event.flags & os.O_APPEND and event.path not in self._missed
        if event.flags & os.O_TRUNC:
            self.partial_files.discard(event.path)
        elif is_blind_append and self._is_unsent(event.path):
            self.partial_files.add(event.path)
        is_read = self._is_in_call and not event.flags & os.O_WRONLY
        if (
            is_read
            and event.path in self.partial_files
            and self._is_among(self._hashes, event.path)
        ):
            self._missed.setdefault(event.path, _traceback_to(calling_frame()))

    def _extends_unsent_file(self, event: file_events.FileEvent) -> bool:
        """Python's appends do not count, because they arrive as appends."""
        return event.operation == file_events.DATABASE and self._is_unsent(event.path)

    def _is_unsent(self, path: str) -> bool:
        is_users = self._is_among(self._hashes, path) and path not in self._removed_by_call
        return is_users and not path_exists(path)

    def _is_among(self, hashes: set[bytes], path: str) -> bool:
        if not path.startswith(self._root):
            return False
        with suppress(ValueError):  # no usable path
            return hash_of_name(relative_name(path, self._directory)) in hashes
        return False

    def _on_lookup(self, path: str, creates: bool, writes: bool = False) -> None:
        if not path.startswith(self._root):
            if self._is_in_call and not creates:
                self.on_outside(path)
            return
        if self._is_in_call and self._placeholders and self._placeholders.is_at(path):
            if not (creates or writes) and self._was_listed(path):
                return  # a listed file must not vanish; its search is reported, and so is a read
            self._placeholders.remove(path, is_for_write=creates or writes)
        if creates:
            self._created.add(path)
        elif self._is_in_call and not (path_exists(path) or path in self._unlinked_by_call):
            self._on_failed_lookup(path)

    def _was_listed(self, path: str) -> bool:
        name = relative_name(path, self._directory)
        return any(matches_glob(pattern, name) for pattern in self.latest_searches)

    def _on_failed_lookup(self, path: str) -> None:
        caller = calling_frame()
        # The import system looks for files while it searches sys.path.
        is_import = caller.f_code.co_filename.startswith("<frozen importlib")
        if not self._is_among(self._hashes, path):
            self._absent.add(path)
            self._absent_in_call.add(path)
        elif path not in self._missed and not is_import:
            self._missed[path] = _traceback_to(caller)
        if not is_import:
            self.on_absent(path)


def path_exists(path: str) -> bool:
    """Like ``os.path.lexists``, but false for a placeholder.  It calls no wrapped function."""
    with suppress(ValueError):
        return Stamp.of(path) is not None
    return False


def _traceback_to(frame: FrameType | None) -> TracebackType | None:
    """Return a traceback from the call's function down to *frame*."""
    traceback = None
    while frame is not None and not is_in_this_package(frame):
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
        frame = frame.f_back
    return traceback
