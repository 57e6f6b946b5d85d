"""Records the *origin* of a program's calls, meaning all they depend on, and detects changes.

A restarted program keeps its recorded calls, so that random inputs stay the same.  That is correct
only while the calls' dependencies are unchanged: the program's arguments and code, the files that
it read, and the environment variables that it uses.  Anything that cannot be compared counts as
changed.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from pyboinc.app.file_digests import load_digests, save_digests
from pyboinc.app.source_digests import source_digest
from pyboinc.reuse.os_hooks import ALL_VARIABLES, STANDARD_INPUT, short_digest, variable_value
from pyboinc.reuse.package_versions import describe_upgrades, imported_packages, installed_versions
from pyboinc.reuse.path_keys import PathKeys
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.without_handlers import key_of_calls
from pyboinc.users_files import users_file

_SHA_256_PATTERN = re.compile("[0-9a-f]{64}")

_STARTUP_MODULES = ("/sitecustomize.py", "/usercustomize.py")
"""Modules that Python imports at start-up, whichever program it runs."""


@dataclass(slots=True)
class Origin:
    """What the calls of a program depend on, as recorded in ``run.json``.

    Paths inside the job directory are relative to it.  Each maps to a key (fingerprint) of its
    content, or to None if it did not exist.  Arguments, environment variables and typed input are
    stored only as digests, because they may contain passwords.
    """

    program: str = ""
    function: str = ""
    """The name of the function that made the calls."""
    making: str = ""
    """The key of the part of the program that makes the calls; empty if unknown."""
    arguments: list[str] = field(default_factory=list)
    typed: list[str] = field(default_factory=list)
    variables: dict[str, str | None] = field(default_factory=dict)
    code: dict[str, str] = field(default_factory=dict)
    """The program's own Python files."""
    files: dict[str, str | None] = field(default_factory=dict)
    dates: dict[str, str | None] = field(default_factory=dict)
    """Files of which only the time or size was read."""
    links: dict[str, str | None] = field(default_factory=dict)
    """Symbolic links whose targets the program read."""
    folders: dict[str, str | None] = field(default_factory=dict)
    patterns: dict[str, str | None] = field(default_factory=dict)
    """Glob patterns, and paths that the program only tested for existence."""
    written: dict[str, str | None] = field(default_factory=dict)
    """Files that the program wrote before making its calls."""
    early: dict[str, str] = field(default_factory=dict)
    """Variables that were set before PyBOINC started recording reads."""
    packages: dict[str, str] = field(default_factory=dict)
    """The versions of the installed packages that the program has imported."""
    others: list[str] = field(default_factory=list)
    """Sources that can't be compared, such as servers and pipes."""
    is_accepted: bool = False
    """Whether the user chose to keep these calls although the program now makes different ones."""
    has_digests: bool = True

    def as_data(self) -> dict[str, Any]:
        """Return the fields as a dict that can be written as JSON."""
        return asdict(self)

    @classmethod
    def from_data(cls, data: Mapping[str, Any] | None) -> Origin | None:
        """Load the output of :meth:`as_data`; return None if *data* is None."""
        if data is None:
            return None
        origin = cls(**{"has_digests": False, **data})
        # An older version stored the key of standard input at the end of `typed`.
        if origin.typed and _SHA_256_PATTERN.fullmatch(origin.typed[-1]):
            origin.files = {**origin.files, STANDARD_INPUT: origin.typed[-1]}
            origin.typed = origin.typed[:-1]
        if not origin.has_digests:  # an older version stored the raw values
            origin.arguments = [*map(short_digest, origin.arguments)]
            origin.typed = [*map(short_digest, origin.typed)]
            origin.variables = {
                name: short_digest(value) for name, value in origin.variables.items()
            }
            origin.has_digests = True
        return origin

    def changes(self, current: Origin) -> list[str]:
        """Return a phrase for each difference between this origin and *current*."""
        phrases = []
        if self.program != current.program:
            phrases.append(f"the program is {current.program or 'another'}, and was {self.program}")
        if self.arguments != current.arguments:
            phrases.append("it has other arguments")
        if self.typed != current.typed:
            phrases.append("something else was typed")
        for name, value in current.variables.items():
            if self.variables.get(name, value) == value:
                continue
            if name == ALL_VARIABLES:
                phrases.append("environment variables were added or removed")
            else:
                phrases.append(f"the environment variable {name} changed")
        phrases += self._path_changes(current)
        phrases += describe_upgrades(self.packages, current.packages)
        if not phrases:
            for name, key in self.early.items():
                if current.early.get(name, key) != key:
                    phrases.append(f"{name}, which is set before pyboinc is imported, changed")
        return list(dict.fromkeys(phrases))  # a name may appear under several kinds

    def _path_changes(self, current: Origin) -> Iterator[str]:
        """Yield a phrase for each recorded path whose key is different in *current*.

        Paths that only *current* has are ignored: a new read can only result from a change to
        something that was read before.
        """
        makes_same_calls = bool(self.making) and self.making == current.making
        for kind in ("code", "files", "dates", "links", "folders", "patterns"):
            old_keys, new_keys = getattr(self, kind), getattr(current, kind)
            if kind == "files":  # one run may have written a file that the next one only reads
                reread = self.written.keys() & new_keys
                old_keys = {name: self.written[name] for name in reread} | old_keys
            for name, old_key in sorted(old_keys.items()):
                if name == current.program and makes_same_calls:
                    continue
                if old_key != new_keys.get(name):
                    yield f"{name} {_how_changed(old_key, new_keys.get(name))}"


def _how_changed(old_key: str | None, new_key: str | None) -> str:
    if new_key is None:
        return "is gone"
    return "is new" if old_key is None else "changed"


def find_origin(
    root: Path,
    program: Path | None,
    arguments: Iterable[str],
    previous: Origin | None,
    existed_before: Mapping[str, bool],
) -> Origin:
    """Return what the calls of *program* in the job directory *root* depend on now.

    *existed_before* lists the files that handlers changed; these are treated as unchanged.  The
    files in *previous* are included too, because this run reads them only if it makes the calls
    again.
    """
    path_keys = PathKeys(root, existed_before)
    load_digests(root / ".pyboinc")
    sources = _source_files(program, [*sys.modules.values()], PROGRAM_READS.code)
    PROGRAM_READS.note_unreported_input()
    earlier = previous or Origin()
    origin = Origin(
        program=path_keys.name_of(str(program)) if program else "",
        arguments=[*map(short_digest, arguments)],
        typed=[*map(short_digest, PROGRAM_READS.typed)],
        variables={
            name: short_digest(variable_value(name))
            for name in {**earlier.variables, **PROGRAM_READS.variables}
        },
        code={
            path_keys.name_of(str(path)): source_digest(path.name, path.read_bytes())
            for path in sources
        },
        files=path_keys.keys("files", sorted(PROGRAM_READS.files), earlier.files),
        dates=path_keys.keys("dates", PROGRAM_READS.dates, earlier.dates),
        links=path_keys.keys("links", PROGRAM_READS.links, earlier.links),
        folders=path_keys.keys("folders", PROGRAM_READS.folders, earlier.folders),
        patterns=path_keys.keys("patterns", PROGRAM_READS.patterns, earlier.patterns),
        written=path_keys.keys("files", sorted(PROGRAM_READS.written)),
        packages=installed_versions({*earlier.packages, *imported_packages()}),
        others=list(PROGRAM_READS.incomparable_sources),
    )
    save_digests(root / ".pyboinc")
    _undo_changes_by_handlers(origin, earlier, existed_before)
    for name in earlier.code:  # the program may import some of these files later
        path = Path(path_keys.path_of(name))
        if name not in origin.code and path.is_file():
            origin.code[name] = source_digest(path.name, path.read_bytes())
    if origin.code.get(origin.program) == earlier.code.get(origin.program):
        origin.making = earlier.making
    elif program is not None:
        origin.making = key_of_calls(program.read_bytes())
    return origin


def _undo_changes_by_handlers(origin: Origin, earlier: Origin, changed: Iterable[str]) -> None:
    """Reset the files that handlers *changed* to their *earlier* keys, or omit them."""
    for name in changed:
        for keys, before in ((origin.files, earlier.files), (origin.dates, earlier.dates)):
            keys.pop(name, None)
            if name in before:
                keys[name] = before[name]
        if name not in earlier.folders:
            origin.folders.pop(name, None)


def _source_files(
    program: Path | None, modules: Iterable[object], read: Iterable[str]
) -> list[Path]:
    """Return the files of the program, the user's *modules*, and other code that was *read*."""
    names = set(read)
    if program is not None:
        names.add(str(program))
    names |= {name for name in map(users_file, modules) if name.endswith(".py")}
    names = {name for name in names if not name.endswith(_STARTUP_MODULES)}
    return [Path(name) for name in sorted(names) if os.path.isfile(name)]
