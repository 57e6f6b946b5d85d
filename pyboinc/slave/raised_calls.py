"""Tells the server how many calls of a job have raised an exception.

Such a job succeeds, since the exceptions are part of its output.  A server does not decode outputs,
so the count goes into the job's stderr, with the first exception as an example.
"""

from __future__ import annotations

import re
import sys
from typing import NamedTuple, Sequence

IMPORT_FAILED = "pyboinc: a call cannot import what it needs on this host: "
"""Begins a line of a failed job's stderr, which ends with the class of the ``ImportError``."""

_PREFIX = "pyboinc: calls that raised: "
_LINE_PATTERN = re.compile(f"^{_PREFIX}([0-9]{{1,9}}), first (.*)$", re.MULTILINE)
_MAX_EXAMPLE_LENGTH = 300


class RaisedCalls(NamedTuple):
    calls: int
    example: str

    @classmethod
    def read(cls, stderr: str) -> RaisedCalls:
        lines = _LINE_PATTERN.findall(stderr) if _PREFIX in stderr else []
        return cls(int(lines[-1][0]), lines[-1][1]) if lines else cls(0, "")


def report_raised_calls(errors: Sequence[str]) -> None:
    """Write the line for these *errors*, each a class name and a message, unless there are none."""
    if errors:
        example = " ".join(errors[0].split())[:_MAX_EXAMPLE_LENGTH]
        sys.stderr.write(f"{_PREFIX}{len(errors)}, first {example}\n")


def failed_import_in(stderr: str) -> str:
    """Return the class of the ``ImportError`` that has ended a job; "" if none has."""
    match = re.search(f"^{IMPORT_FAILED}(\\w{{1,100}})", stderr, re.MULTILINE)
    return match[1] if match else ""
