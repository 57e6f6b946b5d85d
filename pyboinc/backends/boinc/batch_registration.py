"""The file ``<project>/pyboinc/batches/<batch>``, which tells daemons who submitted a batch.

/home/ann/study/new     where the assimilator is to put outputs
/home/ann/study         the job directory; if the line is missing, the parent of the above
numpy scipy             optional: the third-party modules that the jobs import
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

LAB_COMPARISON = "lab_comparison"
"""A key in the run record's ``project`` that marks a lab's batch, whose directory has no user code.

Its value is the rule for :func:`~pyboinc.validation.stand_in_classes.compare_without_classes`.
"""


class BatchRegistration(NamedTuple):
    output_directory: Path
    job_directory: Path
    imports: Sequence[str] = ()

    @classmethod
    def from_bytes(cls, data: bytes) -> BatchRegistration:
        first, *rest = os.fsdecode(data).splitlines() or [""]
        job_directory = Path(rest[0]) if rest else Path(first).parent
        return cls(Path(first), job_directory, " ".join(rest[1:]).split())

    def to_bytes(self) -> bytes:
        imports = " ".join(self.imports) + "\n" if self.imports else ""
        return os.fsencode(f"{self.output_directory}\n{self.job_directory}\n{imports}")
