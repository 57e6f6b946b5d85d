"""Defines the *outline*: the names of the files that a private host may get, but has not got.

It is part of a job's input, so each round of calls has a current one.  ``placeholders.py`` uses it.
"""

from __future__ import annotations

import json
from typing import Mapping, NamedTuple, Sequence

_ATTACHMENT = "outline"


class Outline(NamedTuple):
    """Names are relative to the job directory, and those nearest the top come first."""

    names: Sequence[str] = ()
    executable: Sequence[str] = ()
    #: those whose placeholders are empty, so that a call may touch them or append to them
    empty: Sequence[str] = ()
    #: whether there is no further file in or near the working directory that a host may get
    is_complete: bool = False

    def as_attachments(self) -> dict[str, bytes]:
        import zlib  # most jobs have no outline

        return {_ATTACHMENT: zlib.compress(json.dumps(self).encode())}

    @classmethod
    def of(cls, attachments: Mapping[str, bytes]) -> Outline | None:
        if _ATTACHMENT not in attachments:
            return None
        import zlib

        return cls(*json.loads(zlib.decompress(attachments[_ATTACHMENT])))
