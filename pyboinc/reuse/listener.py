"""Hears what a process reads and changes, and tells a recorder.

Python reports each file that it opens to audit hooks, also if numpy or pandas open it.  What Python
does not report comes from ``os_hooks.py``.  A hook can't be removed, so the listener has no
recorder while PyBOINC itself is at work.  There are three recorders: for the program, for its
handlers, and for the calls of a pool.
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

from pyboinc.jobdir.ownership import is_left_by_runs
from pyboinc.reuse import os_hooks
from pyboinc.reuse.call_stack import Requester, current_request
from pyboinc.users_files import is_users_file
from pyboinc.worker.folder_watcher import FolderWatcher

WRITE_FLAGS = os.O_WRONLY | os.O_RDWR

STREAMS = (os_hooks.STANDARD_INPUT, "/dev/fd/", "/proc/self/fd/")
"""Begin the names of what the shell has opened for the program."""


class Recorder:
    """The base class of what a listener reports to; names of files are absolute paths."""

    written: set[str]
    """Files that the process has written, so that it does not count if it reads them."""
    actions: Mapping[str, Callable[..., None]]
    """What to call for audit events that only this recorder wants, with their arguments."""

    def note_read(self, kind: str, name: str) -> None:
        """Take note of what is about to be read.

        The *kind* is ``files``, ``dates`` (for the time and size of a file), ``links``,
        ``folders``, ``patterns``, ``code``, or ``variables`` (of the environment).
        """

    def note_relative_name(self, name: str) -> None:
        """Take note that a file is opened by a name that begins in the working directory."""

    def note_stream(self, name: str) -> None:
        """Take note that one of the ``STREAMS`` is read."""

    def note_database(self, name: str) -> None:
        """Take note of an SQLite database that is about to be opened, or made."""

    def note_change(self, name: str) -> None:
        """Take note of a file or folder that is about to be made or changed."""

    def note_write(self, name: str, reads: bool, appends: bool) -> None:
        """Take note of a file that is about to be opened for writing."""
        if reads and may_be_data(name):
            self.note_read("files", name)
        self.note_change(name)

    def note_removal(self, name: str) -> None:
        """Take note of a file or folder that is about to be removed."""
        self.note_change(name)

    def note_rename(self, source: str, target: str) -> None:
        """Take note of a file or folder that is about to be renamed."""
        self.note_change(target)

    def note_opened(self, files: list[tuple[str, bool]]) -> None:
        """Take note of files that the kernel has seen opened, and whether they were changed."""


class Listener:
    """Turns what a process does into notes for its ``recorder``, if it has one."""

    def __init__(self, recorder: Recorder | None = None) -> None:
        self.recorder = recorder
        self._files_opened: FolderWatcher | None = None
        self._folders_seen: set[str] = set()
        self._busy_threads: set[int] = set()  # those in which PyBOINC is at work, not the program
        # What is called for an event, with the recorder and the arguments of that event.
        self._actions: dict[str, Callable[..., None]] = {
            "open": _on_open,
            "os.listdir": self._on_listing,
            "os.scandir": self._on_listing,
            "glob.glob/2": _on_glob,
            "pathlib.Path.glob": _on_path_glob,
            "pathlib.Path.rglob": _on_path_rglob,
            "pathlib.Path.walk": lambda recorder, folder, *_: _on_path_glob(recorder, folder, "**"),
            "sqlite3.connect": _on_database,
            "os.mkdir": lambda recorder, path, *_: recorder.note_change(absolute(path)),
            "os.remove": _on_removal,
            "os.rmdir": _on_removal,
            "os.rename": _on_rename,
            os_hooks.STAT_CALLED: self._on_stat,
            os_hooks.LINK_READ: _on_link,
            os_hooks.VARIABLE_READ: _on_variable,
            os_hooks.INPUT_READ: lambda recorder: recorder.note_stream(os_hooks.STANDARD_INPUT),
        }

    def install(self) -> None:
        """Listen to this process from now on."""
        sys.addaudithook(self._dispatch)
        os_hooks.report_to(self._dispatch)

    def _dispatch(self, event: str, arguments: tuple[Any, ...]) -> None:
        recorder = self.recorder
        if recorder is None or not (event in self._actions or event in recorder.actions):
            return
        thread = get_ident()
        if thread in self._busy_threads:
            return
        self._busy_threads.add(thread)
        try:
            if event in self._actions:
                self._actions[event](recorder, *arguments)
            else:
                recorder.actions[event](*arguments)
        except Exception:  # noqa: BLE001  # it would make the program's own action fail
            pass
        finally:
            self._busy_threads.remove(thread)

    @contextmanager
    def reporting_to(self, recorder: Recorder | None) -> Iterator[None]:
        """Tell *recorder* what happens in this context."""
        before = self._switch_to(recorder)
        try:
            yield
        finally:
            self._switch_to(before)

    def _switch_to(self, recorder: Recorder | None) -> Recorder | None:
        """Give the present recorder what the kernel has seen; replace it, and return it."""
        before, self.recorder = self.recorder, None
        files = [*self._files_opened.read_events()] if self._files_opened else []
        if before is not None and files:
            before.note_opened(files)
        self.recorder = recorder
        return before

    def paused(self) -> AbstractContextManager[None]:
        """Record nothing in this context, because PyBOINC itself is at work."""
        return self.reporting_to(None)

    @contextmanager
    def paused_in_this_thread(self) -> Iterator[None]:
        """Record nothing that this thread does in this context, but go on with the others."""
        thread = get_ident()
        is_outermost = thread not in self._busy_threads
        self._busy_threads.add(thread)
        try:
            yield
        finally:
            if is_outermost:
                self._busy_threads.discard(thread)

    def watch_folder(self, folder: str) -> None:
        """Notice also what a library in C, or another program, opens in *folder* and below.

        That goes for folders elsewhere, too, from when the program first asks for something there.
        """
        with self.paused_in_this_thread():
            self._files_opened = FolderWatcher([folder])
            self._files_opened.begin(changes=True)
            self._folders_seen = {folder}

    def watch_folder_of(self, name: str) -> None:
        """Look into the folder that *name* is, or is in."""
        folder = name if os.path.isdir(name) else os.path.dirname(name)
        if self._files_opened is not None and folder not in self._folders_seen:
            self._folders_seen.add(folder)
            if may_be_data(folder):
                self._files_opened.add_folder(folder)

    def _on_listing(self, recorder: Recorder, path: Any = None) -> None:
        if isinstance(path, int):
            path = os.readlink(f"/proc/self/fd/{path}")
        name = absolute(path or ".")
        self.watch_folder_of(name)
        # If a glob lists the folder, only its pattern counts, and not the other files there.
        if may_be_data(name) and not current_request().is_search:
            recorder.note_read("folders", name)

    def _on_stat(self, recorder: Recorder, path: Any) -> None:
        """Hear that somebody asks whether a file is there, how large it is, or how old."""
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
            recorder.note_read("files", name)  # a package goes on to read it, perhaps in C
        elif os.path.isdir(name) or request.is_existence_test:
            recorder.note_read("patterns", escape(name))
        else:
            recorder.note_read("dates", name)


def _on_open(recorder: Recorder, path: Any, mode: str | None, flags: int) -> None:
    if isinstance(path, int) and path != 0:
        return
    name = os_hooks.STANDARD_INPUT if path == 0 else absolute(path)
    if path != 0 and not os.path.isabs(path):
        recorder.note_relative_name(name)
    if flags & WRITE_FLAGS if mode is None else set(mode) & set("wax+"):
        if not current_request().is_import:
            reads = not flags & (os.O_WRONLY | os.O_CREAT)  # mode "r+", which numpy.memmap uses
            recorder.note_write(name, reads, appends="a" in (mode or ""))
    elif name.startswith(STREAMS):
        recorder.note_stream(name)
    elif name.endswith((".py", ".pyc")):
        source = source_from_cache(name) if name.endswith("c") else name
        if is_users_file(source):
            recorder.note_read("code", source)
    elif name not in recorder.written and may_be_data(name):
        # A hidden file may be a package's cache or settings.
        is_for_program = "/." not in name or current_request().requester != Requester.NOBODY
        if is_for_program:
            recorder.note_read("files", name)


def _on_removal(recorder: Recorder, path: Any, *_: Any) -> None:
    recorder.note_removal(absolute(path))


def _on_rename(recorder: Recorder, source: Any, target: Any, *_: Any) -> None:
    recorder.note_rename(absolute(source), absolute(target))


def _on_glob(recorder: Recorder, pattern: Any, recursive: bool, root_dir: Any, *_: Any) -> None:
    _on_path_glob(recorder, root_dir, pattern)


def _on_path_rglob(recorder: Recorder, folder: Any, pattern: Any) -> None:
    _on_path_glob(recorder, folder, f"**/{pattern}")


def _on_path_glob(recorder: Recorder, folder: Any, pattern: Any) -> None:
    start = escape(absolute(folder or "."))  # a * in the name of the folder is just a character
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
    """Hear that somebody asks where a link leads, unless the program itself lies there."""
    name = absolute(path)
    if may_be_data(name) and not f"{os.getcwd()}/".startswith(f"{name}/"):
        recorder.note_read("links", name)


def _on_variable(recorder: Recorder, name: str) -> None:
    if current_request().requester != Requester.NOBODY:
        recorder.note_read("variables", name)


def absolute(path: Any) -> str:
    """Return a *path* of any type as an absolute one, without following links."""
    return os.path.abspath(os.fsdecode(path))


def may_be_data(name: str) -> bool:
    """Whether calls may depend on this file as data; Python files are compared as code."""
    return not (name.endswith((".py", ".pyc")) or is_left_by_runs(name)) and is_users_file(name)


LISTENER = Listener()
"""The listener of the program's own process."""
