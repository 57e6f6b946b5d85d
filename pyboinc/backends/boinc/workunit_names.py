"""Builds and parses the names of a project's workunits and files.

A job's workunit is called ``pyb_<batch>_<sequence>``, where *sequence* is the job's number within
the batch.  BOINC never reuses a name, so the n-th reissue of the job is called
``pyb_<batch>_<sequence>_<n>``.  The job's file in the job directory keeps the same name throughout.
"""

from __future__ import annotations

import re
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

_WORKUNIT_PATTERN = re.compile(r"pyb_([0-9]{1,12})_(0|[1-9][0-9]{0,11})(?:_([1-9][0-9]{0,8}))?")

ARCHIVE_NAME = re.compile(r"pyb_slave_[0-9a-f]{32}\.zip")
"""The file names that :func:`archive_name` returns."""


class JobName(NamedTuple):
    """The parts of a workunit's name."""

    batch: int
    sequence: int
    #: how many earlier workunits the same job had
    reissue_number: int


def workunit_name(batch: int, sequence: int, reissue_number: int = 0) -> str:
    """Return the name of a job's workunit; *reissue_number* is as in :class:`JobName`."""
    name = f"pyb_{batch}_{sequence}"
    return f"{name}_{reissue_number}" if reissue_number else name


def parse_workunit(name: str) -> JobName | None:
    """Return the parts of a workunit's *name*, or None if PyBOINC did not make it."""
    match = _WORKUNIT_PATTERN.fullmatch(name)
    if match is None:
        return None
    batch, sequence, reissue_number = match.groups(default="0")
    return JobName(int(batch), int(sequence), int(reissue_number))


def archive_name(signed: bytes) -> str:
    """Return the file name for a *signed* archive of the user's code, based on its hash."""
    return f"pyb_slave_{sha256(signed).hexdigest()[:32]}.zip"


def registered_imports(registration: str) -> list[str]:
    """Return the third-party modules that a batch's jobs import.

    They are on the third line of *registration*, the text of the file ``pyboinc/batches/<batch>``.
    """
    return [name for line in registration.splitlines()[2:] for name in line.split()]


def registered_directory(registration: str) -> Path:
    """Return the job directory of a batch from its *registration*.

    The first line is the path of new/, which receives the outputs, and the second line is the job
    directory.  If the second line is missing, the job directory is the parent of new/.
    """
    lines = registration.splitlines() or [""]
    return Path(lines[1]) if len(lines) > 1 else Path(lines[0]).parent
