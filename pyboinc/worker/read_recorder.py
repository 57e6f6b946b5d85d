"""Records which files outside its working directory a local job reads or writes.

If a file that a job read has changed by the next run, the user is told that results may be stale.
The record is a directory with one entry per file, named by a hash of the file's path:

    HASH            a job read the file
    HASH.written    a job wrote it, so a change is the program's own doing
    HASH.open-PID   a job has it open as a database and may write it; remains after a kill

An entry contains the path and a digest of the content, each followed by a zero byte.  Every job
runs this code, so it imports only modules that jobs load anyway.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from hashlib import blake2b

from pyboinc import file_events
from pyboinc.analysis.content_key import content_key
from pyboinc.slave.files import READ_BY_SLAVES, write_bytes

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Iterator

WRITTEN_SUFFIX = ".written"
_MAX_VALUES_SEARCHED = 1000

_FILE_CLOCK = 5 if sys.platform == "linux" else time.CLOCK_REALTIME
"""The clock used for file timestamps; 5 is Linux's CLOCK_REALTIME_COARSE."""

_SYSTEM_PATHS = ("/proc/", "/sys/", "/etc/", "/dev/null", f"{sys.prefix}/lib/", "/usr/lib/")
"""Paths that are never recorded; the master filters out the remaining system files."""


class ReadRecorder:
    """Uses an audit hook to record the file accesses of the job that runs in *slot*.

    The slot, ``JOB_DIRECTORY/.pyboinc/local/slots/N``, must be the current directory.
    """

    def __init__(self, slot: str) -> None:
        state_directory = slot.rsplit("/", 3)[0]
        real_slots_directory = os.path.dirname(os.getcwd())  # with symbolic links resolved
        self._job_directory = os.path.dirname(state_directory) + "/"
        self._record_directory = f"{state_directory}/{READ_BY_SLAVES}"
        self._ignored_prefixes = (f"{state_directory}/", f"{real_slots_directory}/", *_SYSTEM_PATHS)
        self._start_time_ns = time.clock_gettime_ns(_FILE_CLOCK)
        self._seen_paths: set[str] = set()
        self._databases: set[str] = set()
        self._open_suffix = f".open-{os.getpid()}"
        file_events.add_hook(
            self._on_file_event,
            file_events.OPEN,
            file_events.DATABASE,
            file_events.TRUNCATE,
            file_events.RENAME,
            file_events.REMOVE,
            file_events.REMOVE_TREE,
        )

    def finish(self, job_input: object) -> None:
        """Record the files that C libraries may have used: databases, and paths in the input.

        Python can't observe these accesses, so timestamps decide whether a file was written.
        """
        input_paths = set(filter(None, map(self._data_path, _find_paths(job_input))))
        unobserved = input_paths - self._seen_paths
        for path in unobserved | self._databases:
            try:
                self._record_use(path)
                if path in self._databases:
                    os.unlink(self._entry_path(path, self._open_suffix))
            except (OSError, ValueError):
                pass  # not a valid file name, or the disk is full

    def _on_file_event(self, event: file_events.FileEvent) -> None:
        try:
            if event.operation == file_events.DATABASE:
                self._on_connect(event.path)
            elif event.writes or event.operation in (file_events.REMOVE, file_events.REMOVE_TREE):
                self._on_write(event.path)
            elif event.operation == file_events.RENAME:
                self._on_write(event.path)
                self._on_write(event.target)
            elif event.operation == file_events.OPEN:
                self._on_read(event.path)
        except (OSError, ValueError):
            pass  # the job's own operation will report any error

    def _on_read(self, file: str) -> None:
        path = self._data_path(file)
        if path is not None and path not in self._seen_paths:
            self._seen_paths.add(path)
            if not self._has_entry(path):
                self._record_use(path)

    def _on_write(self, file: str) -> None:
        if path := self._data_path(file):
            self._write_entry(path, WRITTEN_SUFFIX)

    def _on_connect(self, file: str) -> None:
        if path := self._data_path(file):
            self._databases.add(path)
            self._write_entry(path, self._open_suffix)

    def _data_path(self, file: str) -> str | None:
        """Return the absolute path of *file*; None for code and ignored paths."""
        path = os.path.abspath(file)
        is_code = path.endswith((".py", ".pyc")) or "/__pycache__/" in path
        return None if is_code or path.startswith(self._ignored_prefixes) else path

    def _record_use(self, path: str) -> None:
        if not os.path.isfile(path):
            return
        if self._start_time_ns <= os.stat(path).st_ctime_ns <= time.time_ns():
            self._write_entry(path, WRITTEN_SUFFIX)  # by a subprocess, for example
        elif not self._has_entry(path):
            self._seen_paths.add(path)  # so that the hook ignores our own read
            self._write_entry(path, content_digest=content_key(path))

    def _has_entry(self, path: str, suffix: str = "") -> bool:
        entry = self._entry_path(path, suffix)
        return os.path.exists(entry) and os.path.getsize(entry) > 0  # a kill may leave it empty

    def _write_entry(self, path: str, suffix: str = "", content_digest: str = "") -> None:
        if not self._has_entry(path, suffix):
            os.makedirs(self._record_directory, 0o700, exist_ok=True)
            content = os.fsencode(f"{self._stored_path(path)}\0{content_digest}\0")
            write_bytes(self._entry_path(path, suffix), content)

    def _entry_path(self, path: str, suffix: str) -> str:
        digest = blake2b(os.fsencode(self._stored_path(path)), digest_size=16).hexdigest()
        return f"{self._record_directory}/{digest}{suffix}"

    def _stored_path(self, path: str) -> str:
        """Return *path*, relative if it is in the job directory, which may be moved."""
        return path.removeprefix(self._job_directory)


def _find_paths(job_input: object) -> Iterator[str]:
    values = [job_input]
    for value in values:  # the list is the search queue
        if isinstance(value, str | os.PathLike):
            if str(value).startswith("/"):
                yield str(value)
        elif len(values) < _MAX_VALUES_SEARCHED and not callable(value):
            # get_referents() finds the contents of any object without running its code.
            parts = [*value, *value.values()] if type(value) is dict else gc.get_referents(value)
            values += parts[:_MAX_VALUES_SEARCHED]
