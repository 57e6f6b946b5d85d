"""Records what a call reads, so that its result holds as long as that is as it was.

``listener.py`` hears it, as it does for a master.  Values are kept as digests: they may be secret.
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
from pyboinc.users_files import LOG_FILE_NAME, is_users_file
from pyboinc.worker.inherited_files import files_open
from pyboinc.worker.overlays import as_programs_see
from pyboinc.worker.own_files import OwnFiles

Reads = dict[str, str]
"""How each file, folder or variable was, by its name."""

_PATTERN, _LINK = "the files ", "the link "
_KINDS = {_PATTERN: "patterns", _LINK: "links"}
_WRITTEN = "written "
"""Begin names in :data:`Reads` of what is no file, or was written."""

_ESCAPED = re.compile(r"\[([*?[])\]")
_IN_COMMANDS = re.compile(r"[\s'\"=<>|;&()]+")
_VARIABLE = "$"
ARGUMENTS = "$ the program's arguments"
_FOLDER = "$ the working directory"
_MISSING, _THERE = "missing", "there"
_UNKNOWN = "?"
"""Stands for the answer of a server: it may be another one now."""
_CHANGED_MEANWHILE = "changed while the call may have read it"


class CallRecorder(Recorder):
    """What this process reads from now on; names are relative ones within the folder *home*.

    What it writes has to be there as well, as the program may read it, unless that comes back with
    the result, as one of its *own_files*.  A file that it changes has to be as it was left.
    """

    def __init__(self, home: str, own_files: OwnFiles | None) -> None:
        LISTENER.recorder = None  # this process has it from the program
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
        self._begins_in = state_of(_FOLDER, self._home)  # a call may go elsewhere
        self._heard: Reads = {}
        self._changed: dict[str, None] = {}
        self._named: dict[str, object] = {}
        self._call_began = time.time_ns()
        sys.argv = _Arguments(sys.argv, self._heard)
        self._listener = Listener(self)
        self._listener.install()

    def note_read(self, kind: str, name: str) -> None:
        """Note how a file, a folder or the files of a pattern are before the call reads them."""
        kind = "files" if kind == "code" else kind
        short = _VARIABLE + name if kind == "variables" else name.removeprefix(self._home)
        short = _LINK + short if kind == "links" else short
        plain = _ESCAPED.sub(r"\1", short)
        is_folder = os.path.isdir(os.path.join(self._home, plain))
        if kind == "patterns" and (is_folder or escape(plain) != short):
            short = _PATTERN + short
        elif kind == "patterns":  # the call asks whether a file is there, and may make it
            short = plain
        if short not in self._heard:
            self._heard[short] = state_of(short, self._home)

    def note_database(self, name: str) -> None:
        """Note a database: whether the call changes it, its dates will tell."""
        if os.path.isfile(name):
            name = as_programs_see(name)  # it is changed in place, and a link leads there
            self._named[name] = _dates(name)

    def note_change(self, name: str) -> None:
        """Note a file that the call is about to write."""
        self.written.add(name)
        if may_be_data(name) and not LOG_FILE_NAME.search(name.removeprefix(self._home)):
            self._changed[name] = None

    def note_named(self, values: Iterable[Any]) -> None:
        """Note files that arguments name: nobody tells who asks for a size, nor a library in C."""
        with self._listener.paused_in_this_thread():
            for value in values:
                path = os.path.abspath(value) if _may_be_file(value) else ""
                if path and _counts(path) and path not in self.written:
                    self._named.setdefault(path, _dates(path))

    def note_relative_name(self, name: str) -> None:
        """Note where the program stands, as the name of this file begins there."""
        if may_be_data(name):
            self._heard.setdefault(_FOLDER, self._begins_in)

    def _note_server(self, connection: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self._heard[f"what {address[0]}:{address[1]} says"] = _UNKNOWN

    def _note_mapping(self, descriptor: int, *_: Any) -> None:
        """Note memory that the call has found by a name: next time its content may differ."""
        folder, name = os.path.split(os.readlink(f"/proc/self/fd/{descriptor}"))
        if folder == "/dev/shm":
            self._heard[f"the shared memory {name}"] = _CHANGED_MEANWHILE

    def _note_subprocess(
        self, program: Any, arguments: Any = (), folder: Any = None, variables: Any = None
    ) -> None:
        """Note what a started program is given: files, also in a command, and the environment."""
        words = [] if isinstance(arguments, str | bytes) else map(os.fsdecode, arguments or ())
        paths = {part for word in words for part in (word, *_IN_COMMANDS.split(word))}
        paths.add(os.fsdecode(program))
        self.note_named(os.path.join(os.fsdecode(folder or ""), each) for each in paths)
        if folder is None:
            self.note_relative_name(os.getcwd())
        if variables is None:
            for name in (
                os_hooks.ALL_VARIABLES,
                *(os_hooks.variable_value(os_hooks.ALL_VARIABLES) or "").split("\0"),
            ):
                self.note_read("variables", name)

    def take(self) -> Reads:
        """Return what was read since the last time."""
        with self._listener.paused_in_this_thread():
            for path in {*self._own_files.opened()} if self._own_files else ():
                path = source_from_cache(path) if path.endswith(".pyc") else path
                if _counts(path) and path not in self.written:
                    self._note_read_unheard(path)
            for path, dates in self._named.items():
                if _dates(path) == dates or self._is_untouched(path):
                    self._note_read_unheard(path)
                elif path.removeprefix(self._home) not in self._heard:
                    self._changed[path] = None  # by something that nobody hears
            for path in filter(os.path.exists, self._changed):
                comes_back = self._own_files is not None and self._own_files.has(path)
                self._note_left(path.removeprefix(self._home), comes_back)
        reads = self._heard.copy()
        for noted in (self._heard, self._changed, self._named):
            noted.clear()
        self._call_began = time.time_ns()
        return reads

    def _is_untouched(self, path: str) -> bool:
        return self._own_files is not None and self._own_files.is_untouched(path)

    def _note_read_unheard(self, path: str) -> None:
        """Note how a file is that the call may have read at any time since it began."""
        self.note_read("files", path)
        is_real_file = os.path.exists(path) and self._is_untouched(path)
        if is_real_file and os.stat(path).st_ctime_ns > self._call_began:
            self._heard[path.removeprefix(self._home)] = _CHANGED_MEANWHILE

    def _note_left(self, name: str, comes_back: bool) -> None:
        """Note how a file is that the call has changed, or that it has to be there."""
        is_folder = os.path.isdir(os.path.join(self._home, name))  # which others may fill
        now = _THERE if is_folder else state_of(name, self._home)
        if name not in self._heard and not comes_back:
            self._heard[_WRITTEN + name] = _THERE
        elif name in self._heard:
            self._heard[name] = f"{self._heard[name]}|{now}" if comes_back else now


def read_by_program(home: str) -> Reads:
    """Return what this process has read so far, or has open; names are relative ones in *home*.

    What it has written is left out, and databases, into which calls may write.
    """
    opened = (file.path for file in files_open(os.O_RDONLY, os.O_RDWR))
    files = (
        {*PROGRAM_READS.files, *filter(_counts, opened)}
        - PROGRAM_READS.written
        - {*PROGRAM_READS.databases}
    )
    names = [name.removeprefix(f"{home}/") for name in files if not name.startswith(STREAMS)]
    names += [_VARIABLE + name for name in PROGRAM_READS.variables]
    state = Path(home, ".pyboinc")
    load_digests(state)
    found = {name: state_of(name, home) for name in names}
    if state.exists():  # the first run makes it later
        save_digests(state)
    return found


class _Arguments(list[str]):
    """``sys.argv``, which notes when more than the program's name is read."""

    def __init__(self, given: list[str], reads: Reads) -> None:
        super().__init__(given)
        self._heard = reads

    def __getitem__(self, place: Any) -> Any:
        if place != 0:
            self._note()
        return super().__getitem__(place)

    def __iter__(self) -> Iterator[str]:
        self._note()
        return super().__iter__()

    def _note(self) -> None:
        self._heard.setdefault(ARGUMENTS, state_of(ARGUMENTS, ""))


def _counts(path: str) -> bool:
    """Whether a file may count that nobody has heard a call open; a script may be started."""
    return may_be_data(path) or (path.endswith(".py") and is_users_file(path))


def _may_be_file(value: Any) -> bool:
    """Whether an argument may name a file, also one that is not there yet."""
    if not isinstance(value, str | PurePath):
        return False
    text = str(value)
    is_short = 0 < len(text) < 300 and "\0" not in text
    return (
        is_short
        and ("." in text or "/" in text)
        and os.path.isdir(os.path.dirname(text) or ".")
        and not os.path.isdir(text)
    )


def _dates(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def state_of(name: str, home: str) -> str:
    """Return how what has this *name* is now: a digest of its content."""
    if name == ARGUMENTS:
        return os_hooks.short_digest(repr(list.__getitem__(sys.argv, slice(1, None))))
    if name == _FOLDER:
        return os_hooks.short_digest(os.path.relpath(os.getcwd(), home))
    if name.startswith(_VARIABLE):
        return os_hooks.short_digest(os_hooks.variable_value(name[1:]))
    if name.startswith(_WRITTEN):
        return _THERE if os.path.exists(os.path.join(home, name[len(_WRITTEN) :])) else _MISSING
    kind = next((kind for begin, kind in _KINDS.items() if name.startswith(begin)), "files")
    path = os.path.join(home, name.removeprefix(_PATTERN).removeprefix(_LINK))
    if kind == "files" and os.path.isdir(path):
        kind = "folders"
    return PathKeys(Path(home or os.sep)).key(kind, path) or _MISSING


def has_asked_server(reads: Reads) -> bool:
    """Whether a call has got an answer that nobody can compare with that of now."""
    return _UNKNOWN in reads.values()


def first_change(reads: Reads, home: str, known: Reads) -> str:
    """Return the first name that is not as it was, or ""; *known* keeps what was looked at."""
    for name, then in reads.items():
        if name not in known:
            known[name] = state_of(name, home)
        states = then.split("|")  # one of two is right if the call has changed it
        if then == _UNKNOWN:
            continue
        is_there = known[name] != _MISSING and _THERE in states
        if known[name] not in states and not is_there:
            return name
    return ""


def without_written(reads: Reads) -> Reads:
    """Return *reads* without files that a call has made, and without the answers of servers."""
    return {
        name: state
        for name, state in reads.items()
        if not name.startswith(_WRITTEN) and state != _UNKNOWN
    }


def describe_change(name: str) -> str:
    """Return what is said of a change."""
    if name.startswith(_WRITTEN):
        return f"{name[len(_WRITTEN) :]} is gone"
    if name == ARGUMENTS or name.startswith(_PATTERN):
        return f"{name.removeprefix('$ ')} were changed"
    if name == _FOLDER:
        return f"{name.removeprefix('$ ')} is another one"
    return f"{f'the variable {name[1:]}' if name.startswith(_VARIABLE) else name} was changed"
