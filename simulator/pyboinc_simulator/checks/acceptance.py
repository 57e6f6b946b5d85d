"""The setting ``accept`` under ``[simulate]``, which lists the findings that the user intends.

An entry has a finding's check, its title, and the place that it blames.  The place is a file and a
checksum of the line's text, so that an entry outlasts edits elsewhere in the file.
"""

from __future__ import annotations

import linecache
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING
from zlib import crc32

if TYPE_CHECKING:
    from pyboinc_simulator.checks.findings import Finding

_CHECKSUM_MASK = 0xFFFF


@dataclass(frozen=True)
class Acceptance:
    """The *entries* of ``accept``, for the program in *directory*."""

    entries: tuple[str, ...] = ()
    directory: Path = Path()

    def covers(self, finding: Finding) -> bool:
        return bool(self.entries) and self.entry_for(finding) in self.entries

    def entry_for(self, finding: Finding) -> str:
        """Return the entry that accepts *finding*, such as ``order: TITLE (fit.py#3fa2)``."""
        entry = f"{finding.check}: {finding.title}"
        return f"{entry} ({self._place_of(finding.location)})" if finding.location else entry

    def entries_of(self, check: str) -> list[str]:
        return [entry for entry in self.entries if check_of(entry) == check]

    def _place_of(self, location: str) -> str:
        file, _, number = location.rpartition(":")
        if not number.isdecimal():
            return location
        path = str(self.directory / file)
        linecache.checkcache(path)
        text = linecache.getline(path, int(number)).strip()
        return f"{file}#{crc32(text.encode()) & _CHECKSUM_MASK:04x}"


def check_of(entry: str) -> str:
    return entry.partition(":")[0]
