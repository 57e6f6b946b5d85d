"""Observes how a job's Python code opens files for writing, to tell appends from other writes.

An append is returned as the bytes that were added, so that the appends of all calls end up in the
user's file.  What a call does first decides how a file is returned:

================================================  ===============  =========================
The call                                          The file is in   It is returned as
================================================  ===============  =========================
appends to the file                               ``offsets``      the added bytes
finds it missing or empty, and appends to it      ``begun``        a header and added bytes
overwrites, updates, renames or removes it        neither          a whole file
================================================  ===============  =========================

The last row also ends an earlier append.  A file that the initializer creates counts as *begun*.
"""

from __future__ import annotations

import builtins
import os
import weakref
from functools import partial
from typing import Any, Callable, Mapping

from pyboinc import file_events, process_hooks
from pyboinc.file_events import FileEvent
from pyboinc.slave.calls import UnsuitableHost
from pyboinc.slave.calls.observers.path_uses import ObservedUse, PathHistory, RecordsByPath
from pyboinc.slave.files import problem_on_windows, read_bytes
from pyboinc.slave.portable_paths import relative_name
from pyboinc.slave.stamps import Stamp, path_exists

IS_HOOK_MODULE = True  # see `process_hooks.walk_stack`


class FileWrites:
    """Tracks the writes below *root*."""

    def __init__(self, root: str) -> None:
        self._root = os.path.join(root, "")
        self.uses = RecordsByPath(ObservedUse)
        self.history = RecordsByPath(PathHistory)
        self.offsets: dict[str, int] = {}
        """For each file that is appended to, the position at which its unreturned part begins."""
        self.streams: set[str] = set()
        """The files that were ever opened only to write, and so may still grow."""
        self.begun: set[str] = set()
        """The files that this job has begun, and has not returned yet."""
        self.found: Mapping[str, Stamp | None] | None = None
        """Each file's stamp before the current call, which the collector of files provides."""
        self.possible_outputs: Mapping[str, Stamp | None] = {}
        """The sent files that count as inputs only if a call reads them before they change."""
        self.has_started_program = False
        self._problem_with_name = ""

    def install(self) -> None:
        # A call may test for an empty file with ``file.tell() == 0``.
        process_hooks.wrap(builtins, "open", self._open_observed)

    def exists_or_was_created(self, path: str) -> bool:
        """Whether *path* exists, or the job's Python code has ever created it."""
        return self.history[path].was_created or path_exists(path)

    def begin_call(self) -> None:
        self.uses.clear()

    def begin_initializer(self) -> None:
        """Skip what the script's import has appended; the user's own run has appended it too."""
        self.begin_call()
        for path in self.offsets:
            self.offsets[path] = _size(path)

    def end_initializer(self) -> None:
        self.begun.update(self.uses.where(lambda use: use.was_overwritten))

    def take_appended(self, path: str) -> bytes:
        """Return what has been added to the file since this was last called for it."""
        content = read_bytes(path)[self.offsets[path] :]
        self.offsets[path] += len(content)
        return content

    def require_valid_names(self) -> None:
        """Raise if a call has written to a name that is invalid or reserved on Windows."""
        if self._problem_with_name:
            raise UnsuitableHost(self._problem_with_name)

    def on_file_event(self, event: FileEvent) -> None:
        path = event.target or event.path
        if not path.startswith(self._root):
            return
        if event.operation == file_events.OPEN:
            self._on_open(event)
        elif event.operation in (file_events.RENAME, file_events.REMOVE):
            self.offsets.pop(event.path, None)
            self._on_overwrite(path)
            if event.target:
                self._on_write(path)
        elif event.operation == file_events.STAT:
            self._on_size_check(path)

    def on_append(self, path: str) -> None:
        """Record that Python code or a shell is about to append to *path*."""
        if not path.startswith(self._root) or path in self.offsets or path in self.begun:
            return
        if self.uses[path].was_looked_for:
            self.begun.add(path)
        elif not self.uses[path].was_overwritten and self._is_as_found(path):
            self.offsets[path] = _size(path)

    def _on_open(self, event: FileEvent) -> None:
        path = event.path
        if event.flags & os.O_CREAT:
            self.history[path].was_created = True
        if event.flags & os.O_APPEND:
            self.on_append(path)
        elif event.flags & (os.O_TRUNC | os.O_EXCL):
            self._on_overwrite(path)
        else:
            if event.writes:  # it is updated in place, so its end is not all that changes
                self.offsets.pop(path, None)
            if path in self.possible_outputs and self.possible_outputs[path] == Stamp.of(path):
                self.uses[path].was_read = True
        if event.flags & os.O_WRONLY:
            self.streams.add(path)
        if event.writes:
            self._on_write(path)

    def _on_write(self, path: str) -> None:
        self.uses[path].was_written = True
        name = relative_name(path, self._root)
        if os.name == "nt" and (problem := problem_on_windows(name)):
            self._problem_with_name = f"a call writes {os.path.basename(name)!r}, but {problem}"

    def _on_overwrite(self, path: str) -> None:
        self.offsets.pop(path, None)
        self.begun.discard(path)
        self.uses[path].was_overwritten = True

    def _is_as_found(self, path: str) -> bool:
        """Whether the file is unchanged since the call began; a subprocess writes unobserved."""
        stamp = Stamp.of(path)
        return stamp is None or self.found is None or stamp == self.found.get(path)

    def _open_observed(
        self, real_open: Callable[..., Any], file: Any, mode: str = "r", *args: Any, **kwargs: Any
    ) -> Any:
        """Replace ``open``: watch ``tell`` on an empty file that is opened for appending."""
        stream = real_open(file, mode, *args, **kwargs)
        path = file_events.path_of(file) if "a" in mode else None
        if path and self.offsets.get(path) == 0:
            # A strong reference would keep a stream open that the call has merely dropped.
            vars(stream)["tell"] = partial(self._tell, path, weakref.ref(stream))
        return stream

    def _tell(self, path: str, stream: Callable[[], Any]) -> int:
        position: int = type(stream()).tell(stream())
        if not position:
            self._on_size_check(path)
        return position

    def _on_size_check(self, path: str) -> None:
        """Count an empty file as begun, because a call that checks its size may add a header."""
        if self.offsets.get(path) == 0 and not _size(path):
            del self.offsets[path]
            self.begun.add(path)


def _size(path: str) -> int:
    stamp = Stamp.of(path)
    return stamp.size if stamp else 0
