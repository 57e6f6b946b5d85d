"""Tells a host which files and variables the user has, without showing volunteers their names.

A list is the concatenated hashes of the names.  A host can only ask whether a name is in it.
"""

from __future__ import annotations

import os
from contextlib import suppress
from hashlib import sha256

from pyboinc.slave.portable_paths import relative_name

_HASH_BYTES = 8


def hash_of_name(name: str) -> bytes:
    return sha256(name.encode("utf-8", "backslashreplace")).digest()[:_HASH_BYTES]


def hash_of_directory(name: str) -> bytes:
    return hash_of_name(name + "/")


def split_hashes(hashes: bytes) -> set[bytes]:
    return {hashes[start : start + _HASH_BYTES] for start in range(0, len(hashes), _HASH_BYTES)}


class HashedPaths:
    """A set of paths below *root*, given as the *hashes* of their names relative to *directory*."""

    def __init__(self, hashes: bytes, directory: str, root: str) -> None:
        self._hashes = split_hashes(hashes)
        self._directory = directory
        self._root = os.path.join(root, "")

    def __contains__(self, path: str) -> bool:
        if path.startswith(self._root):
            with suppress(ValueError):  # the path is invalid
                return hash_of_name(relative_name(path, self._directory)) in self._hashes
        return False

    def has_directory(self, path: str) -> bool:
        return hash_of_directory(relative_name(path, self._directory)) in self._hashes
