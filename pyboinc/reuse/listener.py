"""Observes which files and environment variables a process uses, and reports them to a recorder.

The recorders (``recorder.py``) store the reports for the program, or for a pool's call that is
tried before it goes to hosts.  ``process_hooks.py`` reports every file that Python code opens,
examines, lists or removes, and ``os_hooks.py`` adds environment variables and stdin.

A subscription cannot be ended.  Instead, the listener is paused while PyBOINC's own code runs.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from glob import escape
from importlib.util import source_from_cache
from typing import Any

from pyboinc import file_events, process_hooks, system
from pyboinc.file_events import FileEvent, path_of
from pyboinc.reuse import os_hooks
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.recorder import RECORDER_EVENTS, Recorder, is_hidden_path, may_be_data
from pyboinc.utils.introspection.user_code import is_stdlib_file, is_users_file
from pyboinc.worker.reads.call_stack import LOOKUPS, CallStack, Requester

STREAMS = (os_hooks.STANDARD_INPUT, *system.DESCRIPTOR_DIRECTORIES)
"""Path prefixes of the streams that the shell opened for the program."""

current_request = CallStack(is_stdlib_file, is_users_file).current_request
"""Returns who has caused the current event, judging by the call stack: the user's code, a package,
or ``Requester.NOBODY``.  The last stands for PyBOINC, an import, or the standard library acting on
its own behalf."""


class Listener:
    """Translates a process's events into calls on its ``recorder``, if it has one."""

    def __init__(self, recorder: Recorder | None = None) -> None:
        self.recorder = recorder
        # Keep a reference, because this module's globals may be None while the interpreter exits.
        self._is_finalizing = sys.is_finalizing
        self._pause = process_hooks.ThreadPause()  # while a thread runs PyBOINC's own code
        self._file_callbacks: dict[str, Callable[[Recorder, FileEvent], None]] = {
            file_events.OPEN: _on_open,
            file_events.TRUNCATE: _on_open,  # like opening it for an update
            file_events.DATABASE: _on_database,
            **dict.fromkeys(LOOKUPS, self._on_lookup),
            file_events.MAKE_DIRECTORY: _on_new_directory,
            file_events.REMOVE: _on_removal,
            file_events.REMOVE_DIRECTORY: _on_removal,
            file_events.RENAME: _on_rename,
        }
        # Each callback receives the recorder, followed by the event's arguments.
        self._callbacks: dict[str, Callable[..., None]] = {
            **{
                name: partial(self._on_file_event, name)
                for name in file_events.events_of(*self._file_callbacks)
            },
            process_hooks.LINK_READ: _on_readlink,
            os_hooks.VARIABLE_READ: _on_variable,
            os_hooks.INPUT_READ: lambda recorder: recorder.on_stream(os_hooks.STANDARD_INPUT),
        }

    def install(self) -> None:
        process_hooks.subscribe(self._dispatch, *self._callbacks, *RECORDER_EVENTS)
        os_hooks.install()

    def _dispatch(self, event: str, arguments: tuple[Any, ...]) -> None:
        recorder = self.recorder
        if recorder is None or self._is_finalizing() or self._pause.depth:
            return
        try:
            with self._pause:  # the recorder itself reads files
                if event in self._callbacks:
                    self._callbacks[event](recorder, *arguments)
                elif event in recorder.audit_hooks:
                    recorder.audit_hooks[event](*arguments)
        except Exception:  # noqa: BLE001  # raising would abort the program's own operation
            pass

    @contextmanager
    def reporting_to(self, recorder: Recorder | None) -> Iterator[None]:
        """Send all events to *recorder* inside this context."""
        previous = self.recorder
        self.recorder = recorder
        try:
            yield
        finally:
            self.recorder = previous

    def paused(self) -> AbstractContextManager[None]:
        """Record nothing in any thread inside this context, which is for PyBOINC's own work."""
        return self.reporting_to(None)

    def paused_in_this_thread(self) -> AbstractContextManager[None]:
        """Ignore this thread inside this context, but keep recording all other threads."""
        return self._pause

    def _on_file_event(self, name: str, recorder: Recorder, *arguments: Any) -> None:
        if event := file_events.decode(name, arguments):
            self._file_callbacks[event.operation](recorder, event)
        elif name == "open" and arguments[0] == 0:  # the descriptor of standard input
            recorder.on_stream(os_hooks.STANDARD_INPUT)

    def _on_lookup(self, recorder: Recorder, event: FileEvent) -> None:
        """Handle a listing, a glob, or a query for a file's existence, size or date."""
        path = event.path
        is_query = event.operation == file_events.STAT
        if (is_query and path in recorder.written) or not may_be_data(path):
            return
        request = current_request()
        kind = request.kind_of_lookup(event)
        if kind is ReadKind.EXISTENCE:
            # Record existence as the matches of a glob pattern that can match only this path.
            recorder.on_read(ReadKind.MATCHES, escape(path))
        elif kind is not None:
            recorder.on_read(kind, path)


def _on_open(recorder: Recorder, event: FileEvent) -> None:
    if not os.path.isabs(event.name):
        recorder.on_relative_path(event.path)
    if not event.writes:
        _on_open_for_reading(recorder, event.path)
    elif not current_request().is_import:  # an import writes only .pyc files
        also_reads = not event.flags & (os.O_WRONLY | os.O_CREAT)  # mode "r+", as in numpy.memmap
        recorder.on_write(event.path, also_reads, appends=bool(event.flags & os.O_APPEND))


def _on_open_for_reading(recorder: Recorder, path: str) -> None:
    if path.startswith(STREAMS):
        recorder.on_stream(path)
    elif path.endswith((".py", ".pyc")):
        source = source_from_cache(path) if path.endswith(".pyc") else path
        if not is_users_file(source):
            return
        if current_request().is_quoting:
            recorder.on_quoted_source(source)
        else:
            recorder.on_read(ReadKind.CODE, source)
    elif path not in recorder.written and may_be_data(path):
        # A hidden file may just be a package's cache or settings, so it is not recorded if an
        # import reads it, or the standard library does so on its own behalf.
        is_for_program = (
            not is_hidden_path(path) or current_request().attributed_to != Requester.NOBODY
        )
        if is_for_program:
            recorder.on_read(ReadKind.CONTENT, path)


def _on_new_directory(recorder: Recorder, event: FileEvent) -> None:
    recorder.on_new_directory(event.path)


def _on_removal(recorder: Recorder, event: FileEvent) -> None:
    recorder.on_removal(event.path)


def _on_rename(recorder: Recorder, event: FileEvent) -> None:
    recorder.on_rename(event.path, event.target)


def _on_database(recorder: Recorder, event: FileEvent) -> None:
    # A missing database that is opened read-only is not created, so this is just a failed read.
    if not event.writes and not os.path.exists(event.path):
        _on_open_for_reading(recorder, event.path)
    elif may_be_data(event.path):
        recorder.on_database(os.path.realpath(event.name))


def _on_readlink(recorder: Recorder, link: Any, dir_fd: int | None) -> None:
    path = path_of(link, dir_fd)
    leads_to_working_directory = f"{os.getcwd()}/".startswith(f"{path}/")
    if path and may_be_data(path) and not leads_to_working_directory:
        recorder.on_read(ReadKind.LINK_TARGET, path)


def _on_variable(recorder: Recorder, name: str) -> None:
    if current_request().attributed_to != Requester.NOBODY:
        recorder.on_read(ReadKind.ENVIRONMENT, name)


LISTENER = Listener()
"""The listener for the program's own process."""
