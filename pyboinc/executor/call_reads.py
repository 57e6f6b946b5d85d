"""The stored list of what one function call read, and how to check it for changes.

An executor reuses a call's result only while everything in the list is unchanged.  Each entry maps
a name, which is also fit for messages, to a *state*.  A prefix tells what kind of thing it names::

    "data/a.csv":       "9f86d0"         a file or directory, relative to the job directory
    "counter.txt":      "9f86d0|60303a"  the call changed it; either state will do
    "the files *.csv":  "2c26b4"         the matches of a glob pattern
    "the link latest":  "it leads to 7"  the target of a symbolic link
    "written plot.png": "there"          a file that the call created, which must still exist
    "$RATE":            "fcde2b2e"       an environment variable; only a digest is stored
    "$ inherited RATE": "fcde2b2e"       one that was only passed to a subprocess, copied or listed
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from pyboinc.reuse.os_hooks import ALL_VARIABLES, short_digest, variable_digest
from pyboinc.reuse.path_states import PathStates
from pyboinc.reuse.recorder import ReadKind

Reads = dict[str, str]

PATTERN_PREFIX = "the files "
LINK_PREFIX = "the link "
CREATED_PREFIX = "written "
VARIABLE_PREFIX = "$"
INHERITED_PREFIX = "$ inherited "
_PREFIXES = (PATTERN_PREFIX, LINK_PREFIX, CREATED_PREFIX, INHERITED_PREFIX, VARIABLE_PREFIX)

ARGUMENTS = "$ the program's arguments"
WORKING_DIRECTORY = "$ the working directory"

# States that are not digests.
_MISSING = "missing"
EXISTS = "there"  # any state but _MISSING will do
SERVER_REPLY = "?"  # cannot be checked, and counts as unchanged
UNKNOWN = "changed while the call may have read it"  # never counts as unchanged


def name_of_file(relative_path: str) -> str:
    """Return a file's name in :data:`Reads`, such that it is not mistaken for another kind."""
    return f"./{relative_path}" if relative_path.startswith(_PREFIXES) else relative_path


def state_of(name: str, job_directory: str) -> str:
    if name == ARGUMENTS:
        # Bypass the subclass of list with which a recorder detects reads of sys.argv.
        return short_digest(repr(list.__getitem__(sys.argv, slice(1, None))))
    if name == WORKING_DIRECTORY:
        return short_digest(os.path.relpath(os.getcwd(), job_directory))
    prefix = next(filter(name.startswith, _PREFIXES), "")
    if prefix in (VARIABLE_PREFIX, INHERITED_PREFIX):
        return variable_digest(name.removeprefix(prefix))
    path = os.path.join(job_directory, name.removeprefix(prefix))
    if prefix == CREATED_PREFIX:
        return EXISTS if os.path.exists(path) else _MISSING
    if prefix == PATTERN_PREFIX:
        kind = ReadKind.MATCHES
    elif prefix == LINK_PREFIX:
        kind = ReadKind.LINK_TARGET
    else:
        kind = ReadKind.LISTING if os.path.isdir(path) else ReadKind.CONTENT
    return PathStates(Path(job_directory or os.sep), {}).state(kind, path) or _MISSING


def first_change(reads: Reads, job_directory: str, cache: Reads) -> str | None:
    """Return the first name whose state has changed, or None; *cache* keeps current states."""
    for name, recorded in reads.items():
        if name not in cache:
            cache[name] = state_of(name, job_directory)
        current, accepted = cache[name], recorded.split("|")
        is_unchanged = current in accepted or (EXISTS in accepted and current != _MISSING)
        if not is_unchanged and recorded != SERVER_REPLY:
            return name
    return None


def without_written(reads: Reads) -> Reads:
    return {
        name: state
        for name, state in reads.items()
        if not name.startswith(CREATED_PREFIX) and state != SERVER_REPLY
    }


def variables_read_by_name(reads: Reads) -> list[str]:
    """Return the environment variables that the call itself asked for."""
    others = (INHERITED_PREFIX, ARGUMENTS, WORKING_DIRECTORY)
    names = [name for name in reads if not name.startswith(others)]
    return [name[1:] for name in names if name.startswith(VARIABLE_PREFIX)]


def describe_change(name: str) -> str:
    if name.startswith(INHERITED_PREFIX):
        name = VARIABLE_PREFIX + name.removeprefix(INHERITED_PREFIX)
    if name == ARGUMENTS:
        return "the program's arguments were changed"
    if name == WORKING_DIRECTORY:
        return "the working directory was changed"
    if name == VARIABLE_PREFIX + ALL_VARIABLES:
        return "environment variables were added or removed"
    if name.startswith(VARIABLE_PREFIX):
        return f"the variable {name.removeprefix(VARIABLE_PREFIX)} was changed"
    if name.startswith(CREATED_PREFIX):
        return f"{name.removeprefix(CREATED_PREFIX)} is gone"
    return f"{name} were changed" if name.startswith(PATTERN_PREFIX) else f"{name} was changed"
