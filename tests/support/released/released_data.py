"""Loads the directories and interfaces that were recorded from earlier releases.

The compatibility tests use them.  ``released/make.py`` makes the recordings, and a release is
identified by its commit.
"""

from __future__ import annotations

import json
import lzma
import subprocess
import sysconfig
import tarfile
import venv
from pathlib import Path
from typing import Any

from source import ROOT, TESTS

DATA = TESTS / "data/released"
COMMITS = sorted(path.name for path in DATA.iterdir())


def _releases_with(name: str) -> list[str]:
    return [commit for commit in COMMITS if any((DATA / commit).glob(f"{name}.tar.*"))]


FIRST = "320ff60"
LATER = [commit for commit in COMMITS if commit != FIRST]
"""The releases that recorded how calls were made, and had pools and quorums of distinct hosts."""

WITH_LABS = _releases_with("lab")
"""The releases that had labs.  Their routes, classes and pools' files are recorded too."""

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
        # The archive is trusted, so filter nothing.  Python 3.11.2 lacks extractall's filter
        # argument.
        archive.extraction_filter = lambda member, _: member
        archive.extractall(directory)


def install(commit: str, directory: Path) -> str:
    """Make *directory* a virtual environment with a release's PyBOINC; return its Python.

    Its other packages are those of the tests, so this needs no package index.  The releases after
    f9a1ada7 have no recorded copy, and come from git's history.
    """
    venv.create(directory, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
    if (DATA / commit / "pyboinc.tar.xz").exists():
        _extract(commit, "pyboinc", packages)
    else:
        archive = subprocess.check_output(["git", "archive", commit, "pyboinc"], cwd=ROOT)
        subprocess.run(["tar", "-xf", "-"], input=archive, cwd=packages, check=True)
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    return str(directory / "bin/python")


def recorded(commit: str, name: str) -> Any:
    """Return the contents of the JSON file *name* of a release, which may be compressed."""
    (path,) = (DATA / commit).glob(f"{name}*")
    return json.loads((lzma.decompress if path.suffix == ".xz" else bytes)(path.read_bytes()))


def incompatibilities(earlier: Any, now: Any, path: str = "") -> list[str]:
    """Describe each part of the JSON value *earlier* that is absent or different in *now*.

    Only the first item of a list is compared.
    """
    if isinstance(earlier, dict) and isinstance(now, dict):
        return [
            lost
            for name in earlier
            for lost in incompatibilities(earlier[name], now.get(name, "nothing"), f"{path}.{name}")
        ]
    if isinstance(earlier, list) and isinstance(now, list):
        return (
            incompatibilities(earlier[0], now[0] if now else "nothing", f"{path}[]")
            if earlier
            else []
        )
    return [] if earlier == now else [f"{path}: {now}, was {earlier}"]


WITH_SSH = [commit for commit in COMMITS if "ssh" in recorded(commit, "interface.json")["settings"]]
"""The releases that had ``--ssh`` and ``--slurm``."""
