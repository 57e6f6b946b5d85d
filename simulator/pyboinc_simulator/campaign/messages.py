"""The messages that begin and end the life of a *master* (the user's program) in a simulation.

A channel carries only built-in types, so they and the records in them are sent as plain tuples.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

LAST_MESSAGE = "last message"
"""The kind of request with which a master sends its :class:`LastMessage`."""


class StartRequest(NamedTuple):
    """Asks for a master that runs *program* in *directory*, a copy of the user's *original*."""

    program: str
    arguments: Sequence[str]
    flags: Sequence[str]
    directory: str
    original: str
    kill_point: Sequence[Any] | None
    """The fields of a ``KillPoint``."""


class LastMessage(NamedTuple):
    """A master's final report.  The defaults apply if it died without sending one."""

    killed_before: str | None = None
    """The step before which the simulation kills the master."""
    steps: Sequence[tuple[str, str, int]] = ()
    """The fields of a ``StepCount`` for each kind of step that the master reached."""
    files_outside: Sequence[str] = ()
    """The files that the master opened for writing outside its directory."""
