"""Notices files that a master writes too late for its jobs.

A slave's files are packed at its first call in each phase.  A program that writes ``input.txt``
before each call therefore sends the first version with all of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

from pyboinc.analysis.file_digests import file_digest
from pyboinc.analysis.include_patterns import IncludedFiles
from pyboinc.analysis.job_files import content_to_send
from pyboinc.archive.bundle import Bundle
from pyboinc.errors import ConfigurationError
from pyboinc.messages.formatting import Alert, shorten_list
from pyboinc.system.storage import file_clock_ns

_FILES_PER_CALL = 10
"""How many files are examined for each call, on average, so that handlers stay fast."""


class LateChanges:
    """Follows the files in the job directory *root*; create it before a phase's first call."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._checked_at = file_clock_ns()
        self._next_check = 0
        self._has_warned = False
        self.call_files: set[str] = set()
        """The files that calls have named.  Each call gets those as they are at that moment."""

    def check(
        self, archives: Iterable[Bundle], include: Sequence[str], call_count: int
    ) -> Alert | None:
        """Return a warning if one of the *archives* is out of date after *call_count* calls."""
        if self._has_warned or call_count < self._next_check:
            return None
        self._next_check = call_count
        now = file_clock_ns()
        for archive in archives:
            self._next_check += len(archive.data_files) // _FILES_PER_CALL
            names = {*self._changed(archive), *self._added(archive, include)} - self.call_files
            if names:
                self._has_warned = True
                return Alert(
                    f"{shorten_list(sorted(names), max_shown=3)} changed after the first call of "
                    f"{archive.slave}, but its jobs get the files as they were then; if a job "
                    "needs a newer file, name that in pyboinc_call(..., include=[...]) and run "
                    "with --fresh"
                )
        self._checked_at = now
        return None

    def _changed(self, archive: Bundle) -> Iterator[str]:
        touched = [name for name in archive.data_files if self._is_touched(name)]
        if not touched:
            return
        large = {file.name: file.digest for file in archive.large}
        with ZipFile(BytesIO(archive.data)) as members:
            for name in touched:
                path = self._root / name
                with suppress(OSError, ConfigurationError):  # it has just been removed
                    if name in large:
                        is_same = large[name] == file_digest(str(path))
                    else:
                        is_same = members.read(name) == content_to_send(path)
                    if not is_same:
                        yield name

    def _is_touched(self, name: str) -> bool:
        try:
            return (self._root / name).stat().st_ctime_ns >= self._checked_at
        except OSError:  # the jobs have their copy of a file that was removed
            return False

    def _added(self, archive: Bundle, include: Sequence[str]) -> set[str]:
        names: set[str] = set()
        for pattern in include:
            with suppress(ConfigurationError):  # the program has removed all its files
                paths = IncludedFiles(self._root, [pattern]).files
                names.update(path.relative_to(self._root).as_posix() for path in paths)
        return names.difference(archive.members)
