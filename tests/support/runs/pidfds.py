"""Lets tests wait for a process that is not their child (Linux)."""

from __future__ import annotations

import ctypes
import os

_SYS_PIDFD_OPEN = 434


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process *pid* has ended."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    # `os` lacks that function if Python was built for old systems, as conda's is.
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
