"""Builds PyBOINC's wheel and sdist, and installs the wheel, for tests of the packaged product.

Both steps are slow, so each is done only once in a test run, and shared by all its processes.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from source import ROOT

NOT_SOURCES = shutil.ignore_patterns(
    ".git", ".venv*", ".tox", ".*_cache", ".hypothesis", ".coverage*", "__pycache__"
)


def once(factory: pytest.TempPathFactory, name: str, populate: Callable[[Path], object]) -> Path:
    """Return the temporary directory *name*, which *populate* fills on the first request.

    A lock file ensures that this happens only once, even if pytest-xdist runs several processes.
    """
    base = factory.getbasetemp()
    base = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    directory = base / name
    done_marker = base / f"{name}.done"
    with open(base / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done_marker.exists():
            populate(directory)
            done_marker.touch()
    return directory


def built(factory: pytest.TempPathFactory) -> Path:
    """Return a directory with the wheel, the sdist, and the sources that they were built from."""
    return once(factory, "distributions", _build)


def _build(directory: Path) -> None:
    sources = directory / "sources"
    shutil.copytree(ROOT, sources, ignore=NOT_SOURCES)
    _run(sys.executable, "-m", "hatchling", "build", "--directory", str(directory), cwd=sources)


def installed(factory: pytest.TempPathFactory) -> Path:
    """Return the ``bin`` directory of a virtual environment in which the wheel is installed."""
    (wheel,) = built(factory).glob("*.whl")

    def install(directory: Path) -> None:
        # The environment needs no pip yet: the tests' pip installs PyBOINC, which depends on pip.
        _run(sys.executable, "-m", "venv", "--without-pip", str(directory), cwd=directory.parent)
        pip("--python", str(directory), "install", str(wheel))

    return once(factory, "installed", install) / "bin"


def pip(*arguments: str) -> None:
    """Run ``pip`` with *arguments*, which must include the command ``install``."""
    # Skip compiling to bytecode, because the tests never import most of the installed modules.
    options = ("--quiet", "--no-compile")
    _run(sys.executable, "-m", "pip", *arguments, *options, cwd=Path(sys.prefix))


def _run(*command: str, cwd: Path) -> None:
    completed = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert completed.returncode == 0, f"{' '.join(command)}\n{completed.stdout}{completed.stderr}"
