"""Takes and compares *fingerprints*: hashes of everything that a program's calls depend on.

A restarted program keeps the calls that its last run recorded, so that random inputs stay the
same.  That is correct only while its code, its arguments and everything it read are unchanged.
The run record stores a fingerprint for each *edition*, a numbered version of the program's calls.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from pyboinc.app.file_digests import load_digests, save_digests, source_digest
from pyboinc.jobdir import JobDirectory
from pyboinc.reuse.calling_code import hash_of_calling_code
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.os_hooks import ALL_VARIABLES, STANDARD_INPUT, short_digest, variable_digest
from pyboinc.reuse.package_versions import (
    describe_version_changes,
    imported_packages,
    installed_versions,
)
from pyboinc.reuse.path_states import PathStates
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.recorder import ReadKind
from pyboinc.users_files import users_file

_OTHER_KINDS: tuple[ReadKind, ...] = (ReadKind.CODE, ReadKind.ENVIRONMENT)
_DATA_KINDS = [kind for kind in ReadKind if kind not in _OTHER_KINDS]
_PATH_KINDS = (ReadKind.CODE, *_DATA_KINDS)

_JSON_KEYS = {
    "calling_code": "making",
    "terminal_input": "typed",
    "environment": "variables",
    "early_variables": "early",
    "incomparable_sources": "others",
}
"""The fields whose stored keys differ from their names.  Each kind of path has its own key."""

_STARTUP_MODULES = ("/sitecustomize.py", "/usercustomize.py")  # imported for every program

States = dict[str, str | None]
"""Maps the name of a path to its state (``path_states.py``), or to None if it is missing."""


@dataclass(slots=True)
class Fingerprint:
    """What the calls of *program* depend on.  Values that may be secret are kept as digests."""

    program: str = ""
    function: str = ""
    """The name of ``make_calls``; the master sets and compares it, as it is not on disk."""
    calling_code: str = ""
    """A hash of the program's source without its result handling; empty if unknown."""
    arguments: list[str] = field(default_factory=list)
    terminal_input: list[str] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)
    paths: dict[ReadKind, States] = field(default_factory=lambda: {k: {} for k in _PATH_KINDS})
    written: States = field(default_factory=dict)
    """The files that the program wrote before making its calls."""
    early_variables: dict[str, str] = field(default_factory=dict)
    """Hashes of the globals that were set before PyBOINC started recording reads."""
    packages: dict[str, str] = field(default_factory=dict)
    incomparable_sources: list[str] = field(default_factory=list)
    """Servers, pipes and the like.  :meth:`changes` cannot tell whether these have changed."""
    is_accepted: bool = False
    """Whether the user chose to keep these calls although the program now makes different ones."""

    def to_json(self) -> dict[str, Any]:
        data = {_JSON_KEYS.get(name, name): value for name, value in asdict(self).items()}
        paths = data.pop("paths")
        return {**data, **paths, "has_digests": True}

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Fingerprint:
        """Load the output of :meth:`to_json`, of this or an older version of PyBOINC."""
        field_names = {key: name for name, key in _JSON_KEYS.items()}
        data = {field_names.get(key, key): value for key, value in stored.items()}
        paths = {kind: dict(data.pop(kind, {})) for kind in _PATH_KINDS}
        has_digests = data.pop("has_digests", False)
        loaded = cls(paths=paths, **data)
        # Older versions stored the SHA-256 of stdin as the last input, and raw values.
        if loaded.terminal_input and re.fullmatch("[0-9a-f]{64}", loaded.terminal_input[-1]):
            paths[ReadKind.CONTENT][STANDARD_INPUT] = loaded.terminal_input[-1]
            loaded.terminal_input = loaded.terminal_input[:-1]
        if not has_digests:
            loaded.arguments = [*map(short_digest, loaded.arguments)]
            loaded.terminal_input = [*map(short_digest, loaded.terminal_input)]
            loaded.environment = {key: short_digest(raw) for key, raw in loaded.environment.items()}
        return loaded

    def changes(self, current: Fingerprint) -> list[str]:
        """Return a phrase for each difference between this fingerprint and *current*."""
        phrases = []
        if self.program != current.program:
            old, new = self.program or "a notebook", current.program or "a notebook"
            phrases.append(f"the program was {old}, now {new}")
        if self.arguments != current.arguments:
            phrases.append("its arguments changed")
        if self.terminal_input != current.terminal_input:
            phrases.append("the typed input changed")
        for name in _changed_names(self.environment, current.environment):
            if name == ALL_VARIABLES:
                phrases.append("environment variables were added or removed")
            else:
                phrases.append(f"the environment variable {name} changed")
        phrases += self._path_changes(current)
        phrases += describe_version_changes(self.packages, current.packages)
        if not phrases:  # otherwise, changed globals are probably just an effect of the above
            names = _changed_names(self.early_variables, current.early_variables)
            return [f"{name}, which is set before pyboinc is imported, changed" for name in names]
        return list(dict.fromkeys(phrases))  # a path may have been read in several ways

    def _path_changes(self, current: Fingerprint) -> Iterator[str]:
        """Yield a phrase for each recorded path whose state is different in *current*.

        Paths that only *current* has are ignored: a new read can only result from a change to
        something that was read before.
        """
        makes_same_calls = bool(self.calling_code) and self.calling_code == current.calling_code
        for kind in _PATH_KINDS:
            old_states, new_states = self.paths[kind], current.paths[kind]
            if kind is ReadKind.CONTENT:  # one run may have written a file that the next one reads
                reread = self.written.keys() & new_states
                old_states = {name: self.written[name] for name in reread} | old_states
            for name, old in sorted(old_states.items()):
                new = new_states.get(name)
                if old == new or (name == current.program and makes_same_calls):
                    continue
                if new is None:
                    yield f"{name} is gone"
                else:
                    yield f"{name} is new" if old is None else f"{name} changed"


def _changed_names(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    return [name for name in new if name in old and old[name] != new[name]]


def recorded_fingerprint(directory: JobDirectory) -> Fingerprint | None:
    """Return the fingerprint of the current edition; None if its calls were recorded without."""
    stored = directory.run_record.origins.get(str(directory.journal.edition))
    return None if stored is None else Fingerprint.from_json(stored)


def files_written_by_program(directory: JobDirectory) -> set[str]:
    fingerprint = recorded_fingerprint(directory) or Fingerprint()
    handler_log = HandlerLog(directory.path, directory.journal.edition)
    return {*fingerprint.written, *handler_log.changed_files}


def take_fingerprint(
    root: Path, program: Path | None, arguments: Iterable[str], previous: Fingerprint, edition: int
) -> Fingerprint:
    """Return the fingerprint of the running *program*, whose job directory is *root*.

    It also covers everything in *previous*, because this run reads those things only if it makes
    the calls again.  What result handlers changed during *edition* counts as unchanged.
    """
    handler_changes = HandlerLog(root, edition).changes_to_ignore(PROGRAM_READS.databases.created)
    path_states = PathStates(root, handler_changes)
    PROGRAM_READS.detect_use_of_standard_input()
    load_digests(root / ".pyboinc")  # a cache that spares hashing unchanged files
    data = _data_states(path_states, previous, handler_changes)
    written = path_states.states(ReadKind.CONTENT, sorted(PROGRAM_READS.written))
    save_digests(root / ".pyboinc")
    old_code = previous.paths[ReadKind.CODE]
    code: States = {
        path_states.name_of(str(file)): source_digest(file.name, file.read_bytes())
        for file in _source_files(program, map(path_states.path_of, old_code))
    }
    program_name = path_states.name_of(str(program)) if program else ""
    calling_code = previous.calling_code
    if program is not None and code.get(program_name) != old_code.get(program_name):
        calling_code = hash_of_calling_code(program.read_bytes()) or ""

    environment_names = sorted({*previous.environment, *PROGRAM_READS.names[ReadKind.ENVIRONMENT]})
    return Fingerprint(
        program=program_name,
        calling_code=calling_code,
        arguments=[*map(short_digest, arguments)],
        terminal_input=[*map(short_digest, PROGRAM_READS.terminal_input)],
        environment={name: variable_digest(name) for name in environment_names},
        paths={**data, ReadKind.CODE: code},
        written=written,
        packages=installed_versions({*previous.packages, *imported_packages()}),
        incomparable_sources=sorted(PROGRAM_READS.incomparable_sources),
    )


def _data_states(
    path_states: PathStates, previous: Fingerprint, changed_by_handlers: Iterable[str]
) -> dict[ReadKind, States]:
    """Return the states of the data read; a file that handlers changed keeps its *previous* one."""
    old, reads = previous.paths, PROGRAM_READS.names
    new = {kind: path_states.states(kind, sorted(reads[kind]), old[kind]) for kind in _DATA_KINDS}
    for name in changed_by_handlers:
        for kind in (ReadKind.CONTENT, ReadKind.METADATA):
            new[kind].pop(name, None)
            if name in old[kind]:
                new[kind][name] = old[kind][name]
        if name not in old[ReadKind.LISTING]:  # a directory that handlers created
            new[ReadKind.LISTING].pop(name, None)
    return new


def _source_files(program: Path | None, read_earlier: Iterable[str]) -> list[Path]:
    """Return the user's Python files that this run has read, and those *read_earlier*."""
    imported = (file for file in map(users_file, [*sys.modules.values()]) if file.endswith(".py"))
    files = {*PROGRAM_READS.names[ReadKind.CODE], *imported, *([str(program)] if program else [])}
    files = {file for file in files if not file.endswith(_STARTUP_MODULES)}
    return [Path(file) for file in sorted(files.union(read_earlier)) if os.path.isfile(file)]
