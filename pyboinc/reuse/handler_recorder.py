"""Records what a program's result handlers read and change.

Each access goes to the :class:`HandlerLog` on disk, for the next run.  Accesses to file contents
also go to ``EarlierContents``, so that this run can warn about results that are stored twice.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.listener import LISTENER, absolute
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.recorder import ReadKind, Recorder, may_be_data


class HandlerRecorder(Recorder):
    """Writes to *log* what the handlers of one phase do."""

    def __init__(self, log: HandlerLog) -> None:
        super().__init__()
        self.written = PROGRAM_READS.written  # what the program wrote is no input of its handlers
        self.audit_hooks = {"os.link": self._on_new_link, "os.symlink": self._on_new_link}
        self._log = log
        self._databases = PROGRAM_READS.databases
        self._earlier_contents = PROGRAM_READS.earlier_contents

    def record_open_files(self) -> None:
        """Count the files that are already open for writing as changed by the handlers.

        Reopened databases are exempt, because most of them are only read.
        """
        for path in _files_open_for_writing():
            if path not in self._databases.reopened and may_be_data(path):
                self._earlier_contents.record_open_for_handlers(path)
                self._log.record_change(path)

    @contextmanager
    def recording(self) -> Iterator[None]:
        for path in self._databases.reopened:
            self._log.record_database(path)
        self._databases.take_changed()  # changes so far are not this handler's
        try:
            with LISTENER.reporting_to(self):
                yield
        finally:
            for path in self._databases.take_changed():
                self._log.record_change(path)

    def on_read(self, kind: ReadKind, name: str) -> None:
        """Log a read, unless it is of code, which is compared with the rest of the program."""
        if kind is not ReadKind.CODE:
            self._log.record_read(kind, name)
        if kind is ReadKind.CONTENT:
            self._earlier_contents.read_files.add(name)

    def on_stream(self, path: str) -> None:
        self._log.record_read(ReadKind.CONTENT, path)

    def on_database(self, path: str) -> None:
        self._databases.add(path)
        if os.path.isfile(path):
            self._log.record_database(path)
        else:
            self._log.record_change(path)

    def on_change(self, path: str) -> None:
        if may_be_data(path):
            self._log.record_change(path)

    def on_write(self, path: str, also_reads: bool, appends: bool) -> None:
        if may_be_data(path):
            self._log.record_change(path)
            self._earlier_contents.record_write(path, also_reads, appends, by_handler=True)

    def on_removal(self, path: str) -> None:
        if may_be_data(path):
            self._log.record_removal(path)

    def on_rename(self, source: str, target: str) -> None:
        self.on_removal(source)
        self.on_write(target, also_reads=False, appends=False)

    def _on_new_link(self, _target: Any, link: Any, *_: Any) -> None:
        self.on_change(absolute(link))


def _files_open_for_writing() -> list[str]:
    """Return the files that this process has open for writing; none without ``/proc``."""
    paths = []
    for descriptor in os.listdir("/proc/self/fd") if os.path.isdir("/proc/self/fd") else ():
        with suppress(OSError):  # the descriptor of the listing itself is closed by now
            if fcntl.fcntl(int(descriptor), fcntl.F_GETFL) & (os.O_WRONLY | os.O_RDWR):
                paths.append(os.readlink(f"/proc/self/fd/{descriptor}"))
    return list(filter(os.path.isfile, paths))
