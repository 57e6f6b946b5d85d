"""Stores what trials have shown about the files that a function's calls write.

Nothing here comes from a host, so no host can widen what it may write.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from pyboinc.filesystem import disk
from pyboinc.jobdir.archive_store import write_if_changed
from pyboinc.reuse.hashing import digest
from pyboinc.slave.calls.output_patterns import covers


@dataclass
class DerivedOutputs:
    """Names and patterns are relative to the job directory."""

    patterns: list[str] = field(default_factory=list)
    """The files that calls may return, if the setting ``outputs`` is not given."""
    appended: list[str] = field(default_factory=list)
    """Patterns for the existing files to which the tried calls have appended on this computer."""
    rewritten: list[str] = field(default_factory=list)
    """Patterns for those that they have overwritten, which a host without them cannot notice."""
    varying: list[str] = field(default_factory=list)
    """Those of the *patterns* whose files differ from run to run, so that no quorum would agree."""
    headers: dict[str, str] = field(default_factory=dict)
    """The files that calls append to, each with what the first call writes before its rows."""
    common: list[str] = field(default_factory=list)
    """Those of them that several tried calls have shared, and that each host creates in advance."""
    appended_unobserved: list[str] = field(default_factory=list)
    """Those of them that C code or a subprocess appends to, which a host cannot tell by itself."""
    overwritten: list[str] = field(default_factory=list)
    """The files that every call overwrites."""
    skipped: list[str] = field(default_factory=list)
    """The files that all calls write, and that stay on their hosts."""
    directories: list[str] = field(default_factory=list)
    """Patterns for the user's directories to which calls write."""
    shared_directories: list[str] = field(default_factory=list)
    """The absolute paths of the directories that the calls' commands name without translation."""
    is_disputed: bool = False
    """Whether the hosts of a quorum have disagreed, perhaps on the calls' files."""

    def update(self, other: DerivedOutputs) -> None:
        """Add all that *other* knows."""
        for name, items in vars(other).items():
            if isinstance(items, list):
                extend(getattr(self, name), items)
        self.headers |= other.headers
        self.is_disputed |= other.is_disputed

    def covers(self, name: str) -> bool:
        return any(covers(pattern, name) for pattern in self.patterns)

    def is_appended(self, name: str) -> bool:
        return name in self.headers or any(covers(pattern, name) for pattern in self.appended)

    def header_for(self, name: str) -> str | None:
        """Return the header of the file *name*, or else of a file like it, if one is known."""
        patterns = [pattern for pattern in self.patterns if covers(pattern, name)]
        similar = (other for other in self.headers if any(covers(p, other) for p in patterns))
        return self.headers.get(name if name in self.headers else next(similar, ""))

    def is_rewritten(self, name: str) -> bool:
        return any(covers(pattern, name) for pattern in self.rewritten)

    def give_up(self) -> bool:
        """Stop asking for undeclared files, on which hosts disagree; return whether any were."""
        extend(self.varying, self.patterns)
        self.is_disputed = True
        return bool(self.patterns)

    def save(self, state_directory: str, version: str) -> None:
        """Store it for the later runs that get results of this *version* of the program."""
        path = _path_of(state_directory, version)
        if self != DerivedOutputs() or path.exists():
            disk.make_directory(path.parent)
            write_if_changed(path, json.dumps(asdict(self)).encode())

    @classmethod
    def load(cls, state_directory: str, version: str) -> DerivedOutputs:
        with suppress(FileNotFoundError):
            return cls(**json.loads(_path_of(state_directory, version).read_bytes()))
        return cls()


def _path_of(state_directory: str, version: str) -> Path:
    return Path(state_directory, "parts", f"outputs-{digest(version.encode()).hex()}")


def extend(items: list[str], new_items: Iterable[str]) -> None:
    items[:] = sorted({*items, *new_items})
