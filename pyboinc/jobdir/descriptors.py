"""Keeps file descriptors, such as those of locks, from being misused by child processes."""

from __future__ import annotations

import os
from contextlib import suppress

_closed_in_forks: dict[int, os.stat_result] = {}
"""The descriptors that forked children must not keep, each with the status of its file.

The status reveals a descriptor that was closed and whose number was reused for another file.
"""


def close_in_forks(descriptor: int) -> None:
    """Close *descriptor* in every child forked from this process.

    An open lock or connection signals that this process is alive.  A child that outlives it, such
    as a pool worker started by the user's code, would otherwise keep the descriptor open.
    """
    _closed_in_forks[descriptor] = os.fstat(descriptor)


def _close_after_fork() -> None:
    """Replace the parent's descriptors with /dev/null, so that their numbers are not reused."""
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor, status in _closed_in_forks.items():
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), status):
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)
    _closed_in_forks.clear()


os.register_at_fork(after_in_child=_close_after_fork)


def open_standard_descriptors() -> None:
    """Open stdin, stdout and stderr to /dev/null, if they are closed (as by ``2>&-``).

    Otherwise the next file that is opened would get the number of stderr, and child processes would
    write their errors into it.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
