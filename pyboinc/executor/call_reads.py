"""The stored list of what one function call read, and how to check it for changes.

An executor reuses a call's result only while everything in the list is unchanged.  Each entry maps
a name, which is also fit for messages, to a *state*.  A prefix tells what kind of thing it names::

    "data/a.csv":       "9f86d0"         a file or directory, relative to the job directory
    "counter.txt":      "9f86d0|60303a"  the call changed it; either state will do
    "the files *.csv":  "2c26b4"         the matches of a glob pattern
    "the link latest":  "it leads to 7"  the target of a symbolic link
    "written plot.png": "60303a"         a real file that the call wrote; see ``file_journal.py``
    "written rows.csv": "+ 80 fd61 a4e6" one that it appended to: its size, end, and the new part
    "opened mesh.h5":   "9f86d0"         a file that was opened during the call, but not by Python
    "unopened out.csv": "9f86d0"         a file that an argument names, and that was never opened
    "the package scipy": "a665a4"        an installed package
    "the program gmx":  "b3a8e0"         a program that it started, or an extension module
    "$RATE":            "fcde2b2e"       an environment variable; only a digest is stored
    "$ inherited RATE": "fcde2b2e"       one that was only passed to a subprocess, copied or listed
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterable
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

from pyboinc.app.file_digests import file_fingerprint, find_open_descriptor
from pyboinc.reuse.hashing import digest
from pyboinc.reuse.os_hooks import ALL_VARIABLES, short_digest, variable_digest
from pyboinc.reuse.package_versions import hash_of_package, is_installed_package
from pyboinc.reuse.path_states import PathStates
from pyboinc.reuse.recorder import ReadKind
from pyboinc.users_files import users_file

Reads = dict[str, str]

PATTERN_PREFIX = "the files "
LINK_PREFIX = "the link "
CREATED_PREFIX = "written "
VARIABLE_PREFIX = "$"
INHERITED_PREFIX = "$ inherited "
PACKAGE_PREFIX = "the package "
PROGRAM_PREFIX = "the program "
OPENED_PREFIX = "opened "
UNOPENED_PREFIX = "unopened "
_LOCAL_PREFIXES = (CREATED_PREFIX, OPENED_PREFIX, UNOPENED_PREFIX, PACKAGE_PREFIX, PROGRAM_PREFIX)
_PREFIXES = (PATTERN_PREFIX, LINK_PREFIX, *_LOCAL_PREFIXES, INHERITED_PREFIX, VARIABLE_PREFIX)

ARGUMENTS = "$ the program's arguments"
WORKING_DIRECTORY = "$ the working directory"
EARLIER_READS = "$ what its worker read earlier"  # the state is a name; see worker_memory.py
UNWATCHED = "$ the files that could not be watched"

# States that are not digests.
MISSING = "missing"
EXISTS = "there"  # a directory, to which others may add files
ANY_STATE = "overwritten"  # by a later call, so it is a scratch file
SERVER_REPLY = "?"  # cannot be checked, and counts as unchanged
UNKNOWN = "changed while the call may have read it"  # never counts as unchanged
APPENDED_MARK = "+ "

_MAX_QUICK_BYTES = 1 << 20
_APPENDED_BYTES_COMPARED = 1 << 14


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
    name = name.removeprefix(prefix)
    if prefix == PACKAGE_PREFIX:
        return hash_of_package(name, portable=True).hex()
    path = os.path.join(job_directory, name)
    if prefix == PROGRAM_PREFIX:
        return quick_state(path if os.sep in name else shutil.which(name) or "")
    if prefix in (CREATED_PREFIX, OPENED_PREFIX):
        return quick_state(path)
    if prefix == PATTERN_PREFIX:
        kind = ReadKind.MATCHES
    elif prefix == LINK_PREFIX:
        kind = ReadKind.LINK_TARGET
    else:
        kind = ReadKind.LISTING if os.path.isdir(path) else ReadKind.CONTENT
    return PathStates(Path(job_directory or os.sep), {}).state(kind, path) or MISSING


def quick_state(path: str) -> str:
    """Return a state that is cheap enough to take after every call: a large file is not hashed."""
    try:
        status = os.stat(path)
    except OSError:
        return MISSING
    if not os.path.isfile(path):
        return EXISTS
    if status.st_size > _MAX_QUICK_BYTES:
        return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"
    return file_fingerprint(path) or MISSING


def appended_state(path: str, old_size: int) -> str:
    """Return the state of a file that a call has appended to since it had *old_size*."""
    size = os.path.getsize(path)
    return f"{APPENDED_MARK}{size} {_hash_end(path, 0, size)} {_hash_end(path, old_size, size)}"


def _hash_end(path: str, start: int, end: int) -> str:
    start = min(end, max(start, end - _APPENDED_BYTES_COMPARED))
    try:
        if (descriptor := find_open_descriptor(os.stat(path))) is not None:
            return digest(os.pread(descriptor, end - start, start)).hex()
        with open(path, "rb") as file:
            return digest(os.pread(file.fileno(), end - start, start)).hex()
    except OSError:
        return MISSING


def reads_of_modules(names: Iterable[str], job_directory: str) -> Reads:
    """Return the installed packages and the user's extension modules among the imported *names*."""
    found = []
    for name in sorted(names):
        if is_installed_package(name):
            found.append(PACKAGE_PREFIX + name)
        elif (path := users_file(sys.modules.get(name))).endswith(tuple(EXTENSION_SUFFIXES)):
            found.append(name_of_program(path, job_directory))
    return {name: state_of(name, job_directory) for name in found}


def name_of_program(path: str, job_directory: str) -> str:
    root = os.path.join(job_directory, "")
    return PROGRAM_PREFIX + (f"./{path.removeprefix(root)}" if path.startswith(root) else path)


def first_change(reads: Reads, job_directory: str, cache: Reads) -> str | None:
    """Return the first name whose state has changed, or None; *cache* keeps current states."""
    for name, recorded in reads.items():
        if name == EARLIER_READS or recorded in (SERVER_REPLY, ANY_STATE):
            continue
        if recorded.startswith(APPENDED_MARK):  # later rows may follow
            _, size, end, _ = recorded.split()
            path = os.path.join(job_directory, name.removeprefix(CREATED_PREFIX))
            if _hash_end(path, 0, int(size)) != end:
                return name
            continue
        if name not in cache:
            cache[name] = state_of(name, job_directory)
        current, accepted = cache[name], recorded.split("|")
        is_directory = EXISTS in accepted and os.path.isdir(os.path.join(job_directory, name))
        if current not in accepted and not is_directory:
            return name
    return None


def split_writes(reads: Reads) -> tuple[Reads, Reads]:
    """Return what a call read, and the real files that it wrote."""
    writes = {name: state for name, state in reads.items() if name.startswith(CREATED_PREFIX)}
    return {name: state for name, state in reads.items() if name not in writes}, writes


def inputs_to_send(reads: Reads) -> Reads:
    """Return the *reads* that another computer needs a copy of."""
    return {
        name: state
        for name, state in reads.items()
        if not name.startswith((*_LOCAL_PREFIXES, EARLIER_READS, UNWATCHED))
        and state != SERVER_REPLY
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
        return f"{name.removeprefix(CREATED_PREFIX)} is not as the last run left it"
    name = name.removeprefix(OPENED_PREFIX).removeprefix(UNOPENED_PREFIX)
    if name == UNWATCHED:
        return "the last run could not watch the folder (raise the fs.inotify limits)"
    return f"{name} were changed" if name.startswith(PATTERN_PREFIX) else f"{name} was changed"
