"""Encodes paths so that they refer to the same files on the user's and a volunteer's computer.

A path is encoded relative to the program's folder: ``data/a.csv``, ``../tools``.  Within a job's
folder, the copy of the program's folder is nested deeply enough that every such path, including one
with ``..``, can be resolved.
"""

from __future__ import annotations

import os
from pathlib import Path

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable
    from typing import Any

_STR_PREFIX, _PATH_PREFIX = "path ", "Path "
"""The prefixes of an encoded ``str`` and an encoded ``Path``; both have the same length."""


def relative_name(path: str, folder: str) -> str:
    """Return *path* relative to *folder*, with forward slashes on every system."""
    return os.path.relpath(path, folder).replace(os.sep, "/")


def absolute_path(name: str, folder: str) -> str:
    """Resolve *name* against *folder*; the inverse of :func:`relative_name`."""
    return os.path.normpath(os.path.join(folder, name))


def encode_path(value: Any, folder: str, travels: Callable[[str], bool]) -> str | None:
    """Encode *value* relative to *folder* if it is an absolute path; otherwise return None.

    *travels* decides whether the path belongs to the job's files, and so should be encoded.
    """
    if type(value) is not str and not isinstance(value, Path):
        return None
    path = str(value)
    if not os.path.isabs(path) or not travels(path):
        return None
    return (_STR_PREFIX if type(value) is str else _PATH_PREFIX) + relative_name(path, folder)


def is_encoded_path(text: str) -> bool:
    """Return whether *text* was produced by :func:`encode_path`."""
    return text.startswith((_STR_PREFIX, _PATH_PREFIX))


def decode_path(text: str, folder: str) -> str | Path:
    """Return the local path for *text*, a result of :func:`encode_path`."""
    path = absolute_path(text[len(_STR_PREFIX) :], folder)
    return path if text.startswith(_STR_PREFIX) else Path(path)
