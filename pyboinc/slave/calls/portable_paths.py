"""Writes paths so that they lead to the same files at home and in the folder of a job.

What travels names a file by its path relative to the program's folder: ``data/a.csv``,
``../tools``.  The program's folder within that of a job has as many folders above it, so each such
name leads somewhere there, too.
"""

from __future__ import annotations

import os
from pathlib import Path

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable
    from typing import Any

_STR_PREFIX, _PATH_PREFIX = "path ", "Path "
"""What encoded paths begin with: those that are a ``str``, and those that are a ``Path``."""


def relative_name(path: str, folder: str) -> str:
    """Return the name of the file *path* relative to *folder*, the same on every system."""
    return os.path.relpath(path, folder).replace(os.sep, "/")


def absolute_path(name: str, folder: str) -> str:
    """Return the path of the file whose name relative to *folder* is *name*."""
    return os.path.normpath(os.path.join(folder, name))


def encode_path(value: Any, folder: str, travels: Callable[[str], bool]) -> str | None:
    """Return the text that stands for *value* if it is an absolute path that *travels*; else None.

    The text has the path relative to *folder*.
    """
    if type(value) is not str and not isinstance(value, Path):
        return None
    path = str(value)
    if not os.path.isabs(path) or not travels(path):
        return None
    return (_STR_PREFIX if type(value) is str else _PATH_PREFIX) + relative_name(path, folder)


def is_encoded_path(text: str) -> bool:
    """Whether *text* comes from :func:`encode_path`."""
    return text.startswith((_STR_PREFIX, _PATH_PREFIX))


def decode_path(text: str, folder: str) -> str | Path:
    """Return the path for which :func:`encode_path` has returned *text*, as it is here."""
    path = absolute_path(text[len(_STR_PREFIX) :], folder)
    return path if text.startswith(_STR_PREFIX) else Path(path)
