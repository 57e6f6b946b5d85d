"""Detects writes to a program's SQLite databases, which no audit event reports."""

from __future__ import annotations

import os
from contextlib import suppress

from pyboinc.reuse.database_rows import RowHashes, committed_rows


class OpenedDatabases:
    """The databases that this process has opened, by path."""

    def __init__(self) -> None:
        self.signatures: dict[str, object] = {}
        """The size and modification time of each database when it was last checked."""
        self.created: set[str] = set()
        """The databases that did not exist until this run opened them."""
        self.reopened: set[str] = set()
        """The databases that were opened while they existed, even if this run created them."""
        self.initial_rows: dict[str, RowHashes] = {}
        """The rows that each database had when it was first opened."""
        self._keeps_initial_rows = True

    def add(self, path: str) -> None:
        """Record that the database *path* is about to be opened."""
        exists = os.path.isfile(path)
        if exists:
            self.reopened.add(path)
        if path in self.signatures:
            return
        self.signatures[path] = _signature(path)
        if not exists:
            self.created.add(path)
        elif self._keeps_initial_rows:
            self.initial_rows[path] = committed_rows(path)

    def stop_keeping_rows(self) -> None:
        """Empty ``initial_rows`` for good; reading all rows is slow."""
        self._keeps_initial_rows = False
        self.initial_rows.clear()

    def take_changed(self) -> list[str]:
        """Return the databases that changed since the previous call."""
        current = {path: _signature(path) for path in [*self.signatures]}
        changed = [path for path in current if current[path] != self.signatures[path]]
        self.signatures |= current
        return changed


def _signature(database: str) -> list[tuple[int, int]]:
    signature = []
    for path in (database, f"{database}-wal"):  # a commit may change only the write-ahead log
        with suppress(OSError):
            status = os.stat(path)
            signature.append((status.st_mtime_ns, status.st_size))
    return signature
