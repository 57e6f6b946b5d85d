"""Stores and checks the dependencies of a pool's call: what it has read, and the files it wrote.

They are stored by kind.  In memory the record is flat, which makes it easy to filter and to merge:

>>> reads = {Dependency(ReadKind.PATH, "a.csv"): "9f86", Dependency(ReadKind.PROGRAM, "gmx"): "b3"}
>>> as_record(reads)
{'paths': {'a.csv': '9f86'}, 'programs': {'gmx': 'b3'}}
>>> reads_in(as_record(reads)) == reads
True

Paths in the job directory are relative to it.  A state such as ``"9f86|6030"`` accepts either of
two contents, as for a private file that the call has read and then changed.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from importlib.machinery import EXTENSION_SUFFIXES
from typing import Any, NamedTuple

from pyboinc.reuse.keys.package_versions import is_installed_package
from pyboinc.reuse.record import EXISTS, ReadKind, StateReader, hash_of_end
from pyboinc.utils.introspection.user_code import users_file


class Dependency(NamedTuple):
    """One thing that a call depends on.  *name* is its path, glob pattern or variable name."""

    kind: ReadKind
    name: str = ""


Reads = dict[Dependency, str]

ARGUMENTS = Dependency(ReadKind.ARGUMENTS)
WORKING_DIRECTORY = Dependency(ReadKind.WORKING_DIRECTORY)
UNWATCHED = Dependency(ReadKind.UNKNOWN)
"""Stands for any file that C code has opened, when the directories could not be watched."""

# States that are not digests.
MISSING = "missing"
SERVER_REPLY = "?"  # marks the use of a socket in the results of earlier releases
UNKNOWN = "changed while the call may have read it"  # never counts as unchanged
APPENDED_MARK = "+ "  # starts the state of a file that the call appended to
READ_AND_APPENDED_MARK = APPENDED_MARK + "read "  # if it has also read the file

_RELEASED_PREFIXES = {
    "the files ": ReadKind.MATCHES,
    "the link ": ReadKind.LINK_TARGET,
    "written ": ReadKind.WRITTEN,
    "opened ": ReadKind.OPENED,
    "unopened ": ReadKind.UNOPENED,
    "present ": ReadKind.PRESENT,
    "started in ": ReadKind.COMMAND_DIRECTORY,
    "the package ": ReadKind.PACKAGE_FILES,
    "the program ": ReadKind.PROGRAM,
    "$ the program's arguments": ReadKind.ARGUMENTS,
    "$ the working directory": ReadKind.WORKING_DIRECTORY,
    "$ what its worker read earlier": ReadKind.EARLIER_READS,
    "$ the files that could not be watched": ReadKind.UNKNOWN,
    "$ inherited ": ReadKind.INHERITED_VARIABLE,
    "$": ReadKind.ENVIRONMENT,
    "": ReadKind.PATH,
}
"""Earlier releases stored one flat dictionary, in which a name's prefix gave its kind."""


def as_record(reads: Reads) -> dict[str, dict[str, str]]:
    """Return *reads* in the stored format: the states by kind, and then by name."""
    record: dict[str, dict[str, str]] = {}
    for (kind, name), state in reads.items():
        record.setdefault(kind.value, {})[name] = state
    return record


def reads_in(record: Mapping[str, Any]) -> Reads:
    """Return the dependencies in a *record* that this release or an earlier one has stored."""
    reads = {}
    for key, value in record.items():
        if isinstance(value, str):  # the flat format of earlier releases
            prefix = next(filter(key.startswith, _RELEASED_PREFIXES))
            reads[Dependency(_RELEASED_PREFIXES[prefix], key.removeprefix(prefix))] = value
        else:
            kind = ReadKind(key)
            reads |= {Dependency(kind, name): state for name, state in value.items()}
    return reads


def of_kind(reads: Reads, *kinds: ReadKind) -> dict[str, str]:
    """Return the states of the *reads* of these *kinds*, by name."""
    return {name: state for (kind, name), state in reads.items() if kind in kinds}


def without_kind(reads: Reads, *kinds: ReadKind) -> Reads:
    return {read: state for read, state in reads.items() if read.kind not in kinds}


def with_kind(kind: ReadKind, states: Mapping[str, str]) -> Reads:
    """Return *states*, which are keyed by name, as dependencies of one *kind*."""
    return {Dependency(kind, name): state for name, state in states.items()}


def state_of(dependency: Dependency, job_directory: str) -> str:
    return StateReader(job_directory or os.sep).state(*dependency) or MISSING


def appended_state(path: str, old_size: int, was_read: bool = False) -> str:
    """Return the state of a file to which a call has appended; *old_size* is its size before.

    The state has the new size, a hash of the file's last bytes, and a hash of the last bytes that
    the call added.
    """
    size = os.path.getsize(path)
    end_hash = hash_of_end(path, 0, size) or MISSING
    added_hash = hash_of_end(path, old_size, size) or MISSING
    mark = READ_AND_APPENDED_MARK if was_read else APPENDED_MARK
    return f"{mark}{size} {end_hash} {added_hash}"


def reads_of_modules(names: Iterable[str], job_directory: str) -> Reads:
    """Return the installed packages and the user's extension modules among the imported *names*."""
    found = []
    for name in sorted(names):
        if is_installed_package(name):
            found.append(Dependency(ReadKind.PACKAGE_FILES, name))
        elif (path := users_file(sys.modules.get(name))).endswith(tuple(EXTENSION_SUFFIXES)):
            found.append(Dependency(ReadKind.PROGRAM, name_of_program(path, job_directory)))
    return {dependency: state_of(dependency, job_directory) for dependency in found}


def name_of_program(path: str, job_directory: str) -> str:
    """Return the recorded name of an executable, with "./" if it is in the job directory.

    Without that prefix, the name would be looked up on ``PATH``.
    """
    root = os.path.join(job_directory, "")
    return f"./{path.removeprefix(root)}" if path.startswith(root) else path


def first_change(reads: Reads, job_directory: str, known: Reads) -> Dependency | None:
    """Return the first of the *reads* whose state has changed, or None.

    *known* is a cache of current states, which this function fills.
    """

    def state_now(dependency: Dependency) -> str:
        if dependency not in known:
            known[dependency] = state_of(dependency, job_directory)
        return known[dependency]

    def is_unchanged(dependency: Dependency, state: str) -> bool:
        if state == SERVER_REPLY:
            return True
        # More may have been appended since, so only check the file up to its size at that time.
        if state.startswith(APPENDED_MARK):
            *_, size, end_hash, _ = state.split()  # as written by `appended_state`
            beginning = Dependency(ReadKind.BEGINNING, f"{size} {dependency.name}")
            return state_now(beginning) == end_hash
        accepted = state.split("|")
        # EXISTS is the state of a directory whose content does not matter.
        if EXISTS in accepted and os.path.isdir(os.path.join(job_directory, dependency.name)):
            return True
        return state != UNKNOWN and state_now(dependency) in accepted

    return next((read for read, state in reads.items() if not is_unchanged(read, state)), None)
