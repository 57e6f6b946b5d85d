"""Makes and parses the names that jobs and their files have at the project.

A job is the workunit ``pyb_<batch>_<sequence>``.  If it is done again for the n-th time, it is the
new workunit ``pyb_<batch>_<sequence>_<n>``, because a BOINC project uses each name only once.  The
outcomes in new/ have the same name each time.
"""

from __future__ import annotations

import re
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

_WORKUNIT_NAME = re.compile(r"pyb_([0-9]{1,12})_(0|[1-9][0-9]{0,11})(?:_([1-9][0-9]{0,8}))?")

ARCHIVE_NAME = re.compile(r"pyb_slave_[0-9a-f]{32}\.zip")
"""The file names that :func:`archive_name` returns."""


class JobName(NamedTuple):
    """The parts of a workunit's name."""

    batch: int
    sequence: int
    #: how many workunits were made for the same job before
    reissue_number: int


def workunit_name(batch: int, sequence: int, reissue_number: int = 0) -> str:
    """Return the name of a job's workunit; *reissue_number* is as in :class:`JobName`."""
    return (
        f"pyb_{batch}_{sequence}_{reissue_number}" if reissue_number else f"pyb_{batch}_{sequence}"
    )


def parse_workunit(name: str) -> JobName | None:
    """Return the parts of a workunit's *name*, or None if PyBOINC did not make it."""
    match = _WORKUNIT_NAME.fullmatch(name)
    return match and JobName(int(match[1]), int(match[2]), int(match[3] or 0))


def archive_name(signed: bytes) -> str:
    """Return the file name for a *signed* slave archive, which depends on its content alone."""
    return f"pyb_slave_{sha256(signed).hexdigest()[:32]}.zip"


def registered_imports(registration: str) -> list[str]:
    """Return the modules of packages that a batch's slaves import.

    They are in the third line of its *registration*, the text of ``pyboinc/batches/<batch>``.
    """
    return [name for line in registration.splitlines()[2:] for name in line.split()]


def registered_directory(registration: str) -> Path:
    """Return the job directory of a batch from its *registration*.

    The first line of the registration is the directory new/ for outputs, the second one the job
    directory.  Without a second line, the job directory is the parent of new/.
    """
    new, *directory = registration.splitlines() or [""]
    return Path(directory[0]) if directory else Path(new).parent
