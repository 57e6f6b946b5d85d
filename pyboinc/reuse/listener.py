"""Observes what a process reads and changes, and reports it to a recorder.

Python's audit hooks see every file that Python code opens, including in numpy and pandas.
``os_hooks.py`` supplies the events that Python lacks.  An audit hook cannot be removed, so while
PyBOINC's own code runs the listener simply has no recorder.  There are three recorders: for the
program, for its handlers, and for an executor's calls.
"""

from __future__ import annotations

import os
import sys
from _thread import get_ident
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from glob import escape
from importlib.util import source_from_cache
from typing import Any
from urllib.parse import unquote, urlsplit

from pyboinc.jobdir.ownership import is_byproduct_of_run
from pyboinc.reuse import os_hooks
from pyboinc.reuse.call_stack import Requester, current_request
from pyboinc.users_files import is_users_file
from pyboinc.worker.folder_watcher import FolderWatcher

WRITE_FLAGS = os.O_WRONLY | os.O_RDWR

STREAMS = (os_hooks.STANDARD_INPUT, "/dev/fd/", "/proc/self/fd/")
"""Path prefixes of the streams that the shell opened for the program."""


class Recorder:
    """The base class for objects that a listener reports to.  File names are absolute paths."""

    written: set[str]
    """Files that the process wrote itself; reading them is not a dependency."""
    actions: Mapping[str, Callable[..., None]]
    """Callbacks for the extra audit events that only this recorder needs, by event name."""

    def note_read(self, kind: str, name: str) -> None:
        """Called before something is read.

        *kind* is ``files``, ``dates`` (a file's time and size), ``links``, ``folders``,
        ``patterns``, ``code``, or ``variables`` (of the environment).
        """

    def note_relative_name(self, name: str) -> None:
        """Called when a file is opened by a path relative to the working directory."""

    def note_stream(self, name: str) -> None:
        """Called when one of the ``STREAMS`` is read."""

    def note_database(self, name: str) -> None:
        """Called before an SQLite database is opened or created."""

    def note_change(self, name: str) -> None:
        """Called before a file or directory is created or changed."""

    def note_write(self, name: str, reads: bool, appends: bool) -> None:
        """Called before a file is opened for writing."""
        if reads and may_be_data(name):
            self.note_read("files", name)
        self.note_change(name)

    def note_removal(self, name: str) -> None:
        """Called before a file or directory is removed."""
        self.note_change(name)

    def note_rename(self, source: str, target: str) -> None:
        """Called before a file or directory is renamed."""
        self.note_change(target)

    def note_opened(self, files: list[tuple[str, bool]]) -> None:
        """Called with the files that the kernel saw opened, as (path, was changed) pairs."""


class Listener:
    """Translates a process's audit events into calls on its ``recorder``, if it has one."""

    def __init__(self, recorder: Recorder | None = None) -> None:
        self.recorder = recorder
        self._folder_watcher: FolderWatcher | None = None
        self._folders_seen: set[str] = set()
        self._paused_threads: set[int] = set()  # threads that are running PyBOINC's own code
        # Each callback receives the recorder, followed by the event's arguments.
        self._actions: dict[str, Callable[..., None]] = {
            "open": _on_open,
            "os.listdir": self._on_listing,
            "os.scandir": self._on_listing,
            "glob.glob/2": _on_glob,
            "pathlib.Path.glob": _on_path_glob,
            "pathlib.Path.rglob": _on_path_rglob,
            "pathlib.Path.walk": _on_path_walk,
            "sqlite3.connect": _on_database,
            "os.mkdir": _on_mkdir,
            "os.remove": _on_removal,
            "os.rmdir": _on_removal,
            "os.rename": _on_rename,
            os_hooks.STAT_CALLED: self._on_stat,
            os_hooks.LINK_READ: _on_link,
            os_hooks.VARIABLE_READ: _on_variable,
            os_hooks.INPUT_READ: _on_input,
        }

    def install(self) -> None:
        """Start observing this process."""
        sys.addaudithook(self._dispatch)
        os_hooks.report_to(self._dispatch)

    def _dispatch(self, event: str, arguments: tuple[Any, ...]) -> None:
        recorder = self.recorder
        if recorder is None or not (event in self._actions or event in recorder.actions):
            return
        thread = get_ident()
        if thread in self._paused_threads:
            return
        self._paused_threads.add(thread)
        try:
            if event in self._actions:
                self._actions[event](recorder, *arguments)
            else:
                recorder.actions[event](*arguments)
        except Exception:  # noqa: BLE001  # raising would abort the program's own operation
            pass
        finally:
            self._paused_threads.remove(thread)

    @contextmanager
    def reporting_to(self, recorder: Recorder | None) -> Iterator[None]:
        """Report to *recorder* inside this context."""
        before = self._switch_to(recorder)
        try:
            yield
        finally:
            self._switch_to(before)

    def _switch_to(self, recorder: Recorder | None) -> Recorder | None:
        """Flush pending kernel events to the current recorder, then replace and return it."""
        before, self.recorder = self.recorder, None
        files = [*self._folder_watcher.read_events()] if self._folder_watcher else []
        if before is not None and files:
            before.note_opened(files)
        self.recorder = recorder
        return before

    def paused(self) -> AbstractContextManager[None]:
        """Record nothing inside this context, which is meant for PyBOINC's own work."""
        return self.reporting_to(None)

    @contextmanager
    def paused_in_this_thread(self) -> Iterator[None]:
        """Ignore this thread inside this context, but keep recording the others."""
        thread = get_ident()
        is_outermost = thread not in self._paused_threads
        self._paused_threads.add(thread)
        try:
            yield
        finally:
            if is_outermost:
                self._paused_threads.discard(thread)

    def watch_folder(self, folder: str) -> None:
        """Also detect the files that C libraries or other programs open under *folder*.

        Other directories are added as soon as the program first asks about something in them.
        """
        with self.paused_in_this_thread():
            self._folder_watcher = FolderWatcher([folder])
            self._folder_watcher.start(watch_writes=True)
            self._folders_seen = {folder}

    def watch_folder_of(self, name: str) -> None:
        """Also watch *name* if it is a directory, or else its parent."""
        folder = name if os.path.isdir(name) else os.path.dirname(name)
        if self._folder_watcher is not None and folder not in self._folders_seen:
            self._folders_seen.add(folder)
            if may_be_data(folder):
                self._folder_watcher.watch(folder, watch_writes=True)

    def _on_listing(self, recorder: Recorder, path: Any = None) -> None:
        if isinstance(path, int):
            path = os.readlink(f"/proc/self/fd/{path}")
        name = absolute(path or ".")
        self.watch_folder_of(name)
        # When glob lists a directory, only the matches of its pattern are a dependency.
        if may_be_data(name) and not current_request().is_search:
            recorder.note_read("folders", name)

    def _on_stat(self, recorder: Recorder, path: Any) -> None:
        """Handle a query for a file's existence, size or modification time."""
        if isinstance(path, int):
            return
        name = absolute(path)
        if name in recorder.written or not may_be_data(name):
            return
        self.watch_folder_of(name)
        request = current_request()
        if request.requester == Requester.NOBODY:
            return
        if request.requester == Requester.PACKAGE and os.path.isfile(name):
            recorder.note_read("files", name)  # the package may go on to read it in C
        elif os.path.isdir(name) or request.is_existence_test:
            recorder.note_read("patterns", escape(name))
        else:
            recorder.note_read("dates", name)


def _on_open(recorder: Recorder, path: Any, mode: str | None, flags: int) -> None:
    if path == 0:  # the descriptor of standard input
        name = os_hooks.STANDARD_INPUT
    elif isinstance(path, int):
        return
    else:
        name = absolute(path)
        if not os.path.isabs(path):
            recorder.note_relative_name(name)
    is_write = flags & WRITE_FLAGS if mode is None else set(mode) & set("wax+")
    if is_write:
        if not current_request().is_import:
            reads = not flags & (os.O_WRONLY | os.O_CREAT)  # mode "r+", which numpy.memmap uses
            recorder.note_write(name, reads, appends="a" in (mode or ""))
    elif name.startswith(STREAMS):
        recorder.note_stream(name)
    elif name.endswith((".py", ".pyc")):
        source = source_from_cache(name) if name.endswith(".pyc") else name
        if is_users_file(source):
            recorder.note_read("code", source)
    elif name not in recorder.written and may_be_data(name):
        # A hidden file may just be a package's cache or settings.
        is_for_program = "/." not in name or current_request().requester != Requester.NOBODY
        if is_for_program:
            recorder.note_read("files", name)


def _on_input(recorder: Recorder) -> None:
    recorder.note_stream(os_hooks.STANDARD_INPUT)


def _on_mkdir(recorder: Recorder, path: Any, *_: Any) -> None:
    recorder.note_change(absolute(path))


def _on_removal(recorder: Recorder, path: Any, *_: Any) -> None:
    recorder.note_removal(absolute(path))


def _on_rename(recorder: Recorder, source: Any, target: Any, *_: Any) -> None:
    recorder.note_rename(absolute(source), absolute(target))


def _on_glob(recorder: Recorder, pattern: Any, recursive: bool, root_dir: Any, *_: Any) -> None:
    _on_path_glob(recorder, root_dir, pattern)


def _on_path_walk(recorder: Recorder, folder: Any, *_: Any) -> None:
    _on_path_glob(recorder, folder, "**")


def _on_path_rglob(recorder: Recorder, folder: Any, pattern: Any) -> None:
    _on_path_glob(recorder, folder, f"**/{pattern}")


def _on_path_glob(recorder: Recorder, folder: Any, pattern: Any) -> None:
    start = escape(absolute(folder or "."))  # a * in the directory's name is not a wildcard
    name = os.path.normpath(os.path.join(start, os.fsdecode(pattern)))
    if may_be_data(name):
        recorder.note_read("patterns", name)


def _on_database(recorder: Recorder, database: Any) -> None:
    address = os.fsdecode(database)
    if address.startswith("file:"):  # as in "file:done.db?mode=ro"
        address = unquote(urlsplit(address).path)
    if address not in ("", ":memory:") and may_be_data(absolute(address)):
        recorder.note_database(os.path.realpath(address))


def _on_link(recorder: Recorder, path: Any) -> None:
    """Handle a readlink, unless the link is the working directory or one of its parents."""
    name = absolute(path)
    if may_be_data(name) and not f"{os.getcwd()}/".startswith(f"{name}/"):
        recorder.note_read("links", name)


def _on_variable(recorder: Recorder, name: str) -> None:
    if current_request().requester != Requester.NOBODY:
        recorder.note_read("variables", name)


def absolute(path: Any) -> str:
    """Return *path* (str, bytes or path-like) as an absolute str, without resolving links."""
    return os.path.abspath(os.fsdecode(path))


def may_be_data(name: str) -> bool:
    """Whether calls may depend on this file as data; Python files are compared as code."""
    is_code = name.endswith((".py", ".pyc"))
    return not is_code and not is_byproduct_of_run(name) and is_users_file(name)


LISTENER = Listener()
"""The listener for the program's own process."""
