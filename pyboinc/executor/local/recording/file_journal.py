"""Tells the workers which files Python code opens, as opposed to C code or a subprocess.

A watcher sees every open in a directory, but not who made it.  So workers that use the real files
append JSON lines to one *file journal*, which is unrelated to the master's journal::

    ["opened", NAME]     Python code opens the file
    ["changed", NAME]    it does so for writing
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from io import FileIO
from pathlib import Path

from pyboinc import file_events
from pyboinc.jobs.jobdir.paths import is_in_state_directory
from pyboinc.jobs.state_names import STATE_DIRECTORY
from pyboinc.utils.filesystem import disk
from pyboinc.utils.filesystem.disk import private_opener
from pyboinc.utils.introspection.user_code import is_users_file

_FILE_NAME = f"{STATE_DIRECTORY}/files"


class FileJournal:
    """The file journal of *job_directory*.  Files in that directory are stored by relative name."""

    def __init__(self, job_directory: str) -> None:
        self._root = os.path.join(job_directory, "")
        self._path = self._root + _FILE_NAME
        self._offset = 0  # how far `new_entries` has read

    def clear(self) -> None:
        disk.remove(Path(self._path))

    def append(self, kind: str, path: str) -> None:
        with suppress(FileNotFoundError), self._open_for_append() as file:
            file.write(f"{json.dumps([kind, path.removeprefix(self._root)])}\n".encode())

    def _open_for_append(self) -> FileIO:
        return FileIO(self._path, "a", opener=private_opener)

    def touch(self) -> int:
        """Return the ctime that a file of the job directory would get if it were changed now.

        The system's clock does not tell this: a file system may round times, or have its own clock.
        Return 0, which is before any change, if the journal cannot be written.
        """
        try:
            with self._open_for_append() as file:
                os.utime(file.fileno())
                return os.fstat(file.fileno()).st_ctime_ns
        except OSError:
            return 0

    def record_opens(self) -> None:
        """From now on, record the files that Python opens in this process, but not in its forks."""
        pid = os.getpid()

        def on_file_event(event: file_events.FileEvent) -> None:
            path = event.path
            with suppress(OSError, ValueError):  # the call of open() raises these errors itself
                if os.getpid() != pid or is_in_state_directory(path) or not is_users_file(path):
                    return
                if event.flags & os.O_CREAT or os.access(path, os.F_OK):
                    self.append("opened", path)
                    if event.writes:
                        self.append("changed", path)

        file_events.add_hook(on_file_event, file_events.OPEN)

    def new_entries(self) -> list[list[str]]:
        """Return the lines that were added since the last call, with absolute paths."""
        try:
            size = os.path.getsize(self._path)
        except FileNotFoundError:
            return []
        if size <= self._offset:  # the journal shrinks when another run begins
            self._offset = size
            return []
        with open(self._path, "rb") as file:
            file.seek(self._offset)
            data = file.read().rpartition(b"\n")[0]
        self._offset += len(data) + 1 if data else 0  # 1 for the last newline
        return [[kind, os.path.join(self._root, name), *rest] for kind, name, *rest in _parse(data)]


def _parse(data: bytes) -> list[list[str]]:
    lines = []
    for line in data.splitlines():
        with suppress(ValueError):  # a kill or a full disk may have left the line incomplete
            lines.append(json.loads(line))
    return lines
