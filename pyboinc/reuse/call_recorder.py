"""Records what a function call reads, so that an executor knows when its cached result is stale.

``listener.py`` observes the reads.  Only digests are stored, so secrets are never written down.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Iterable, Iterator
from glob import escape
from importlib.util import source_from_cache
from pathlib import Path, PurePath
from typing import Any

from pyboinc.app.file_contents import load_digests, save_digests
from pyboinc.reuse import os_hooks
from pyboinc.reuse.listener import LISTENER, STREAMS, Listener, Recorder, may_be_data
from pyboinc.reuse.path_keys import PathKeys
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.slave.files_left import LOG_FILE_NAME
from pyboinc.users_files import is_users_file
from pyboinc.worker.inherited_files import list_open_files
from pyboinc.worker.overlays import visible_path
from pyboinc.worker.own_files import OwnFiles

Reads = dict[str, str]
"""Maps the name of each file, directory or variable read to its state, usually a digest.

A file's name is its path, relative if inside the job directory.  Other names start with one of the
prefixes below.  A state ``a|b`` accepts either value, because the call itself changed the file.
"""

_PATTERN_PREFIX = "the files "
_LINK_PREFIX = "the link "
_WRITTEN_PREFIX = "written "
_VARIABLE_PREFIX = "$"
_KINDS_BY_PREFIX = {_PATTERN_PREFIX: "patterns", _LINK_PREFIX: "links"}

ARGUMENTS = "$ the program's arguments"
_WORKING_DIRECTORY = "$ the working directory"

# States that are not digests.
_MISSING = "missing"
_EXISTS = "there"
_SERVER_REPLY = "?"
_CHANGED_MEANWHILE = "changed while the call may have read it"

_MAX_PATH_LENGTH = 300  # a longer argument is not taken for a file name
_GLOB_ESCAPE = re.compile(r"\[([*?[])\]")
_SHELL_SEPARATORS = re.compile(r"[\s'\"=<>|;&()]+")


class CallRecorder(Recorder):
    """Records what this process reads from now on; *home* is the job directory.

    A file that a call creates must still exist when the result is reused, because the program may
    read it, unless the result carries a copy (*own_files*).  A file that a call modifies must still
    be as the call left it.
    """

    def __init__(self, home: str, own_files: OwnFiles | None) -> None:
        LISTENER.recorder = None  # disable the recorder that this fork inherited from the program
        self._own_files = own_files
        self.written = set()
        self.actions = {
            "socket.connect": self._note_server,
            "subprocess.Popen": self._note_subprocess,
            "mmap.__new__": self._note_mapping,
            "os.system": lambda command: self._note_subprocess("sh", [command]),
            "os.posix_spawn": lambda path, words, _: self._note_subprocess(path, words),
        }
        self._home = os.path.join(home, "")
        # Taken now, because a call may change the working directory.
        self._initial_directory = state_of(_WORKING_DIRECTORY, self._home)
        self._reads: Reads = {}
        self._changed: dict[str, None] = {}
        #: files that may be used unobserved, with their stat signatures before the call
        self._candidates: dict[str, object] = {}
        self._call_began = time.time_ns()
        sys.argv = _RecordingArgv(sys.argv, self._reads)
        self._listener = Listener(self)
        self._listener.install()

    def note_read(self, kind: str, name: str) -> None:
        """Record the state of a file, directory, glob pattern or variable before it is read."""
        kind = "files" if kind == "code" else kind
        key = _VARIABLE_PREFIX + name if kind == "variables" else name.removeprefix(self._home)
        key = _LINK_PREFIX + key if kind == "links" else key
        unescaped = _GLOB_ESCAPE.sub(r"\1", key)
        is_folder = os.path.isdir(os.path.join(self._home, unescaped))
        if kind == "patterns" and (is_folder or escape(unescaped) != key):
            key = _PATTERN_PREFIX + key
        elif kind == "patterns":  # an existence test for a file that the call may then create
            key = unescaped
        if key not in self._reads:
            self._reads[key] = state_of(key, self._home)

    def note_database(self, name: str) -> None:
        """Watch a database; its size and mtime will later show whether the call changed it."""
        if os.path.isfile(name):
            name = visible_path(name)  # translate a path behind an overlay
            self._candidates[name] = _stat_signature(name)

    def note_change(self, name: str) -> None:
        """Record a file that the call is about to write."""
        self.written.add(name)
        if may_be_data(name) and not LOG_FILE_NAME.search(name.removeprefix(self._home)):
            self._changed[name] = None

    def note_arguments(self, values: Iterable[Any]) -> None:
        """Watch the files named in *values*: a C library may read them without an audit event."""
        with self._listener.paused_in_this_thread():
            for value in values:
                path = os.path.abspath(value) if _may_be_file(value) else ""
                if path and _may_be_input(path) and path not in self.written:
                    self._candidates.setdefault(path, _stat_signature(path))

    def note_relative_name(self, name: str) -> None:
        """Record the working directory, because a file was opened by a relative *name*."""
        if may_be_data(name):
            self._reads.setdefault(_WORKING_DIRECTORY, self._initial_directory)

    def _note_server(self, connection: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self._reads[f"what {address[0]}:{address[1]} says"] = _SERVER_REPLY

    def _note_mapping(self, descriptor: int, *_: Any) -> None:
        """Record a mapping of named shared memory, whose content may differ next time."""
        folder, name = os.path.split(os.readlink(f"/proc/self/fd/{descriptor}"))
        if folder == "/dev/shm":
            self._reads[f"the shared memory {name}"] = _CHANGED_MEANWHILE

    def _note_subprocess(
        self, program: Any, arguments: Any = (), folder: Any = None, variables: Any = None
    ) -> None:
        """Record a subprocess's inputs: files named in its command line, and the environment."""
        words = [] if isinstance(arguments, str | bytes) else map(os.fsdecode, arguments or ())
        paths = {part for word in words for part in (word, *_SHELL_SEPARATORS.split(word))}
        paths.add(os.fsdecode(program))
        self.note_arguments(os.path.join(os.fsdecode(folder or ""), path) for path in paths)
        if folder is None:
            self.note_relative_name(os.getcwd())
        if variables is None:
            for name in (
                os_hooks.ALL_VARIABLES,
                *(os_hooks.variable_value(os_hooks.ALL_VARIABLES) or "").split("\0"),
            ):
                self.note_read("variables", name)

    def take(self) -> Reads:
        """Return and clear everything recorded since the previous call."""
        with self._listener.paused_in_this_thread():
            for path in self._own_files.opened_files() if self._own_files else ():
                path = source_from_cache(path) if path.endswith(".pyc") else path
                if _may_be_input(path) and path not in self.written:
                    self._note_unobserved_read(path)
            for path, signature in self._candidates.items():
                if _stat_signature(path) == signature or self._is_untouched(path):
                    self._note_unobserved_read(path)
                elif path.removeprefix(self._home) not in self._reads:
                    self._changed[path] = None  # it was written without an audit event
            for path in filter(os.path.exists, self._changed):
                own_files = self._own_files
                is_in_result = own_files is not None and own_files.has_private_copy(path)
                self._note_written(path.removeprefix(self._home), is_in_result)
        reads = self._reads.copy()
        for records in (self._reads, self._changed, self._candidates):
            records.clear()
        self._call_began = time.time_ns()
        return reads

    def _is_untouched(self, path: str) -> bool:
        return self._own_files is not None and self._own_files.is_untouched(path)

    def _note_unobserved_read(self, path: str) -> None:
        """Record a file that the call may have read at any time since it started."""
        self.note_read("files", path)
        is_real_file = os.path.exists(path) and self._is_untouched(path)
        if is_real_file and os.stat(path).st_ctime_ns > self._call_began:
            self._reads[path.removeprefix(self._home)] = _CHANGED_MEANWHILE

    def _note_written(self, name: str, is_in_result: bool) -> None:
        """Record the new state of a file that the call changed, or just that it must exist."""
        is_folder = os.path.isdir(os.path.join(self._home, name))  # others may add files to it
        state = _EXISTS if is_folder else state_of(name, self._home)
        if name not in self._reads and not is_in_result:
            self._reads[_WRITTEN_PREFIX + name] = _EXISTS
        elif name in self._reads:
            self._reads[name] = f"{self._reads[name]}|{state}" if is_in_result else state


def read_by_program(home: str) -> Reads:
    """Return what this process has read so far or has open, with names relative to *home*.

    Files that it wrote are excluded, and so are databases, which calls may write to.
    """
    opened = (file.path for file in list_open_files(os.O_RDONLY, os.O_RDWR))
    files = (
        {*PROGRAM_READS.files, *filter(_may_be_input, opened)}
        - PROGRAM_READS.written
        - {*PROGRAM_READS.databases}
    )
    names = [name.removeprefix(f"{home}/") for name in files if not name.startswith(STREAMS)]
    names += [_VARIABLE_PREFIX + name for name in PROGRAM_READS.variables]
    state = Path(home, ".pyboinc")
    load_digests(state)
    found = {name: state_of(name, home) for name in names}
    if state.exists():  # on the first run it does not exist yet
        save_digests(state)
    return found


class _RecordingArgv(list[str]):
    """A ``sys.argv`` that records any access beyond the program's name."""

    def __init__(self, argv: list[str], reads: Reads) -> None:
        super().__init__(argv)
        self._reads = reads

    def __getitem__(self, index: Any) -> Any:
        if index != 0:
            self._note()
        return super().__getitem__(index)

    def __iter__(self) -> Iterator[str]:
        self._note()
        return super().__iter__()

    def _note(self) -> None:
        self._reads.setdefault(ARGUMENTS, state_of(ARGUMENTS, ""))


def _may_be_input(path: str) -> bool:
    """Whether a result may depend on this file: as data, or as a script that a call runs."""
    return may_be_data(path) or (path.endswith(".py") and is_users_file(path))


def _may_be_file(value: Any) -> bool:
    """Whether an argument may be a file name, even of a file that does not exist yet."""
    if not isinstance(value, str | PurePath):
        return False
    text = str(value)
    is_short = 0 < len(text) < _MAX_PATH_LENGTH and "\0" not in text
    return (
        is_short
        and ("." in text or "/" in text)
        and os.path.isdir(os.path.dirname(text) or ".")
        and not os.path.isdir(text)
    )


def _stat_signature(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def state_of(name: str, home: str) -> str:
    """Return the current state of a *name* from :data:`Reads`."""
    if name == ARGUMENTS:
        return os_hooks.short_digest(repr(list.__getitem__(sys.argv, slice(1, None))))
    if name == _WORKING_DIRECTORY:
        return os_hooks.short_digest(os.path.relpath(os.getcwd(), home))
    if name.startswith(_VARIABLE_PREFIX):
        return os_hooks.short_digest(os_hooks.variable_value(name[1:]))
    if name.startswith(_WRITTEN_PREFIX):
        return (
            _EXISTS
            if os.path.exists(os.path.join(home, name[len(_WRITTEN_PREFIX) :]))
            else _MISSING
        )
    kind = next(
        (kind for prefix, kind in _KINDS_BY_PREFIX.items() if name.startswith(prefix)), "files"
    )
    path = os.path.join(home, name.removeprefix(_PATTERN_PREFIX).removeprefix(_LINK_PREFIX))
    if kind == "files" and os.path.isdir(path):
        kind = "folders"
    return PathKeys(Path(home or os.sep)).key(kind, path) or _MISSING


def has_asked_server(reads: Reads) -> bool:
    """Whether the call contacted a server, whose reply cannot be checked for changes."""
    return _SERVER_REPLY in reads.values()


def first_change(reads: Reads, home: str, known: Reads) -> str | None:
    """Return the first name whose state has changed, or None; *known* caches current states."""
    for name, recorded in reads.items():
        if name not in known:
            known[name] = state_of(name, home)
        states = recorded.split("|")
        if recorded == _SERVER_REPLY:
            continue
        only_had_to_exist = known[name] != _MISSING and _EXISTS in states
        if known[name] not in states and not only_had_to_exist:
            return name
    return None


def without_written(reads: Reads) -> Reads:
    """Return *reads* without the files that the call created and without server replies."""
    return {
        name: state
        for name, state in reads.items()
        if not name.startswith(_WRITTEN_PREFIX) and state != _SERVER_REPLY
    }


def describe_change(name: str) -> str:
    """Return a message saying that *name*, from :data:`Reads`, has changed."""
    if name.startswith(_WRITTEN_PREFIX):
        return f"{name[len(_WRITTEN_PREFIX) :]} is gone"
    if name == ARGUMENTS or name.startswith(_PATTERN_PREFIX):
        return f"{name.removeprefix('$ ')} were changed"
    if name == _WORKING_DIRECTORY:
        return f"{name.removeprefix('$ ')} is another one"
    if name.startswith(_VARIABLE_PREFIX):
        return f"the variable {name[1:]} was changed"
    return f"{name} was changed"
