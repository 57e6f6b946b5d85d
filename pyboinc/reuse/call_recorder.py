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

from pyboinc.app.file_digests import load_digests, save_digests
from pyboinc.reuse import os_hooks
from pyboinc.reuse.listener import LISTENER, STREAMS, Listener, Recorder, may_be_data
from pyboinc.reuse.path_keys import PathKeys
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.slave.files_left import LOG_FILE_NAME
from pyboinc.users_files import is_users_file
from pyboinc.worker.inherited_files import list_open_files
from pyboinc.worker.overlays import visible_path
from pyboinc.worker.private_view import PrivateView

Reads = dict[str, str]
"""Maps the name of each file, directory or variable read to its state, usually a digest.

A file's name is its path, relative if inside the job directory.  Other names start with one of the
prefixes below.  A state ``a|b`` accepts either value, because the call itself changed the file.
"""

_PATTERN_PREFIX = "the files "
_LINK_PREFIX = "the link "
_WRITTEN_PREFIX = "written "
_VARIABLE_PREFIX = "$"

ARGUMENTS = "$ the program's arguments"
_WORKING_DIRECTORY = "$ the working directory"

# States that are not digests.
_MISSING = "missing"
_EXISTS = "there"
_SERVER_REPLY = "?"
_CHANGED_MEANWHILE = "changed while the call may have read it"

_MAX_PATH_LENGTH = 300  # a longer argument is not taken for a file name
_GLOB_ESCAPE_PATTERN = re.compile(r"\[([*?[])\]")  # what `glob.escape` makes of *, ? and [
_SHELL_SEPARATOR_PATTERN = re.compile(r"[\s'\"=<>|;&()]+")


class CallRecorder(Recorder):
    """Records what this process reads from now on; *home* is the job directory.

    A file that a call creates must still exist when the result is reused, because the program may
    read it, unless the result carries a copy (*own_files*).  A file that a call modifies must still
    be as the call left it.
    """

    def __init__(self, home: str, own_files: PrivateView | None) -> None:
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
        self._changed: dict[str, None] = {}  # an ordered set of paths
        #: files that may be used unobserved, with their stat signatures before the call
        self._candidates: dict[str, object] = {}
        self._call_began = time.time_ns()
        sys.argv = _RecordingArgv(sys.argv, self._reads)
        self._listener = Listener(self)
        self._listener.install()

    def note_read(self, kind: str, name: str) -> None:
        """Record the state of a file, directory, glob pattern or variable before it is read."""
        relative_name = name.removeprefix(self._home)
        if kind == "variables":
            entry = _VARIABLE_PREFIX + name
        elif kind == "links":
            entry = _LINK_PREFIX + relative_name
        elif kind == "patterns":
            entry = self._entry_for_pattern(relative_name)
        else:
            entry = relative_name
        if entry not in self._reads:
            self._reads[entry] = state_of(entry, self._home)

    def _entry_for_pattern(self, pattern: str) -> str:
        """Return the name under which a glob *pattern* is recorded."""
        path = _GLOB_ESCAPE_PATTERN.sub(r"\1", pattern)
        has_wildcards = escape(path) != pattern
        if has_wildcards or os.path.isdir(os.path.join(self._home, path)):
            return _PATTERN_PREFIX + pattern
        return path  # an existence test for a file that the call may then create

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
            for value in filter(_may_be_file, values):
                path = os.path.abspath(value)
                if _may_be_input(path) and path not in self.written:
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
        paths = {os.fsdecode(program)}
        if arguments and not isinstance(arguments, str | bytes):
            for word in map(os.fsdecode, arguments):
                paths.add(word)
                paths.update(_SHELL_SEPARATOR_PATTERN.split(word))  # it may be a shell command
        self.note_arguments(os.path.join(os.fsdecode(folder or ""), path) for path in paths)
        if folder is None:
            self.note_relative_name(os.getcwd())
        if variables is None:  # the subprocess inherits the whole environment
            self.note_read("variables", os_hooks.ALL_VARIABLES)
            all_names = os_hooks.variable_value(os_hooks.ALL_VARIABLES) or ""
            for name in all_names.split("\0"):
                self.note_read("variables", name)

    def take(self) -> Reads:
        """Return and clear everything recorded since the previous call."""
        with self._listener.paused_in_this_thread():
            self._note_opened_files()
            self._resolve_candidates()
            for path in filter(os.path.exists, self._changed):
                self._note_written(path)
        reads = self._reads.copy()
        for records in (self._reads, self._changed, self._candidates):
            records.clear()
        self._call_began = time.time_ns()
        return reads

    def _note_opened_files(self) -> None:
        """Record the files that the kernel saw being opened, even by C libraries."""
        if self._own_files is None:
            return
        for opened in self._own_files.opened_files():
            path = source_from_cache(opened) if opened.endswith(".pyc") else opened
            if _may_be_input(path) and path not in self.written:
                self._note_unobserved_read(path)

    def _resolve_candidates(self) -> None:
        """Count each watched file as read if it is unchanged, and otherwise as written."""
        for path, signature in self._candidates.items():
            if _stat_signature(path) == signature or self._is_untouched(path):
                self._note_unobserved_read(path)
            elif path.removeprefix(self._home) not in self._reads:
                self._changed[path] = None  # it was written without an audit event

    def _is_untouched(self, path: str) -> bool:
        return self._own_files is not None and self._own_files.is_untouched(path)

    def _note_unobserved_read(self, path: str) -> None:
        """Record a file that the call may have read at any time since it started."""
        self.note_read("files", path)
        is_real_file = os.path.exists(path) and self._is_untouched(path)
        if is_real_file and os.stat(path).st_ctime_ns > self._call_began:
            self._reads[path.removeprefix(self._home)] = _CHANGED_MEANWHILE

    def _note_written(self, path: str) -> None:
        """Record the new state of a file that the call changed, or just that it must exist."""
        name = path.removeprefix(self._home)
        is_in_result = self._own_files is not None and self._own_files.has_private_copy(path)
        is_folder = os.path.isdir(os.path.join(self._home, name))  # others may add files to it
        state = _EXISTS if is_folder else state_of(name, self._home)
        if name in self._reads:
            self._reads[name] = f"{self._reads[name]}|{state}" if is_in_result else state
        elif not is_in_result:
            self._reads[_WRITTEN_PREFIX + name] = _EXISTS


def read_by_program(home: str) -> Reads:
    """Return what this process has read so far or has open, with names relative to *home*.

    Files that it wrote are excluded, and so are databases, which calls may write to.
    """
    opened = (file.path for file in list_open_files(os.O_RDONLY, os.O_RDWR))
    files = {*PROGRAM_READS.files, *filter(_may_be_input, opened)}
    files.difference_update(PROGRAM_READS.written, PROGRAM_READS.databases)
    names = [name.removeprefix(f"{home}/") for name in files if not name.startswith(STREAMS)]
    names += [_VARIABLE_PREFIX + name for name in PROGRAM_READS.variables]
    state_folder = Path(home, ".pyboinc")
    load_digests(state_folder)
    reads = {name: state_of(name, home) for name in names}
    if state_folder.exists():  # on the first run it does not exist yet
        save_digests(state_folder)
    return reads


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


def looks_like_path(text: str) -> bool:
    """Whether *text* is worth looking up in the file system."""
    return len(text) < _MAX_PATH_LENGTH and "\0" not in text and ("." in text or "/" in text)


def _may_be_file(value: Any) -> bool:
    """Whether an argument may be a file name, even of a file that does not exist yet."""
    if not isinstance(value, str | PurePath) or not looks_like_path(str(value)):
        return False
    return os.path.isdir(os.path.dirname(str(value)) or ".") and not os.path.isdir(str(value))


def _stat_signature(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def state_of(name: str, home: str) -> str:
    """Return the current state of a *name* from :data:`Reads`."""
    if name == ARGUMENTS:
        arguments = list.__getitem__(sys.argv, slice(1, None))  # unnoticed by _RecordingArgv
        return os_hooks.short_digest(repr(arguments))
    if name == _WORKING_DIRECTORY:
        return os_hooks.short_digest(os.path.relpath(os.getcwd(), home))
    if name.startswith(_VARIABLE_PREFIX):
        return os_hooks.short_digest(os_hooks.variable_value(name[1:]))
    if name.startswith(_WRITTEN_PREFIX):
        path = os.path.join(home, name.removeprefix(_WRITTEN_PREFIX))
        return _EXISTS if os.path.exists(path) else _MISSING
    path = os.path.join(home, name.removeprefix(_PATTERN_PREFIX).removeprefix(_LINK_PREFIX))
    if name.startswith(_PATTERN_PREFIX):
        kind = "patterns"
    elif name.startswith(_LINK_PREFIX):
        kind = "links"
    else:
        kind = "folders" if os.path.isdir(path) else "files"
    return PathKeys(Path(home or os.sep)).key(kind, path) or _MISSING


def has_asked_server(reads: Reads) -> bool:
    """Whether the call contacted a server, whose reply cannot be checked for changes."""
    return _SERVER_REPLY in reads.values()


def first_change(reads: Reads, home: str, cache: Reads) -> str | None:
    """Return the first name whose state has changed, or None; *cache* keeps current states."""
    for name, recorded in reads.items():
        if name not in cache:
            cache[name] = state_of(name, home)
        current, accepted = cache[name], recorded.split("|")
        is_unchanged = current in accepted or (_EXISTS in accepted and current != _MISSING)
        if not is_unchanged and recorded != _SERVER_REPLY:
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
        return f"{name.removeprefix(_WRITTEN_PREFIX)} is gone"
    if name == ARGUMENTS or name.startswith(_PATTERN_PREFIX):
        return f"{name.removeprefix('$ ')} were changed"
    if name == _WORKING_DIRECTORY:
        return f"{name.removeprefix('$ ')} is another one"
    if name.startswith(_VARIABLE_PREFIX):
        if name[1:] == os_hooks.ALL_VARIABLES:
            return "environment variables were added or removed"
        return f"the variable {name[1:]} was changed"
    return f"{name} was changed"
