"""Defines the *outline*: the names of the user's unsent files that a job may ask for.

Only private hosts get one.  It is part of a job's input, so it is current for each round of calls.
For each name, the host creates a placeholder (``placeholders.py``).  Small files are *prefetched*
instead, which means that their content comes with the outline (``prefetched_files.py``).
"""

from __future__ import annotations

import json
from typing import Mapping, NamedTuple, Sequence

_ATTACHMENT = "outline"
_PREFETCHED_PREFIX = "prefetched "  # begins the name of an attachment with a prefetched file


class Outline(NamedTuple):
    """The files of an outline.  Names are relative to the job directory, the shallowest first."""

    names: Sequence[str] = ()
    executable: Sequence[str] = ()
    #: the files whose placeholders are empty, so that a call may touch them or append to them
    empty: Sequence[str] = ()
    #: whether it has every file in or near the working directory that a host may request
    is_complete: bool = False
    #: the modification time of each prefetched file, in seconds
    modified_at: Mapping[str, int] = {}

    def is_prefetched(self, name: str) -> bool:
        return name in self.modified_at

    def as_attachments(self, prefetched: Mapping[str, bytes]) -> dict[str, bytes]:
        """Return the attachments for this outline, and for its *prefetched* files."""
        import zlib  # most jobs have no outline

        contents = {_PREFETCHED_PREFIX + name: content for name, content in prefetched.items()}
        return {_ATTACHMENT: zlib.compress(json.dumps(self).encode()), **contents}

    @classmethod
    def of(cls, attachments: Mapping[str, bytes]) -> Outline | None:
        if _ATTACHMENT not in attachments:
            return None
        import zlib

        return cls(*json.loads(zlib.decompress(attachments[_ATTACHMENT])))


def prefetched_contents(attachments: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the prefetched files among a job's *attachments*, by name."""
    keys = (key for key in attachments if key.startswith(_PREFETCHED_PREFIX))
    return {key[len(_PREFETCHED_PREFIX) :]: attachments[key] for key in keys}
