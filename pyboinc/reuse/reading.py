"""Records what a program reads: files, folders, its environment, and what is typed at its prompts.

Python reports each file that it opens to audit hooks, also if numpy or pandas open it.  What Python
does not report comes from ``asked.py``.  The hook is installed when a master program imports
pyboinc, and can't be removed.  So it records only while the program's own code runs, not PyBOINC's.
"""

from __future__ import annotations

import os
import sys
from _thread import get_ident
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from glob import escape
from importlib.util import source_from_cache
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import unquote, urlsplit

from pyboinc.app.file_contents import key_of_content
from pyboinc.jobdir.ownership import is_left_by_runs
from pyboinc.reuse import asked
from pyboinc.reuse.asked import STANDARD_INPUT
from pyboinc.reuse.askers import Asker, present_question
from pyboinc.reuse.database_rows import Rows, committed_rows
from pyboinc.users_files import is_users_file, users_file
from pyboinc.worker.files_opened import FilesOpened

_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR

STREAMS = (STANDARD_INPUT, "/dev/fd/", "/proc/self/fd/")
"""Begin the names of what the shell has opened for the program."""


class Recorder(Protocol):
    """Takes note of what a program reads and changes; names of files are absolute paths."""

    def note_read(self, kind: str, name: str) -> None:
        """Take note of what is about to be read.

        The *kind* is ``files``, ``dates`` (for the time and size of a file), ``links``,
        ``folders``, ``patterns``, ``code``, or ``variables`` (of the environment).
        """

    def note_database(self, name: str) -> None:
        """Take note of an SQLite database that is open: it is read, and may be changed."""

    def note_change(self, name: str) -> None:
        """Take note of a file or folder that is about to be made or changed."""

    def note_removal(self, name: str) -> None:
        """Take note of a file or folder that is about to be removed or renamed."""


class Reading:
    """What the program of this process has read so far.

    Before its calls are made, the program may read

    * ``files``, and ``folders`` that it lists;
    * ``dates``: files of which it asks only for the time or the size;
    * ``links``, of which it asks where they lead;
    * ``patterns``, which it gives to glob; also paths if it only asks whether they are there;
    * ``variables`` of the environment;
    * ``code``: Python files, whether it imports them or not;
    * ``typed``: the answers to ``input()``;
    * ``incomparable_sources``: sources that can't be compared in a later run, such as a server.

    ``written`` has the files that the program itself has written before its calls.
    ``early_variables`` has the names of variables that were there before this began to record.

    The user is warned of files that may have results twice.  These are ``appended_files``: files
    that an earlier run has begun, and that handlers append to; ``rewritten_files``: files that were
    read before a handler wrote them anew, with a key of their earlier content; and
    ``earlier_rows``: what databases had when the program first opened them; None if that is not
    wanted any more.
    """

    def __init__(self) -> None:
        self.forget()
        self.is_recording = False
        self._files_opened: FilesOpened | None = None
        self._folders_seen: set[str] = set()
        self._busy_threads: set[int] = set()  # those in which PyBOINC is at work, not the program
        self._recorder: Recorder = self
        # What is called for an audit event, with the arguments of that event.
        self._read_events: dict[str, Callable[..., None]] = {
            "open": self._record_open,
            "os.listdir": self._record_listing,
            "os.scandir": self._record_listing,
            "glob.glob/2": lambda pattern, _, folder, *__: self._record_glob(pattern, folder),
            "pathlib.Path.glob": lambda folder, pattern: self._record_glob(pattern, folder),
            "pathlib.Path.rglob": lambda folder, pattern: self._record_glob(
                f"**/{pattern}", folder
            ),
            "pathlib.Path.walk": lambda folder, *_: self._record_glob("**", folder),
            "sqlite3.connect": self._record_database,
        }
        self._actions_by_event: dict[str, Callable[..., None]] = {
            **self._read_events,
            "builtins.input/result": self._record_answer,
            "socket.connect": self._record_server,
            "subprocess.Popen": self._record_subprocess,
            "os.rename": self._record_rename,
            **dict.fromkeys(
                ("os.mkdir", "os.remove", "os.rmdir"),
                lambda path, *_: self.note_change(_absolute_path(path) or ""),
            ),
        }

    def forget(self) -> None:
        """Forget what was read so far, because a new run begins in a notebook."""
        #: called with each file that the program changes when its first phase has ended
        self.note_late_change: Callable[[str], None] | None = None
        self.early_variables: frozenset[str] = frozenset()
        self.code: dict[str, None] = {}
        self.files: dict[str, None] = {}
        self.folders: dict[str, None] = {}
        self.patterns: dict[str, None] = {}
        self.dates: dict[str, None] = {}
        self.links: dict[str, None] = {}
        self.variables: dict[str, None] = {}
        self.typed: list[str] = []
        self.incomparable_sources: dict[str, None] = {}
        self.written: set[str] = set()
        self.appended_files: list[str] = []
        self.rewritten_files: dict[str, str | None] = {}
        self.earlier_rows: dict[str, Rows] | None = {}
        self._input_position = asked.position_of_standard_input()
        self._begun_files: set[str] = set()  # written from their beginning by this run
        self._read_files: set[str] = set()
        self._opened_to_append: set[str] = set()  # files of earlier runs
        self._database_states: dict[str, object] = {}  # when they were last looked at
        self._states_at_phase_end: dict[str, object] = {}  # of databases, too

    def look_into(self, folder: str) -> None:
        """Notice also what a library in C, or another program, opens in *folder* and below.

        That goes for folders elsewhere, too, from when the program first asks for something there.
        """
        with self.paused_here():
            self._files_opened = FilesOpened([folder])
            self._files_opened.begin(changes=True)
            self._folders_seen = {folder}

    def look_beside(self, name: str) -> None:
        """Look into the folder that *name* is, or is in."""
        folder = name if os.path.isdir(name) else os.path.dirname(name)
        if self._files_opened is not None and folder not in self._folders_seen:
            self._folders_seen.add(folder)
            if may_be_data(folder):
                self._files_opened.look_into(folder)

    def _note_files_opened(self, *, by_program: bool) -> None:
        """Record which files were opened since the last time, unless that was not *by_program*."""
        if self._files_opened is None:
            return
        events = [*self._files_opened.take_all()]
        if by_program and self._recorder is self:
            self.written |= {name for name, is_changed in events if is_changed} - self.files.keys()
            for name, _ in events:
                if name not in self.written and "/." not in name and may_be_data(name):
                    self.note_read("files", name)

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Record an audit event.  An error here would make the program's own action fail."""
        thread = get_ident()
        if (
            not self.is_recording
            or event not in self._actions_by_event
            or thread in self._busy_threads
        ):
            return
        self._busy_threads.add(thread)
        try:
            self._actions_by_event[event](*arguments)
        except Exception:  # noqa: BLE001  # see above
            pass
        finally:
            self._busy_threads.remove(thread)

    @contextmanager
    def _event_of_program(self) -> Iterator[bool]:
        """Give whether an event in this thread is the program's; ignore others in this context."""
        thread = get_ident()
        if not self.is_recording or thread in self._busy_threads:
            yield False
            return
        self._busy_threads.add(thread)
        try:
            yield True
        finally:
            self._busy_threads.discard(thread)

    def on_variable_read(self, name: str) -> None:
        """Record that an environment variable is asked for."""
        with self._event_of_program() as is_program:
            if is_program and present_question().asker != Asker.NOBODY:
                self._recorder.note_read("variables", name)

    def on_file_asked_about(self, path: Any) -> None:
        """Record that somebody asks whether a file is there, how large it is, or how old."""
        if not self.is_recording:
            return  # quickly, because PyBOINC asks often
        with self._event_of_program() as is_program:
            name = _absolute_path(path) if is_program else None
            if name is None or name in self.written or not may_be_data(name):
                return
            self.look_beside(name)
            question = present_question()
            asker = question.asker
            if asker == Asker.NOBODY:
                return
            if asker == Asker.PACKAGE and os.path.isfile(name):
                # A package goes on to read it, perhaps in C.
                self._recorder.note_read("files", name)
            elif os.path.isdir(name) or question.is_existence_test:
                self._recorder.note_read("patterns", escape(name))
            else:
                self._recorder.note_read("dates", name)

    def on_link_read(self, path: Any) -> None:
        """Record that somebody asks where a link leads, unless the program itself lies there."""
        if not self.is_recording:
            return  # quickly, as above
        with self._event_of_program() as is_program:
            name = _absolute_path(path) if is_program else None
            if name and may_be_data(name) and not f"{os.getcwd()}/".startswith(f"{name}/"):
                self._recorder.note_read("links", name)

    def on_standard_input_read(self) -> None:
        """Record that standard input is read."""
        with self._event_of_program() as is_program:
            if is_program:
                self._record_stream(STANDARD_INPUT)

    def note_unheard_input(self) -> None:
        """Record standard input if something was taken from it, by whatever means."""
        if asked.position_of_standard_input() > self._input_position:
            self._record_stream(STANDARD_INPUT)

    def paused(self) -> AbstractContextManager[None]:
        """Record nothing in this context, because PyBOINC itself is at work."""
        return self._set_recording(is_recording=False)

    @contextmanager
    def paused_here(self) -> Iterator[None]:
        """Record nothing that this thread does in this context, but go on with the others."""
        thread = get_ident()
        is_outermost = thread not in self._busy_threads
        self._busy_threads.add(thread)
        try:
            yield
        finally:
            if is_outermost:
                self._busy_threads.discard(thread)

    def resumed(self) -> AbstractContextManager[None]:
        """Record again in this context, because the program's own functions are called."""
        return self._set_recording(is_recording=True)

    @contextmanager
    def _set_recording(self, is_recording: bool) -> Iterator[None]:
        before, self.is_recording = self.is_recording, is_recording
        self._note_files_opened(by_program=before)
        try:
            yield
        finally:
            self._note_files_opened(by_program=is_recording)
            self.is_recording = before

    def end_phase(self, note_change: Callable[[str], None]) -> None:
        """Call *note_change* with each file that the program changes from now on."""
        self.note_late_change = note_change
        self._states_at_phase_end = {
            name: _state_of_database(name) for name in self._states_at_phase_end
        }

    def report_databases(self) -> None:
        """Report the databases that the program has changed since its last phase ended."""
        for name, state in self._states_at_phase_end.items():
            if self.note_late_change is not None and _state_of_database(name) != state:
                self.note_late_change(name)

    def databases(self) -> set[str]:
        """Return the SQLite databases that the program has opened."""
        return {*self._states_at_phase_end}

    def patterns_looked_for(self) -> list[str]:
        """Return patterns of files that the program has read, listed or asked for."""
        patterns_listed = [f"{escape(folder)}/*" for folder in self.folders]
        return [*self.patterns, *map(escape, self.files), *patterns_listed]

    def open_files(self) -> Iterator[str]:
        """Yield the files that the program has open to write into them.

        Databases that were there before are left out, because most of them are only read.
        :meth:`reporting_to` finds out whether they change.
        """
        for name in _files_open_for_writing():
            if name not in self._database_states and may_be_data(name):
                if name in self._opened_to_append - self._begun_files:
                    self._note_continued(name)
                yield name

    @contextmanager
    def reporting_to(self, recorder: Recorder) -> Iterator[None]:
        """In this context tell *recorder* what is read and changed, and record nothing here."""
        for name in self._database_states:
            recorder.note_database(name)
            self._database_states[name] = _state_of_database(name)

        def change(path: Any, note: Callable[[str], None] = recorder.note_change) -> None:
            name = _absolute_path(path)
            if name and may_be_data(name):
                note(name)

        def remove(path: Any, *_: Any) -> None:
            change(path, recorder.note_removal)

        def rename(source: Any, target: Any, *_: Any) -> None:
            remove(source)
            change(target, replace)

        def replace(name: str) -> None:
            recorder.note_change(name)
            self._note_begun(name, appends=False)

        changes: dict[str, Callable[..., None]] = {
            "os.rename": rename,
            "os.link": lambda _, target, *__: change(target),
            "os.symlink": lambda _, target, *__: change(target),
            "os.mkdir": lambda path, *_: change(path),
            **dict.fromkeys(("os.remove", "os.rmdir"), remove),
        }
        before = self.is_recording, self._actions_by_event, self._recorder
        self.is_recording, self._actions_by_event, self._recorder = (
            True,
            {**self._read_events, **changes},
            recorder,
        )
        try:
            yield
        finally:
            self.is_recording, self._actions_by_event, self._recorder = before
            for name, state in self._database_states.items():
                if _state_of_database(name) != state:
                    recorder.note_change(name)

    def note_read(self, kind: str, name: str) -> None:
        """Record what the program reads before its calls."""
        getattr(self, kind)[name] = None

    def note_database(self, name: str) -> None:
        """Record a database that the program reads before its calls."""
        self.files[name] = None

    def note_change(self, name: str) -> None:
        """Record a file that the program writes before its calls, or when their phase has ended."""
        if self.note_late_change is None:
            self.written.add(name)
        elif may_be_data(name):
            self.note_late_change(name)

    def note_removal(self, name: str) -> None:
        """Record nothing, because a later run sees by itself that the file is gone."""

    def _record_open(self, path: Any, mode: str | None, flags: int) -> None:
        name = STANDARD_INPUT if path == 0 else _absolute_path(path)
        if name is None:
            return
        writes = _may_write(mode, flags)
        if name.startswith(STREAMS) and not writes:
            self._record_stream(name)
            return
        if name.endswith((".py", ".pyc")) and not writes:
            source = source_from_cache(name) if name.endswith("c") else name
            if is_users_file(source):
                self._recorder.note_read("code", source)
            return
        if writes:
            if present_question().is_import:
                return
            if not flags & (os.O_WRONLY | os.O_CREAT):  # mode "r+", which numpy.memmap uses
                self._read_files.add(name)
                if self._recorder is self and may_be_data(name):
                    self._recorder.note_read("files", name)
            if self._recorder is self or may_be_data(name):
                self._recorder.note_change(name)
                self._note_begun(name, appends="a" in (mode or ""))
        elif name not in self.written and may_be_data(name) and _is_for_program(name):
            self._read_files.add(name)
            self._recorder.note_read("files", name)

    def _record_stream(self, name: str) -> None:
        if os.path.isfile(name):
            self._recorder.note_read("files", name)
        else:
            self.incomparable_sources[f"what comes through {name}"] = None

    def _record_rename(self, _: Any, target: Any, *__: Any) -> None:
        name = _absolute_path(target) or ""
        self._begun_files.add(name)
        self.note_change(name)

    def _note_begun(self, name: str, appends: bool) -> None:
        """Take note that a file is about to be written, and whether an earlier run has begun it."""
        is_new = not (os.path.isfile(name) and os.path.getsize(name))
        is_before_calls = self._recorder is self
        if is_new or name in self._begun_files:
            self._begun_files.add(name)
        elif not appends:
            self._begun_files.add(name)
            if name in self._read_files and not is_before_calls:
                self.rewritten_files[name] = key_of_content(name)
        elif is_before_calls:
            self._opened_to_append.add(name)
        else:
            self._note_continued(name)

    def _note_continued(self, name: str) -> None:
        self._begun_files.add(name)
        self.appended_files.append(name)

    def _record_listing(self, path: Any = None) -> None:
        if isinstance(path, int):
            path = os.readlink(f"/proc/self/fd/{path}")
        name = _absolute_path("." if path is None else path)
        self.look_beside(name or "")
        # If a glob lists the folder, only its pattern counts, and not the other files there.
        if name is not None and may_be_data(name) and not present_question().is_search:
            self._recorder.note_read("folders", name)

    def _record_glob(self, pattern: Any, folder: Any) -> None:
        # A * in the name of the folder is just a character.
        start = escape(os.path.abspath(os.fsdecode(folder or ".")))
        name = os.path.normpath(os.path.join(start, os.fsdecode(pattern)))
        if may_be_data(name):
            self._recorder.note_read("patterns", name)

    def _record_answer(self, answer: str) -> None:
        self.typed.append(str(answer))

    def _record_database(self, database: Any) -> None:
        address = os.fsdecode(database)
        is_file = address.startswith("file:")  # as in "file:done.db?mode=ro"
        name = _absolute_path(unquote(urlsplit(address).path) if is_file else database)
        if name is None or not may_be_data(name):
            return
        name = os.path.realpath(name)
        is_first = name not in self._states_at_phase_end
        self._states_at_phase_end.setdefault(name, None)
        if os.path.isfile(name):
            self._recorder.note_database(name)
            if name not in self._database_states:
                self._database_states[name] = _state_of_database(name)
                if self.earlier_rows is not None and is_first:
                    self.earlier_rows[name] = committed_rows(name)
        # `open_files` finds databases that are made before the calls.
        elif self._recorder is not self:
            self._recorder.note_change(name)

    def _record_server(self, connection: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self.incomparable_sources[f"what {address[0]}:{address[1]} says"] = None

    def _record_subprocess(self, program: Any, *_: Any) -> None:
        if present_question().caller == Asker.PROGRAM:
            self.incomparable_sources[f"what {os.path.basename(os.fsdecode(program))} says"] = None


def _may_write(mode: str | None, flags: int) -> bool:
    """Whether a file that is opened like this may be changed."""
    return bool(flags & _WRITE_FLAGS if mode is None else set(mode) & set("wax+"))


def _files_open_for_writing() -> Iterator[str]:
    """Yield the files that this process can write into; none where there is no ``/proc``."""
    try:
        numbers = os.listdir("/proc/self/fd")
    except OSError:
        return
    for number in numbers:
        try:
            name = os.readlink(f"/proc/self/fd/{number}")
            text = Path(f"/proc/self/fdinfo/{number}").read_text()
        except OSError:
            continue  # it belonged to the listing, and is closed again
        flags = int(text.partition("flags:")[2].split()[0], 8)
        if flags & _WRITE_FLAGS and os.path.isfile(name):
            yield name


def _state_of_database(name: str) -> list[tuple[int, int]]:
    """Return times and sizes that change when something is written to an SQLite database."""
    state = []
    for path in (name, f"{name}-wal"):
        try:
            status = os.stat(path)
        except OSError:
            continue
        state.append((status.st_mtime_ns, status.st_size))
    return state


def _absolute_path(path_or_descriptor: Any) -> str | None:
    """Return the absolute path of *path_or_descriptor*; None for a descriptor or ``:memory:``."""
    if isinstance(path_or_descriptor, int) or path_or_descriptor == ":memory:":
        return None
    return os.path.abspath(os.fsdecode(path_or_descriptor))


def may_be_data(name: str) -> bool:
    """Whether calls may depend on this file as data; Python files are compared as code."""
    return not (name.endswith((".py", ".pyc")) or is_left_by_runs(name)) and is_users_file(name)


def _is_for_program(name: str) -> bool:
    """Whether a file is read for the program; a hidden one may be a package's cache or settings."""
    return "/." not in name or present_question().asker != Asker.NOBODY


READING = Reading()


@cache
def start_recording() -> None:
    """Install the audit hook; called when a master program imports pyboinc."""
    sys.addaudithook(READING.on_audit_event)
    asked.report_to(READING)
    READING.early_variables = frozenset(_variable_names())
    if sys.platform == "linux":
        program = users_file(sys.modules["__main__"])
        READING.look_into(os.path.dirname(program) if program else os.getcwd())
        for argument in filter(os.path.isfile, sys.argv[1:]):
            READING.look_beside(os.path.abspath(argument))
    READING.is_recording = True


def _variable_names() -> Iterator[str]:
    """Yield the names of variables in the program and its modules, as ``Dependencies`` has them."""
    for name, module in [*sys.modules.items()]:
        if name == "__main__" or users_file(module):
            start = "" if name == "__main__" else f"{name}."
            yield from (f"{start}{variable}" for variable in vars(module))
