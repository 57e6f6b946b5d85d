"""Finds the files in which result handlers build on content that an earlier run left.

A restarted program handles all earlier results again, so such a file may end up with each result
twice.  ``master/doubled_results.py`` warns about it.
"""

from __future__ import annotations

import os

from pyboinc.app.file_digests import file_fingerprint


class EarlierContents:
    """Follows this run's reads and writes, and collects the suspicious files."""

    def __init__(self) -> None:
        self.appended_files: list[str] = []
        """Non-empty files from an earlier run that handlers append to."""
        self.rewritten_files: dict[str, str | None] = {}
        """Files that were read, then overwritten by a handler, with a hash of the old content."""
        self._read_files: set[str] = set()
        self._opened_to_append: set[str] = set()
        self._settled_files: set[str] = set()  # written from the start, or already collected

    def record_read(self, path: str) -> None:
        """Record that the file *path* is about to be read."""
        self._read_files.add(path)

    def record_write(self, path: str, also_reads: bool, appends: bool, by_handler: bool) -> None:
        """Record that the file *path* is about to be opened for writing."""
        if also_reads:
            self.record_read(path)
        if path not in self._settled_files and os.path.isfile(path) and os.path.getsize(path):
            if appends:
                self._opened_to_append.add(path)
                if by_handler:
                    self.record_open_for_handlers(path)
                return
            if by_handler and path in self._read_files:
                self.rewritten_files[path] = file_fingerprint(path)
        self._settled_files.add(path)

    def record_open_for_handlers(self, path: str) -> None:
        """Record that handlers can write to the open file *path*."""
        if path in self._opened_to_append and path not in self._settled_files:
            self._settled_files.add(path)
            self.appended_files.append(path)
