"""Reports where a job's calls have searched for files, and which of the user's they have removed.

A host has only some of the user's files, and knows the others only by hash.  So it cannot tell
whether a ``glob`` has missed one.  It writes a line to the job's stderr instead, and the pool
compares that with the real files (``executor/host_reports.py``).
"""

from __future__ import annotations

import json
import posixpath
import sys
from contextlib import suppress
from typing import Collection, NamedTuple

_PREFIX = "files that the calls have used: "
_MAX_CHARACTERS = 1_500  # of the patterns; only the end of a job's stderr is stored
_MAX_REMOVED = 3


class FileReport(NamedTuple):
    """Glob patterns and file names, relative to the job directory."""

    searched: Collection[str] = ()
    removed: Collection[str] = ()

    def write(self) -> None:
        if not (self.searched or self.removed):
            return
        patterns = sorted(set(map(_with_one_recursion, self.searched)))
        if len(json.dumps(patterns)) > _MAX_CHARACTERS:
            patterns = [_everything_below(patterns)]
        report = {"searched": patterns, "removed": sorted(self.removed)[:_MAX_REMOVED]}
        # The user's function may have closed stderr, replaced it, or set it to None.
        with suppress(AttributeError, OSError, ValueError):
            sys.stderr.write(f"{_PREFIX}{json.dumps(report)}\n")

    @classmethod
    def read(cls, stderr: str) -> FileReport:
        """Return the report in a host's untrusted *stderr*; an empty one if there is none."""
        _, found, rest = stderr.rpartition(_PREFIX)
        with suppress(ValueError, TypeError, RecursionError):
            report = cls(**json.loads(rest.partition("\n")[0] if found else ""))
            is_small = len(json.dumps(report.searched)) <= _MAX_CHARACTERS
            if is_small and all(type(name) is str for names in report for name in names):
                return report._replace(searched=list(map(_with_one_recursion, report.searched)))
        return cls()


def _with_one_recursion(pattern: str) -> str:
    """Widen a *pattern* with several ``**``, which could take very long to match."""
    return pattern if pattern.count("**") < 2 else _everything_below([pattern])


def _everything_below(patterns: Collection[str]) -> str:
    """Return one pattern that matches everything that the *patterns* match."""
    directories = [posixpath.dirname(pattern.partition("**")[0]) for pattern in patterns]
    return posixpath.join(posixpath.commonpath(directories), "**")
