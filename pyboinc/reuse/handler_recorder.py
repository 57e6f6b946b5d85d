"""Forwards the file accesses of a program's result handlers to its :class:`HandlerLog`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.listener import LISTENER, Recorder, absolute, may_be_data
from pyboinc.reuse.program_reads import PROGRAM_READS


@contextmanager
def recording_handler(log: HandlerLog) -> Iterator[None]:
    """Record in *log* everything that is read or changed inside this context."""
    for name in PROGRAM_READS.old_databases:
        log.note_database(name)
    PROGRAM_READS.take_changed_databases()  # discard changes made before this handler
    try:
        with LISTENER.reporting_to(_HandlerRecorder(log)):
            yield
    finally:
        for name in PROGRAM_READS.take_changed_databases():
            log.note_change(name)


class _HandlerRecorder(Recorder):
    def __init__(self, log: HandlerLog) -> None:
        self._log = log
        self.written = PROGRAM_READS.written
        self.actions = dict.fromkeys(("os.link", "os.symlink"), self._note_link)

    def note_read(self, kind: str, name: str) -> None:
        self._log.note_read(kind, name)
        if kind == "files":
            PROGRAM_READS.earlier.read_files.add(name)

    def note_stream(self, name: str) -> None:
        self._log.note_read("files", name)

    def note_database(self, name: str) -> None:
        exists = PROGRAM_READS.watch_database(name)
        if exists:
            self._log.note_database(name)
        else:
            self._log.note_change(name)

    def note_change(self, name: str) -> None:
        if may_be_data(name):
            self._log.note_change(name)

    def note_write(self, name: str, reads: bool, appends: bool) -> None:
        if may_be_data(name):
            self._log.note_change(name)
            PROGRAM_READS.earlier.note_write(name, reads, appends, by_handler=True)

    def note_removal(self, name: str) -> None:
        if may_be_data(name):
            self._log.note_removal(name)

    def note_rename(self, source: str, target: str) -> None:
        self.note_removal(source)
        self.note_write(target, reads=False, appends=False)

    def _note_link(self, _target: Any, link: Any, *_: Any) -> None:
        self.note_change(absolute(link))
