"""Writes the small files that the pool has *prefetched*, and reports which of them calls use.

The pool sends these files on a guess, with the job's *outline* (its list of unsent files).  A
result depends only on the used ones: those that any process has read, or that Python code has
tested or searched for.  A host that cannot observe such use does not write the files.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Iterable, Mapping

from pyboinc.slave.calls.files.outline import Outline, prefetched_contents
from pyboinc.slave.calls.files.output_patterns import matches_glob
from pyboinc.slave.calls.observers.placeholders import Placeholders, create_file, open_briefly
from pyboinc.slave.stamps import Stamp

if TYPE_CHECKING:
    from pyboinc.slave.calls.script import ImportedProgram


class PrefetchedFiles:
    """The prefetched files among the *attachments* of a job's input.

    *placeholders* has the inotify watcher, which reports reads of these files too.
    """

    def __init__(
        self, program: ImportedProgram, attachments: Mapping[str, bytes], placeholders: Placeholders
    ) -> None:
        self._program = program
        self._outline = Outline.of(attachments) or Outline()
        self._contents = prefetched_contents(attachments)
        self._placeholders = placeholders
        self._searched_for: set[str] = set()
        self.names: dict[str, str] = {}
        """The name of each prefetched file that this host has, by its absolute path."""

    def write(self) -> None:
        """Write the files that do not exist yet.  Call this after all others are written."""
        with suppress(OSError, ImportError):  # without inotify, calls request what they miss
            for name, content in self._contents.items():
                self._write(name, content)

    def _write(self, name: str, content: bytes) -> None:
        program = self._program
        path = program.path_of(name)
        # A restarted job has its files already, unless a call has removed them.
        is_wanted = bool(Stamp.of(path)) if program.is_resumed else not os.path.lexists(path)
        if not (is_wanted and program.contains(path)):
            return
        self._placeholders.start_watching()
        stamp = Stamp(len(content), self._outline.modified_at[name] * 10**9, is_regular=True)
        if not program.is_resumed:
            create_file(path, content, stamp.modified_at, name in self._outline.executable)
        self._placeholders.watch_prefetched(path, content, stamp)
        program.given_files[path] = content
        self.names[path] = name

    def on_test(self, path: str) -> None:
        """Count a test such as ``os.path.exists(path)`` as a use.

        Opening the file makes inotify report it, even if the test was made in a fork of the job.
        """
        if path in self.names:
            open_briefly(path)

    def used(self, searches: Iterable[str]) -> list[str]:
        """Return the files that the job has used so far; *searches* are the last call's globs."""
        for pattern in searches if self.names else ():
            matches = (name for name in self.names.values() if matches_glob(pattern, name))
            self._searched_for.update(matches)
        read = (self.names[path] for path in self._placeholders.used_prefetched())
        return sorted(self._searched_for.union(read))
