"""Unpacks the data that releases have stored.

The compatibility tests use them.  ``released/make.py`` makes the recordings, and a release is
identified by its commit.
"""

from __future__ import annotations

import tarfile
from pathlib import Path

from source import TESTS

DATA = TESTS / "data/released"
COMMITS = sorted(path.name for path in DATA.iterdir())


def _releases_with(name: str) -> list[str]:
    return [commit for commit in COMMITS if any((DATA / commit).glob(f"{name}.tar.*"))]


FIRST = "320ff60"
LATER = [commit for commit in COMMITS if commit != FIRST]
"""The releases that recorded how calls were made, and had pools and quorums of distinct hosts."""

WITH_LABS = _releases_with("lab")
"""The releases that had labs.  Their pools' files are recorded too."""

WITH_THREE_POOLS = _releases_with("joblib")
"""The releases that had ``ProcessPoolExecutor``, ``Pool``, and labs that accept packages."""

WITH_FILES = _releases_with("files")
"""The releases that had large files, output files, several cores, and measured CPU time."""

WITH_GPUS = _releases_with("gpus_killed")
"""The releases that had GPU jobs, and derived the files of a pool's calls from its trials."""

WITH_VALUES = _releases_with("pool_values")
"""The releases that had large values, pickled results, and labs that bring conda packages."""

WITH_CHECKPOINTS = _releases_with("pool_checkpoints")
"""The releases of which a pool that saves checkpoints is recorded."""

BEFORE_FILES = [commit for commit in COMMITS if commit not in WITH_FILES]

MADE_IN = b"/tmp/pyboinc-released/work"
"""The directory in which ``make.py`` made the recordings."""

MADE_WITH = "/tmp/pyboinc-released/env/bin/python"
"""The interpreter that ran the release, as it appears in a recorded project's scripts."""


def unpack(commit: str, name: str, workdir: Path) -> Path:
    """Unpack the archive *name* of a release into *workdir*; return the unpacked directory.

    Recorded paths are rewritten to the new location, so PyBOINC does not treat it as a copy.
    """
    _extract(commit, name, workdir)
    for path in (workdir / name).rglob("*"):
        if path.is_symlink():
            target = bytes(path.readlink()).replace(MADE_IN, bytes(workdir))
            path.unlink()
            path.symlink_to(target.decode())
        elif path.is_file() and MADE_IN in (data := path.read_bytes()):
            path.write_bytes(data.replace(MADE_IN, bytes(workdir)))
    return workdir / name


def _extract(commit: str, name: str, directory: Path) -> None:
    (packed,) = (DATA / commit).glob(f"{name}.tar.*")
    with tarfile.open(packed) as archive:
        archive.extractall(directory, filter="fully_trusted")
