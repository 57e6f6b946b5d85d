"""Tells whether the user's own code or a library has caused an observed event."""

from __future__ import annotations

import sys
from types import FrameType

from pyboinc import process_hooks

_INTERMEDIARIES = ("os", "collections.abc", "posixpath", "ntpath", "argparse", "subprocess")
"""These modules act on behalf of their caller, so their frames are skipped."""


def is_in_this_package(frame: FrameType) -> bool:
    """Whether *frame* runs code of ``slave.calls``, or of one of its subpackages."""
    return f"{frame.f_globals.get('__package__')}.".startswith(f"{__package__}.")


def is_called_by_user(root: str) -> bool:
    """Whether the current event comes from the user's code, which is below *root*."""
    for frame in process_hooks.walk_stack(sys._getframe()):
        if not (is_in_this_package(frame) or frame.f_globals.get("__name__") in _INTERMEDIARIES):
            break
    file = frame.f_globals.get("__file__")  # a notebook's code has none
    return file is None or str(file).startswith(root)
