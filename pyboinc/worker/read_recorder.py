"""Records which files outside its slot a slave on this computer reads, and what was in them.

The record is a folder with an entry for each file, so that a slave finds out in one step whether
another one has made the digest.  An entry has the file's name and its key, each ended by a zero
byte.  An entry whose name has a suffix says that slaves write the file, or may have done so.
:mod:`pyboinc.reuse.read_by_slaves` compares the files in the next run.

Each job runs this code, so it imports only what slaves have anyway.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from hashlib import blake2b, file_digest

from pyboinc import slave

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

WRITTEN_SUFFIX = ".written"

_MAX_BYTES_READ = 256_000_000
_MAX_VALUES_SEARCHED = 1000
_CLOCK_OF_FILES = 5 if sys.platform == "linux" else time.CLOCK_REALTIME  # CLOCK_REALTIME_COARSE
_NOT_THE_USERS = ("/proc/", "/sys/", "/etc/", "/dev/null", f"{sys.prefix}/lib/", "/usr/lib/")
"""Folders that are not worth an entry; the master leaves out the rest of the system's files."""


class SlaveReads:
    """Hears what the slave of this process reads and writes, in a *slot* of an emulated project."""

    def __init__(self, slot: str) -> None:
        state = slot.rsplit("/", 3)[0]
        real_slots = os.path.dirname(os.getcwd())  # without the links that *slot* may have
        self._job_directory = os.path.dirname(state) + "/"
        self._folder = f"{state}/{slave.READ_BY_SLAVES}"
        self._ignored = (f"{state}/", f"{real_slots}/", *_NOT_THE_USERS)
        self._began = time.clock_gettime_ns(_CLOCK_OF_FILES)
        self._read: set[str] = set()
        self._databases: set[str] = set()
        self._open_suffix = f".open-{os.getpid()}"
        sys.addaudithook(self._hear)

    def finish(self, job_input: object) -> None:
        """Record databases, and files that the input names, which a library in C may have used.

        Only now do their dates tell whether that has read or written them.
        """
        named = {path for name in _names_in(job_input) for path in self._outside(name)}
        for path in (named - self._read) | self._databases:
            try:
                self._note_use(path)
                if path in self._databases:
                    os.unlink(self._entry(path) + self._open_suffix)
            except (OSError, ValueError):
                pass  # a text that is no name of a file, or a full disk

    def _hear(self, event: str, arguments: tuple[Any, ...]) -> None:
        try:
            if event == "open" and not arguments[2] & (os.O_WRONLY | os.O_RDWR):
                for path in self._outside(arguments[0]) - self._read:
                    self._read.add(path)
                    if not self._is_recorded(path):
                        self._note_use(path)
            elif event in {"open", "os.remove", "os.rename", "os.truncate", "shutil.rmtree"}:
                for name in arguments[: 2 if event == "os.rename" else 1]:
                    for path in self._outside(name):
                        self._write_entry(path, WRITTEN_SUFFIX)
            elif event == "sqlite3.connect":
                name = os.fsdecode(arguments[0]).removeprefix("file:").partition("?")[0]
                for path in self._outside(name.replace("///", "/")):
                    self._databases.add(path)
                    self._write_entry(path, self._open_suffix)  # it stays if the slave is killed
        except (OSError, TypeError, ValueError):
            pass  # the slave gets its own error, if there is any

    def _outside(self, name: Any) -> set[str]:
        """Return the absolute path for *name* if that may be data of the user's; else nothing."""
        if isinstance(name, int):
            return set()
        path = os.path.abspath(os.fsdecode(name))
        is_code = path.endswith((".py", ".pyc")) or "/__pycache__/" in path
        return set() if is_code or path.startswith(self._ignored) else {path}

    def _note_use(self, path: str) -> None:
        """Record the key of a file, unless it was changed during this job, as by a subprocess."""
        if not os.path.isfile(path):
            return
        if self._began <= os.stat(path).st_ctime_ns <= time.time_ns():
            self._write_entry(path, WRITTEN_SUFFIX)
        elif not self._is_recorded(path):
            self._read.add(path)
            self._write_entry(path, "", key_of_content(path))

    def _is_recorded(self, path: str) -> bool:
        entry = self._entry(path)
        return os.path.exists(entry) and os.path.getsize(entry) > 0  # a kill may leave it empty

    def _entry(self, path: str) -> str:
        name = path.removeprefix(self._job_directory)  # which may be moved
        return f"{self._folder}/{blake2b(os.fsencode(name), digest_size=16).hexdigest()}"

    def _write_entry(self, path: str, suffix: str, key: str = "") -> None:
        entry = self._entry(path) + suffix
        if not os.path.exists(entry) or not os.path.getsize(entry):
            os.makedirs(self._folder, 0o700, exist_ok=True)
            slave.write(entry, os.fsencode(f"{path.removeprefix(self._job_directory)}\0{key}\0"))


def key_of_content(path: str) -> str:
    """Return the same as :func:`pyboinc.app.file_contents.key_of_content`, with fewer imports."""
    status = os.stat(path)
    if status.st_size > _MAX_BYTES_READ:
        return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"
    with open(path, "rb") as file:
        return file_digest(file, "sha256").hexdigest()


def _names_in(job_input: object) -> Iterator[str]:
    """Yield the absolute paths among the first values of an input, which is searched by levels."""
    values = [job_input]
    for value in values:
        if isinstance(value, str | os.PathLike):
            if str(value).startswith("/"):
                yield str(value)
        elif len(values) < _MAX_VALUES_SEARCHED and not callable(value):
            parts = [*value, *value.values()] if type(value) is dict else gc.get_referents(value)
            values += parts[:_MAX_VALUES_SEARCHED]
