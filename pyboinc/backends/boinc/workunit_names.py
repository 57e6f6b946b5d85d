"""Builds and parses the names of the workunits that PyBOINC creates at a BOINC project.

Job 42 of batch 7 is called ``7_42``, and its workunit ``pyb_7_42``.  BOINC never reuses a name, so
if the job is reissued (run again), the new workunits are ``pyb_7_42_1``, ``pyb_7_42_2`` and so on.
"""

from __future__ import annotations

import re
from typing import NamedTuple

_NAME_PATTERN = re.compile(r"pyb_([0-9]{1,12})_(0|[1-9][0-9]{0,11})(?:_([1-9][0-9]{0,8}))?")


class WorkunitName(NamedTuple):
    """The parts of a workunit's name; ``str()`` joins them."""

    batch: int
    #: the job's number within the batch
    sequence: int
    #: how many earlier workunits the same job had
    reissue_count: int = 0

    def __str__(self) -> str:
        suffix = f"_{self.reissue_count}" if self.reissue_count else ""
        return f"pyb_{self.job_name}{suffix}"

    @property
    def job_name(self) -> str:
        """The name that users see, which all workunits of the job share."""
        return f"{self.batch}_{self.sequence}"

    def predecessors(self) -> list[WorkunitName]:
        """Return the names of the job's earlier workunits, oldest first."""
        return [self._replace(reissue_count=count) for count in range(self.reissue_count)]


def parse_workunit_name(name: str) -> WorkunitName | None:
    """Return the parts of *name*, or None if it is not the name of one of PyBOINC's workunits."""
    match = _NAME_PATTERN.fullmatch(name)
    return WorkunitName(*map(int, match.groups(default="0"))) if match else None
