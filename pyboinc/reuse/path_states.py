"""Describes the *state* of a path as a string that changes whenever the path does.

What counts depends on how the program read the path: the content of a file, the names in a
directory, and so on.  States are stored, and the next run compares them with its own.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from fnmatch import fnmatch
from functools import lru_cache
from glob import escape, glob
from hashlib import sha256
from pathlib import Path

from pyboinc.app.file_digests import file_fingerprint
from pyboinc.jobdir.ownership import OUTCOME_DIRECTORIES, is_byproduct_of_run
from pyboinc.reuse.recorder import ReadKind

_EDITOR_FILE_PATTERN = re.compile(
    r"\.(DS_Store|nfs\w+|~lock\..*|#.*|.*\.sw[a-p]|git.*|ipynb_checkpoints)"
)
"""Matches the files that operating systems and editors leave in a directory as a side effect."""

_cached_realpath = lru_cache(maxsize=4096)(os.path.realpath)


class PathStates:
    """Names paths and computes their states, for the job directory *root*.

    *handler_changes* maps each file that the program's result handlers changed to whether it
    existed before.  Listings and glob matches are computed as if those changes had not happened,
    and without the files that PyBOINC itself creates.
    """

    def __init__(self, root: Path, handler_changes: Mapping[str, bool]) -> None:
        self._root = os.path.join(os.path.realpath(root), "")
        self._handler_changes = handler_changes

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

    def state(self, kind: ReadKind, path: str) -> str | None:
        """Return the state of *path*; None if it is missing, except that a listing is empty."""
        if kind is ReadKind.LISTING:
            return self._hash_of_listing(path)
        if kind is ReadKind.MATCHES:
            return self._hash_of_matches(path)
        if kind is ReadKind.CONTENT:
            return file_fingerprint(path)
        try:
            if kind is ReadKind.LINK_TARGET:
                return f"it leads to {os.readlink(path)}"
            status = os.stat(path)
        except OSError:
            return None
        return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"

    def states(
        self, kind: ReadKind, paths: Iterable[str], names: Iterable[str] = ()
    ) -> dict[str, str | None]:
        all_paths = dict.fromkeys([*paths, *map(self.path_of, names)])
        return {self.name_of(path): self.state(kind, path) for path in all_paths}

    def _hash_of_listing(self, path: str) -> str:
        try:
            names = set(os.listdir(path))
        except OSError:
            names = set()
        names = {name for name in names if not is_byproduct_of_run(os.path.join(path, name))}
        names = {name for name in names if not _EDITOR_FILE_PATTERN.fullmatch(name)}
        directory = os.path.join(os.path.realpath(path), "")
        if directory == self._root:  # hidden files here are settings of editors and other tools
            names = {name for name in names if name[0] != "." and name not in OUTCOME_DIRECTORIES}
        for name, existed in self._handler_changes.items():
            parent, _, base_name = self.path_of(name).rpartition(os.sep)
            if parent + os.sep != directory:
                continue
            if existed:
                names.add(base_name)
            else:
                names.discard(base_name)
        return _hash_of_names(names)

    def _hash_of_matches(self, pattern: str) -> str | None:
        pattern = self.name_of(pattern)  # strip the root, whose name is not a pattern
        matches = glob(pattern, root_dir=self._root, recursive=True)
        names = {self.name_of(self.path_of(match)) for match in matches}
        fnmatch_pattern = pattern.replace("**/", "*")  # in fnmatch, * also matches slashes
        for name, existed in self._handler_changes.items():
            if not existed:
                names.discard(name)
            elif fnmatch(name, fnmatch_pattern):
                names.add(name)
        names = {
            name for name in names.difference(OUTCOME_DIRECTORIES) if not is_byproduct_of_run(name)
        }
        return _hash_of_names(names) if names else None


def _hash_of_names(names: Iterable[str]) -> str:
    return sha256("\0".join(sorted(names)).encode("utf-8", "surrogateescape")).hexdigest()
