"""Removes trees that are hard to remove, because they are very deep or lack permissions.

Keepers import this module, and they have to start quickly.  So it imports little, and only from the
standard library.
"""

from __future__ import annotations

import os
from itertools import count

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


def remove(path: str) -> None:
    """Remove the file, link or directory *path* with all that is in it.

    A tree may be so deep that its paths are too long for the system, or a recursion too deep for
    Python.  So the entries of each directory are moved up into *path* before it is removed.
    """
    if _unlink_unless_directory(path):
        return
    free_names = _free_names(path)
    _make_writable(path)
    while names := os.listdir(path):
        for name in names:
            _remove_or_empty(f"{path}/{name}", free_names)
    os.rmdir(path)


def _unlink_unless_directory(path: str) -> bool:
    """Remove a file or a link; return False for a directory."""
    try:
        os.unlink(path)
        return True
    except OSError:
        if os.path.islink(path) or not os.path.isdir(path):
            raise
        return False


def _make_writable(path: str) -> None:
    """Let this user read and change a directory, which its maker may have forbidden."""
    try:
        os.chmod(path, 0o700)
    except PermissionError:
        pass  # it belongs to another user, but our group may have the permission


def _free_names(directory: str) -> Iterator[str]:
    """Return an iterator over paths in *directory* at which nothing lies."""
    paths = (f"{directory}/.{number}" for number in count())
    return (path for path in paths if not os.path.lexists(path))


def _remove_or_empty(path: str, free_names: Iterator[str]) -> None:
    """Remove a file; or move the entries of a directory to *free_names*, and remove that."""
    if _unlink_unless_directory(path):
        return
    _make_writable(path)
    for name in os.listdir(path):
        inner = f"{path}/{name}"
        if not os.path.islink(inner) and os.path.isdir(inner):
            _make_writable(inner)  # without permission to write, a directory can't be moved
            os.rename(inner, next(free_names))
        else:
            os.unlink(inner)
    os.rmdir(path)
