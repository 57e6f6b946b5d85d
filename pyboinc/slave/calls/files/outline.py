"""Defines the *outline*: the names of the user's unsent files that a job may ask for.

Only private hosts get one.  It is part of a job's input, so it is current for each round of calls.
For each name, the host creates a placeholder (``placeholders.py``).
"""

from __future__ import annotations

import json
from typing import Mapping, NamedTuple, Sequence

_ATTACHMENT = "outline"


class Outline(NamedTuple):
    """The files of an outline.  Names are relative to the job directory, the shallowest first."""

    names: Sequence[str] = ()
    executable: Sequence[str] = ()
    #: the files whose placeholders are empty, so that a call may touch them or append to them
    empty: Sequence[str] = ()
    #: whether it has every file in or near the working directory that a host may request
    is_complete: bool = False

    def as_attachments(self) -> dict[str, bytes]:
        import zlib  # most jobs have no outline

        return {_ATTACHMENT: zlib.compress(json.dumps(self).encode())}

    @classmethod
    def of(cls, attachments: Mapping[str, bytes]) -> Outline | None:
        if _ATTACHMENT not in attachments:
            return None
        import zlib

        fields = json.loads(zlib.decompress(attachments[_ATTACHMENT]))
        return cls(*fields[: len(cls._fields)])  # stored jobs of earlier releases have one more
