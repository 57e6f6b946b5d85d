"""Records what a function call reads, so that an executor knows when its cached result is stale.

Calls run in a fork of the program.  ``listener.py`` reports what Python code reads there, and
``call_reads.py`` describes the list that is produced.  C libraries read files without an event, so
files that are named in a call's arguments are checked after the call as well.

The fork may see the user's directories through an *overlay* file system (a ``PrivateView``).  What
a call writes then goes to a private copy, which is returned with its result.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from glob import escape
from importlib.util import source_from_cache
from pathlib import Path, PurePath
from typing import Any

from pyboinc.app.file_digests import load_digests, save_digests
from pyboinc.executor import call_reads
from pyboinc.executor.call_reads import Reads, name_of_file, state_of
from pyboinc.executor.inherited_files import list_open_files
from pyboinc.executor.private_files.overlays import visible_path
from pyboinc.executor.private_files.private_view import PrivateView
from pyboinc.reuse import os_hooks
from pyboinc.reuse.listener import LISTENER, STREAMS, Listener
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.recorder import ReadKind, Recorder, file_signature, may_be_data
from pyboinc.slave.files_left import LOG_FILE_NAME
from pyboinc.users_files import is_users_file

_MAX_PATH_LENGTH = 300  # a longer argument is not taken for a file name
_GLOB_ESCAPE_PATTERN = re.compile(r"\[([*?[])\]")  # what `glob.escape` makes of *, ? and [
_SHELL_SEPARATOR_PATTERN = re.compile(r"[\s'\"=<>|;&()]+")


class CallRecorder(Recorder):
    """Records the reads of one call after another; *overlay* is None if there is none."""

    def __init__(self, job_directory: str, overlay: PrivateView | None) -> None:
        super().__init__()
        self.audit_hooks = {
            "socket.connect": self._on_connect,
            "subprocess.Popen": self._on_subprocess,
            "mmap.__new__": self._on_mmap,
            "os.system": lambda command: self._on_subprocess("sh", [command]),
            "os.posix_spawn": lambda path, words, _: self._on_subprocess(path, words),
        }
        self._root = os.path.join(job_directory, "")
        self._overlay = overlay
        self._listener = Listener(self)
        # Taken now, because a call may change the working directory.
        self._initial_directory = state_of(call_reads.WORKING_DIRECTORY, self._root)
        # These five describe the current call; when it ends, each path gets its entry in `_reads`.
        # `written` outlasts the call, because the files that it wrote are still there for the next.
        self._started_at = time.time_ns()
        self._reads: Reads = {}
        self._changed_paths: dict[str, None] = {}  # an ordered set
        self._watched_paths: dict[str, object] = {}  # read or changed?  The old signature tells
        self._listed_variables: set[str] = set()  # not looked up since the call listed them

    def install(self) -> None:
        """Start recording, for the rest of this process's life."""
        LISTENER.recorder = None  # disable the recorder that this fork inherited from the program
        sys.argv = _ReportingArgv(sys.argv, lambda: self._add_read(call_reads.ARGUMENTS))
        self._listener.install()

    def _name_of(self, path: str) -> str:
        return name_of_file(path.removeprefix(self._root))

    def _add_read(self, name: str) -> None:
        if name not in self._reads:
            self._reads[name] = state_of(name, self._root)

    # During a call.

    def on_read(self, kind: ReadKind, name: str) -> None:
        if kind is ReadKind.ENVIRONMENT:
            self._on_variable(name)
        elif kind is ReadKind.LINK_TARGET:
            self._add_read(call_reads.LINK_PREFIX + name.removeprefix(self._root))
        elif kind is ReadKind.MATCHES:
            self._add_read(self._name_of_pattern(name.removeprefix(self._root)))
        else:
            self._add_read(self._name_of(name))

    def _on_variable(self, name: str) -> None:
        """Record a variable.  Its first lookup after a listing is taken to be part of a copy."""
        if name == os_hooks.ALL_VARIABLES:
            self._listed_variables = {name, *os_hooks.all_variable_names()}
        is_copied = name in self._listed_variables
        self._listed_variables.discard(name)
        prefix = call_reads.INHERITED_PREFIX if is_copied else call_reads.VARIABLE_PREFIX
        self._add_read(prefix + name)

    def _name_of_pattern(self, pattern: str) -> str:
        path = _GLOB_ESCAPE_PATTERN.sub(r"\1", pattern)
        has_wildcards = escape(path) != pattern
        if has_wildcards or os.path.isdir(os.path.join(self._root, path)):
            return call_reads.PATTERN_PREFIX + pattern
        return name_of_file(path)  # an existence test for a file that the call may then create

    def on_database(self, path: str) -> None:
        """Watch a database; its signature will later show whether the call changed it."""
        if os.path.isfile(path):
            path = visible_path(path)  # the name that the program uses, rather than the overlay's
            self._watched_paths[path] = file_signature(path)

    def on_change(self, path: str) -> None:
        self.written.add(path)
        if may_be_data(path) and not LOG_FILE_NAME.search(path.removeprefix(self._root)):
            self._changed_paths[path] = None

    def on_relative_path(self, path: str) -> None:
        if may_be_data(path):
            self._reads.setdefault(call_reads.WORKING_DIRECTORY, self._initial_directory)

    def watch_arguments(self, arguments: Iterable[Any]) -> None:
        """Watch the files that *arguments* name: a C library may use them without an event."""
        with self._listener.paused_in_this_thread():
            for path in map(os.path.abspath, filter(_may_name_file, arguments)):
                if _is_data_or_script(path) and path not in self.written:
                    self._watched_paths.setdefault(path, file_signature(path))

    def _on_connect(self, _socket: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self._reads[f"what {address[0]}:{address[1]} says"] = call_reads.SERVER_REPLY

    def _on_mmap(self, descriptor: int, *_: Any) -> None:
        """Record a mapping of named shared memory, whose content may differ next time."""
        path = "" if descriptor == -1 else os.readlink(f"/proc/self/fd/{descriptor}")  # -1: no file
        directory, name = os.path.split(path)
        if directory == "/dev/shm":
            self._reads[f"the shared memory {name}"] = call_reads.UNKNOWN

    def _on_subprocess(
        self, program: Any, arguments: Any = (), cwd: Any = None, environment: Any = None
    ) -> None:
        """Record a subprocess's inputs: files named in its command line, and the environment."""
        words = {os.fsdecode(program)}
        if arguments and not isinstance(arguments, str | bytes):
            for word in map(os.fsdecode, arguments):
                words |= {word, *_SHELL_SEPARATOR_PATTERN.split(word)}  # it may be a shell command
        self.watch_arguments(os.path.join(os.fsdecode(cwd or ""), word) for word in words)
        if cwd is None:  # the subprocess inherits the working directory
            self.on_relative_path(os.getcwd())
        if (
            environment is None or environment is os.environ
        ):  # the subprocess inherits all variables
            for name in (os_hooks.ALL_VARIABLES, *os_hooks.variable_names()):
                self._add_read(call_reads.INHERITED_PREFIX + name)

    # After a call.

    def end_call(self) -> Reads:
        """Return the reads of the call that has just ended, and prepare for the next."""
        with self._listener.paused_in_this_thread():
            for opened in self._overlay.opened_files() if self._overlay is not None else ():
                path = source_from_cache(opened) if opened.endswith(".pyc") else opened
                if _is_data_or_script(path) and path not in self.written:
                    self._add_unobserved_read(path)
            for path, signature in self._watched_paths.items():
                if file_signature(path) == signature or self._is_untouched_by_call(path):
                    self._add_unobserved_read(path)
                elif self._name_of(path) not in self._reads:
                    self._changed_paths[path] = None
            for path in filter(os.path.exists, self._changed_paths):
                self._add_changed_file(path)
        reads = self._reads
        self._reads, self._changed_paths, self._watched_paths = {}, {}, {}
        self._listed_variables = set()
        self._started_at = time.time_ns()
        return reads

    def _is_untouched_by_call(self, path: str) -> bool:
        """Whether the overlay proves that any change to *path* was made by another process."""
        return self._overlay is not None and self._overlay.is_untouched(path)

    def _add_unobserved_read(self, path: str) -> None:
        """Record a file that the call may have read at any time since it started.

        If another process has changed it meanwhile, nobody knows which version the call saw.
        """
        self._add_read(self._name_of(path))
        is_untouched = os.path.exists(path) and self._is_untouched_by_call(path)
        if is_untouched and os.stat(path).st_ctime_ns > self._started_at:
            self._reads[self._name_of(path)] = call_reads.UNKNOWN

    def _add_changed_file(self, path: str) -> None:
        """Record what must hold for a file that the call changed when its result is reused.

        A file that the call also read must be as the call left it, and any other must exist.  If
        the result carries a copy of the file, the state before the call will do as well.
        """
        name = self._name_of(path)
        result_has_copy = self._overlay is not None and self._overlay.has_private_copy(path)
        if name in self._reads:
            # Others may add files to a directory.
            state = call_reads.EXISTS if os.path.isdir(path) else state_of(name, self._root)
            self._reads[name] = f"{self._reads[name]}|{state}" if result_has_copy else state
        elif not result_has_copy:
            created = call_reads.CREATED_PREFIX + path.removeprefix(self._root)
            self._reads[created] = call_reads.EXISTS


class _ReportingArgv(list[str]):
    """A ``sys.argv`` that calls *report* when more than the program's name is read."""

    def __init__(self, argv: list[str], report: Callable[[], None]) -> None:
        super().__init__(argv)
        self._report = report

    def __getitem__(self, index: Any) -> Any:
        if index != 0:
            self._report()
        return super().__getitem__(index)

    def __iter__(self) -> Iterator[str]:
        self._report()
        return super().__iter__()

    def __contains__(self, word: object) -> bool:
        self._report()
        return super().__contains__(word)

    def __len__(self) -> int:
        self._report()
        return super().__len__()

    def __bool__(self) -> bool:
        return super().__len__() > 0

    def __reduce__(self) -> tuple[Any, ...]:  # multiprocessing pickles sys.argv
        return list, (list(self),)


def read_by_program(job_directory: str) -> Reads:
    """Return what the program's own process has read so far, or has open.

    Files that it wrote are excluded, and so are databases, which calls may write to.
    """
    opened = (file.path for file in list_open_files(os.O_RDONLY, os.O_RDWR))
    paths = {*PROGRAM_READS.names[ReadKind.CONTENT], *filter(_is_data_or_script, opened)}
    paths.difference_update(PROGRAM_READS.written, PROGRAM_READS.databases.signatures)
    files = [path for path in paths if not path.startswith(STREAMS)]
    variables = sorted(PROGRAM_READS.names[ReadKind.ENVIRONMENT])
    names = [name_of_file(path.removeprefix(f"{job_directory}/")) for path in files]
    names += [call_reads.VARIABLE_PREFIX + variable for variable in variables]
    state_directory = Path(job_directory, ".pyboinc")
    load_digests(state_directory)  # a cache that spares hashing unchanged files
    reads = {name: state_of(name, job_directory) for name in names}
    if state_directory.exists():  # on the first run it does not exist yet
        save_digests(state_directory)
    return reads


def _is_data_or_script(path: str) -> bool:
    return may_be_data(path) or (path.endswith(".py") and is_users_file(path))


def looks_like_path(text: str) -> bool:
    """Whether *text* is worth looking up in the file system."""
    return len(text) < _MAX_PATH_LENGTH and "\0" not in text and ("." in text or "/" in text)


def _may_name_file(argument: Any) -> bool:
    if not isinstance(argument, str | PurePath) or not looks_like_path(str(argument)):
        return False
    return os.path.isdir(os.path.dirname(argument) or ".") and not os.path.isdir(argument)
