"""Computes the state of a thing that a slave or a pool's call has read.

Local slaves write one small file per read (``read_by_slaves.py``).  The state of each file that a
pool sends is stored with its archive (``executor/call_reads.py``).
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Container, Iterable, Set
from contextlib import suppress
from functools import cached_property, lru_cache
from glob import escape, glob
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from pyboinc.jobs.jobdir.ownership import OUTCOME_DIRECTORIES, is_byproduct_of_run
from pyboinc.reuse.keys.hashing import digest
from pyboinc.reuse.keys.package_versions import hash_of_package
from pyboinc.reuse.os_hooks import short_digest, variable_digest
from pyboinc.shipping.analysis.file_digests import file_fingerprint, find_open_descriptor
from pyboinc.slave.stamps import stamp_as_words
from pyboinc.worker.reads.read_kinds import ReadKind as ReadKind  # noqa: PLC0414  # part of this API

EXISTS = "there"
"""What :func:`quick_state` returns for a directory.  Its content is ignored, because other calls
may add files to it."""

_MAX_QUICK_LOG_BYTES = 1 << 16
_MAX_QUICK_BYTES = 1 << 20
_END_BYTES_COMPARED = 1 << 14

_EDITOR_FILE_PATTERN = re.compile(
    r"\.(DS_Store|nfs\w+|~lock\..*|#.*|.*\.sw[a-p]|git.*|ipynb_checkpoints)"
)
"""Matches the files that operating systems and editors leave in a directory as a side effect."""

_cached_realpath = lru_cache(maxsize=4096)(os.path.realpath)


State = str | None
"""A string that changes whenever the thing that was read does; None if the thing is missing."""


class DependencyChange(NamedTuple):
    """A difference from an earlier run, such as ``DependencyChange("data.csv", "is new")``."""

    subject: str
    description: str = "changed"

    def __str__(self) -> str:
        return f"{self.subject} {self.description}"

    def is_write_to(self, files: Container[str]) -> bool:
        """Whether writing one of *files* would explain this change."""
        return self.subject in files and self.description != "is gone"


class StateReader:
    """Computes current states, and converts between paths and the names that records store.

    *root* is the job directory.  Listings and glob matches omit the files that PyBOINC creates.
    """

    def __init__(self, root: Path | str) -> None:
        self._directory = root

    # Computed lazily, because most states don't need it, and a pool creates many readers.
    @cached_property
    def _root(self) -> str:
        return os.path.join(os.path.realpath(self._directory), "")

    def name_of(self, path: str) -> str:
        """Return the name under which *path* is stored.

        The name is relative if the path is inside the job directory, which may be moved.  Links
        inside that directory are not resolved, because their targets may change.
        """
        path = os.path.abspath(path)
        for root in (self._root, escape(self._root)):  # the escaped form occurs in glob patterns
            if path.startswith(root):
                return path[len(root) :]
        ancestor = path
        while ancestor != os.path.dirname(ancestor):  # *path* may reach the root through a link
            if os.path.join(_cached_realpath(ancestor), "") == self._root:
                return path[len(ancestor) + 1 :] or "."
            ancestor = os.path.dirname(ancestor)
        return path

    def path_of(self, name: str) -> str:
        return os.path.join(self._root, name)

    def is_among(self, path: str, written: Set[str]) -> bool:
        """Whether *path*, or a parent of it that was removed, is among the names in *written*.

        *written* has the stored names of what the program has changed.  Removing a directory
        explains the loss of every file in it.
        """
        removed_parents = [str(parent) for parent in Path(path).parents if not parent.exists()]
        return not written.isdisjoint(map(self.name_of, [path, *removed_parents]))

    def state(self, kind: ReadKind, name: str) -> State:
        """Return the state of *name*; the listing of a missing directory is empty."""
        match kind:
            case ReadKind.ENVIRONMENT | ReadKind.INHERITED_VARIABLE:
                return variable_digest(name)
            case ReadKind.ARGUMENTS:  # plain indexing would be recorded as a read of sys.argv
                return short_digest(repr(list.__getitem__(sys.argv, slice(1, None))))
            case ReadKind.WORKING_DIRECTORY:
                return short_digest(os.path.relpath(os.getcwd(), self._directory))
            case ReadKind.PACKAGE_FILES:
                return hash_of_package(name, portable=True).hex()
            case ReadKind.PROGRAM if os.sep not in name:  # a command that is searched for on PATH
                return quick_state(shutil.which(name) or "")
            case ReadKind.BEGINNING:  # the first SIZE bytes of a growing file, named "SIZE PATH"
                size, _, name = name.partition(" ")
                return hash_of_end(os.path.join(self._directory, name), 0, int(size))
            case ReadKind.MATCHES:
                return self._hash_of_matches(self.path_of(name))
        return self._state_of_path(kind, os.path.join(self._directory, name))

    def _state_of_path(self, kind: ReadKind, path: str) -> State:
        if kind in (ReadKind.PATH, ReadKind.COMMAND_DIRECTORY):
            kind = ReadKind.LISTING if os.path.isdir(path) else ReadKind.CONTENT
        match kind:
            case ReadKind.LISTING:
                return self._hash_of_listing(path)
            case ReadKind.CONTENT | ReadKind.UNOPENED:
                return file_fingerprint(path)
            case ReadKind.WRITTEN | ReadKind.OPENED | ReadKind.PROGRAM:
                return quick_state(path)
        try:
            if kind is ReadKind.LINK_TARGET:
                return f"it leads to {os.readlink(path)}"
            return stamp_as_words(os.stat(path))
        except OSError:
            return None

    def without_byproducts(self, directory: str, names: Iterable[str]) -> set[str]:
        """Return the *names* in *directory*, except files of PyBOINC, editors and other tools."""
        remaining = {
            name for name in names if not is_byproduct_of_run(os.path.join(directory, name))
        }
        remaining = {name for name in remaining if not _EDITOR_FILE_PATTERN.fullmatch(name)}
        if os.path.join(os.path.realpath(directory), "") != self._root:
            return remaining
        # Hidden files in the job directory are settings of editors and other tools.
        return {name for name in remaining if name[0] != "." and name not in OUTCOME_DIRECTORIES}

    def _hash_of_listing(self, path: str) -> str:
        try:
            names = set(os.listdir(path))
        except OSError:
            names = set()
        return _hash_of_names(self.without_byproducts(path, names))

    def _hash_of_matches(self, pattern: str) -> str | None:
        pattern = self.name_of(pattern)  # strip the root, whose name is not a pattern
        matches = glob(pattern, root_dir=self._root, recursive=True)
        names = {self.name_of(self.path_of(match)) for match in matches}
        names = {
            name for name in names.difference(OUTCOME_DIRECTORIES) if not is_byproduct_of_run(name)
        }
        return _hash_of_names(names) if names else None


def quick_state(path: str) -> State:
    """Return a state of *path* that is cheap enough to compute after every call.

    For a large file, it is the size and the modification time instead of a hash.
    """
    try:
        status = os.stat(path)
    except OSError:
        return None
    if not os.path.isfile(path):
        return EXISTS
    is_large = status.st_size > _MAX_QUICK_BYTES
    with suppress(OSError):  # most files are not SQLite databases with a write-ahead log
        log = os.stat(f"{path}-wal")
        if log.st_size > (0 if is_large else _MAX_QUICK_LOG_BYTES):
            return f"{stamp_as_words(status)} {stamp_as_words(log)}"
    return stamp_as_words(status) if is_large else file_fingerprint(path)


def hash_of_end(path: str, start: int, end: int) -> State:
    """Hash the last bytes of the range from *start* to *end* in a file."""
    start = min(end, max(start, end - _END_BYTES_COMPARED))
    try:
        # Reuse an open descriptor: closing a second one would release the program's file locks.
        if (descriptor := find_open_descriptor(os.stat(path))) is not None:
            return digest(os.pread(descriptor, end - start, start)).hex()
        with open(path, "rb") as file:
            return digest(os.pread(file.fileno(), end - start, start)).hex()
    except OSError:
        return None


def _hash_of_names(names: Iterable[str]) -> str:
    return sha256("\0".join(sorted(names)).encode("utf-8", "surrogateescape")).hexdigest()
