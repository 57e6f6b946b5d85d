"""Records which files a function's calls write, as observed in *trials*: local test runs.

Only trials add patterns, so a host cannot extend the set of files that it is allowed to return.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from pyboinc.jobs.jobdir.archive_store import write_if_changed
from pyboinc.jobs.jobdir.paths import PARTS_DIRECTORY
from pyboinc.reuse.keys.hashing import digest
from pyboinc.slave.calls.files.output_patterns import covers
from pyboinc.utils.filesystem import disk


@dataclass(frozen=True)
class DerivedOutputs:
    """A function's output files.  Names and patterns are relative to the job directory."""

    patterns: Collection[str] = ()
    """The files that calls may return, if the setting ``outputs`` is not given."""
    appended: Collection[str] = ()
    """Patterns for existing files that local trials appended to."""
    rewritten: Collection[str] = ()
    """Patterns for existing files that local trials overwrote.  A host sees these as new files."""
    varying: Collection[str] = ()
    """The *patterns* whose files differ between runs, so that two hosts could not agree on them."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Maps each file that calls append to onto its header, such as a CSV file's column names."""
    common: Collection[str] = ()
    """The files in *headers* that several calls share.  Hosts create them in advance."""
    appended_unobserved: Collection[str] = ()
    """The files in *headers* that C code or a subprocess appends to, which hosts cannot detect."""
    overwritten: Collection[str] = ()
    """The files that every call overwrites."""
    skipped: Collection[str] = ()
    """The files that all calls write, and that stay on their hosts."""
    directories: Collection[str] = ()
    """Patterns for the user's directories to which calls write."""
    shared_directories: Collection[str] = ()
    """The absolute paths of the directories that the calls' commands name without translation."""
    required_paths: Collection[str] = ()
    """The absolute paths without which the calls have failed in a trial."""
    is_disputed: bool = False
    """Whether hosts that ran the same job have disagreed, perhaps on the calls' files."""

    def merged(self, other: DerivedOutputs) -> DerivedOutputs:
        """Return the union of both objects, with each list sorted."""
        if other == _NOTHING:
            return self
        lists: dict[str, Any] = {
            name: tuple(sorted({*items, *getattr(other, name)}))
            for name, items in vars(self).items()
            if name not in ("headers", "is_disputed")
        }
        headers = {**self.headers, **other.headers}
        is_disputed = self.is_disputed or other.is_disputed
        return DerivedOutputs(**lists, headers=headers, is_disputed=is_disputed)

    def covers(self, name: str) -> bool:
        return any(covers(pattern, name) for pattern in self.patterns)

    def is_appended(self, name: str) -> bool:
        return name in self.headers or any(covers(pattern, name) for pattern in self.appended)

    def header_for(self, name: str) -> str | None:
        """Return the header of *name*, falling back to a file that matches the same pattern."""
        if name in self.headers:
            return self.headers[name]
        patterns = [pattern for pattern in self.patterns if covers(pattern, name)]
        for other, header in self.headers.items():
            if any(covers(pattern, other) for pattern in patterns):
                return header
        return None

    def is_rewritten(self, name: str) -> bool:
        return any(covers(pattern, name) for pattern in self.rewritten)

    def save(self, state_directory: str, version: str) -> None:
        """Write this object to disk, for later runs of the same *version* of the function."""
        path = _path_of(state_directory, version)
        if self != _NOTHING or path.exists():
            disk.make_directory(path.parent)
            write_if_changed(path, json.dumps(asdict(self)).encode())

    @classmethod
    def load(cls, state_directory: str, version: str) -> DerivedOutputs:
        with suppress(FileNotFoundError):
            stored = json.loads(_path_of(state_directory, version).read_bytes())
            return _NOTHING.merged(cls(**stored))
        return _NOTHING


_NOTHING = DerivedOutputs()


def _path_of(state_directory: str, version: str) -> Path:
    return Path(state_directory, PARTS_DIRECTORY, f"outputs-{digest(version.encode()).hex()}")
