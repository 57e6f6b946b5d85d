"""What a PyBOINC server and a host agree on about a *group*: several short jobs in one task.

A BOINC client ends only one task a second, however short they are.  So a task may bring
*followers*, which run after its own job, the *leader*, if that turns out to be short.  The leader
is an ordinary job in every way.  For the followers, the task has three more files:

    followers      their inputs
    outcomes_0     the outcomes of those that have ended within ``CLOSING_SECONDS``
    outcomes_1     the outcome of the one that was running then, which may take hours

Each is a sequence of byte strings, which are preceded by their sizes.
"""

from __future__ import annotations

import struct

from pyboinc.slave.seal import Seal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

INPUTS_FILE = "followers"
OUTCOME_FILES = ("outcomes_0", "outcomes_1")

MAX_FOLLOWERS = 200

GROUP_SECONDS = 15.0
"""The work that a group should have: a client needs about this long to fetch the next one."""

CLOSING_SECONDS = 20.0
"""No follower starts later than this after the first."""

_MAX_LEADER_SECONDS = 5.0

_SIZE = struct.Struct(">I")


def count_followers(leader_seconds: float) -> int:
    """Return how many followers run after a leader that has taken *leader_seconds*.

    >>> count_followers(0.01), count_followers(1.0), count_followers(60.0)
    (200, 14, 0)
    """
    if leader_seconds > _MAX_LEADER_SECONDS:
        return 0
    return min(MAX_FOLLOWERS, int(GROUP_SECONDS / max(leader_seconds, 0.001)) - 1)


def pack(parts: Iterable[bytes]) -> bytes:
    return b"".join(_SIZE.pack(len(part)) + part for part in parts)


def unpack(data: bytes) -> list[bytes]:
    """Undo :func:`pack` for untrusted *data*; leave out a part that is cut off, or too many."""
    parts: list[bytes] = []
    start = _SIZE.size
    while start <= len(data) and len(parts) <= MAX_FOLLOWERS:
        end = start + _SIZE.unpack_from(data, start - _SIZE.size)[0]
        if end > len(data):
            break
        parts.append(data[start:end])
        start = end + _SIZE.size
    return parts


class FollowerReport:
    """What became of the follower at *position*, from 0.

    It has no *seal* while it is running, and no *output* if it has failed.  *trickle* is its last
    trickle-up message, if it has sent one.
    """

    def __init__(
        self, position: int, seal: Seal | None = None, output: bytes = b"", trickle: bytes = b""
    ) -> None:
        self.position = position
        self.seal = seal
        self.output = output
        self.trickle = trickle

    def to_bytes(self) -> bytes:
        seal = self.seal.to_bytes() if self.seal else b""
        return pack([_SIZE.pack(self.position), seal, self.output, self.trickle])

    @classmethod
    def from_bytes(cls, data: bytes) -> FollowerReport | None:
        """Read untrusted *data*; return None if they are malformed."""
        try:
            position, seal, output, trickle = unpack(data)
            return cls(_SIZE.unpack(position)[0], Seal.at_end_of(seal), output, trickle)
        except (ValueError, struct.error):
            return None
