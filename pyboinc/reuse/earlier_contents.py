"""Tracks the files and databases that already had content from an earlier run.

``master/doubled_results.py`` uses this to warn about results that may now be stored twice.
"""

from __future__ import annotations

import os

from pyboinc.app.file_digests import file_fingerprint
from pyboinc.reuse.database_rows import Rows


class EarlierContents:
    """What this run has done to files left by earlier runs."""

    def __init__(self) -> None:
        self.appended_files: list[str] = []
        """Non-empty files from an earlier run that handlers append to."""
        self.rewritten_files: dict[str, str | None] = {}
        """Files that were read, then overwritten by a handler, with a hash of the old content."""
        self.rows: dict[str, Rows] | None = {}
        """The rows of each database when first opened; None once a new result is handled."""
        self.read_files: set[str] = set()
        self.begun_files: set[str] = set()
        """Files that this run wrote from the start, or has already reported."""
        self._opened_to_append: set[str] = set()

    def note_write(self, name: str, reads: bool, appends: bool, by_handler: bool) -> None:
        """Record that the file *name* is about to be written."""
        if reads:
            self.read_files.add(name)
        if name not in self.begun_files and os.path.isfile(name) and os.path.getsize(name):
            if appends:
                self._opened_to_append.add(name)
                if by_handler:
                    self.note_open_for_handlers(name)
                return
            if by_handler and name in self.read_files:
                self.rewritten_files[name] = file_fingerprint(name)
        self.begun_files.add(name)

    def note_open_for_handlers(self, name: str) -> None:
        """Record that handlers can write to the open file *name*."""
        if name in self._opened_to_append and name not in self.begun_files:
            self.begun_files.add(name)
            self.appended_files.append(name)
