"""Computes keys (fingerprints) of the files and directories that a program reads."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from fnmatch import fnmatch
from functools import lru_cache
from glob import escape, glob
from hashlib import sha256
from pathlib import Path
from types import MappingProxyType

from pyboinc.app.file_digests import file_fingerprint
from pyboinc.jobdir.ownership import OUTCOME_DIRECTORIES, is_byproduct_of_run

_NO_CHANGES: Mapping[str, bool] = MappingProxyType({})

_EDITOR_FILE_PATTERN = re.compile(
    r"\.(DS_Store|nfs\w+|~lock\..*|#.*|.*\.sw[a-p]|git.*|ipynb_checkpoints)"
)
"""Matches the files that operating systems and editors leave in a directory as a side effect."""


class PathKeys:
    """Computes for each path a key that changes whenever the path's content does.

    Names are relative to the job directory *root*, because it may be moved.  *existed_before*
    tells, for each file that result handlers changed, whether it existed beforehand.  With that, a
    directory's key is computed as if the handlers had changed nothing.
    """

    def __init__(self, root: Path, existed_before: Mapping[str, bool] = _NO_CHANGES) -> None:
        self._root = os.path.join(os.path.realpath(root), "")
        self._existed_before = existed_before
        self._key_functions: dict[str, Callable[[str], str | None]] = {
            "files": file_fingerprint,
            "dates": _key_of_dates,
            "links": _key_of_link,
            "folders": self._key_of_folder,
            "patterns": self._key_of_matches,
        }

    def name_of(self, path: str) -> str:
        """Return the name under which *path* is recorded.

        The name is relative if the path is inside the job directory.  Symbolic links are not
        resolved, because their targets may change.
        """
        path = os.path.abspath(path)
        for root in (self._root, escape(self._root)):  # the escaped form occurs in glob patterns
            if path.startswith(root):
                return path[len(root) :]
        folder = path
        while folder != os.path.dirname(folder):  # *path* may reach the root through a link
            if os.path.join(_real_folder(folder), "") == self._root:
                return path[len(folder) + 1 :] or "."
            folder = os.path.dirname(folder)
        return path

    def path_of(self, name: str) -> str:
        """Return the path that is recorded as *name*."""
        return os.path.join(self._root, name)

    def key(self, kind: str, path: str) -> str | None:
        """Return the key of *path*, or None if it does not exist.

        *kind* is ``files``, ``dates``, ``links``, ``folders`` or ``patterns``.
        """
        return self._key_functions[kind](path)

    def keys(
        self, kind: str, read: Iterable[str], earlier: Iterable[str] = ()
    ) -> dict[str, str | None]:
        """Return the keys of the paths in *read*, and of the names recorded *earlier*."""
        paths = dict.fromkeys([*read, *map(self.path_of, earlier)])
        return {self.name_of(path): self.key(kind, path) for path in paths}

    def _key_of_folder(self, path: str) -> str:
        try:
            names = set(os.listdir(path))
        except OSError:
            names = set()
        names = {name for name in names if not is_byproduct_of_run(os.path.join(path, name))}
        names = {name for name in names if not _EDITOR_FILE_PATTERN.fullmatch(name)}
        place = os.path.join(os.path.realpath(path), "")
        if place == self._root:  # hidden files here are settings of editors and other tools
            names = {name for name in names if name[0] != "." and name not in OUTCOME_DIRECTORIES}
        for name, existed in self._existed_before.items():
            folder, _, base_name = self.path_of(name).rpartition(os.sep)
            if folder + os.sep != place:
                continue
            if existed:
                names.add(base_name)
            else:
                names.discard(base_name)
        return _key_of_names(names)

    def _key_of_matches(self, pattern: str) -> str | None:
        pattern = self.name_of(pattern)  # strip the root, whose name is not a pattern
        matches = glob(pattern, root_dir=self._root, recursive=True)
        names = {self.name_of(self.path_of(match)) for match in matches}
        for name, existed in self._existed_before.items():
            if not existed:
                names.discard(name)
            elif fnmatch(name, pattern.replace("**/", "*")):
                names.add(name)
        names = {
            name
            for name in names
            if name not in OUTCOME_DIRECTORIES and not is_byproduct_of_run(name)
        }
        return _key_of_names(names) if names else None


_real_folder = lru_cache(maxsize=4096)(os.path.realpath)


def _key_of_dates(path: str) -> str | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"


def _key_of_link(path: str) -> str | None:
    try:
        return f"it leads to {os.readlink(path)}"
    except OSError:
        return None


def _key_of_names(names: Iterable[str]) -> str:
    return sha256("\0".join(sorted(names)).encode("utf-8", "surrogateescape")).hexdigest()
