"""Reads the path in an audit event."""

from __future__ import annotations

import os
from contextlib import suppress


def path_of(argument: object) -> str | None:
    """Return the absolute path in an *argument* of a file operation; None if it has none."""
    if isinstance(argument, str | bytes | os.PathLike):  # and not a descriptor
        with suppress(FileNotFoundError):  # it is relative to a directory that was removed
            return os.path.abspath(os.fsdecode(argument))
    return None
