"""Remembers which files and databases had something in them that an earlier run has left.

``doubled_results.py`` warns of those that may have results twice now.
"""

from __future__ import annotations

import os

from pyboinc.app.file_contents import key_of_content
from pyboinc.reuse.database_rows import Rows


class EarlierContents:
    """What this run has done to the files of earlier runs."""

    def __init__(self) -> None:
        self.appended_files: list[str] = []
        """Files that an earlier run has begun, and that handlers append to."""
        self.rewritten_files: dict[str, str | None] = {}
        """Files that were read before a handler wrote them anew, with a key of what they had."""
        self.rows: dict[str, Rows] | None = {}
        """What databases had when they were first opened; None once a new result is handled."""
        self.read_files: set[str] = set()
        self.begun_files: set[str] = set()
        """Files that this run has written from their beginning, or has warned of."""
        self._opened_to_append: set[str] = set()

    def note_write(self, name: str, reads: bool, appends: bool, by_handler: bool) -> None:
        """Take note that a file is about to be written."""
        if reads:
            self.read_files.add(name)
        if name not in self.begun_files and os.path.isfile(name) and os.path.getsize(name):
            if appends:
                self._opened_to_append.add(name)
                if by_handler:
                    self.note_open_for_handlers(name)
                return
            if by_handler and name in self.read_files:
                self.rewritten_files[name] = key_of_content(name)
        self.begun_files.add(name)

    def note_open_for_handlers(self, name: str) -> None:
        """Take note that handlers can write into a file that is open."""
        if name in self._opened_to_append and name not in self.begun_files:
            self.begun_files.add(name)
            self.appended_files.append(name)
