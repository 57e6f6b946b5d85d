"""Tests that only its owner can read what PyBOINC stores in a job directory."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from runs.masters import Workdir

from pyboinc.jobs.jobdir import JobDirectory, RunRecord

POOL = """\
from pathlib import Path
from pyboinc import Pool

def write(number):
    Path(f"{number}.txt").write_text("mine")

if __name__ == "__main__":
    with Pool(1) as pool:
        pool.map(write, range(2))
"""


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def readable_by_others(directory: Path) -> set[str]:
    """Return the files below *directory* that another user can reach and read, except programs."""
    names = set()
    for path in directory.iterdir():
        if path.is_file() and mode_of(path) & 0o044 and path.suffix != ".py":
            names.add(path.name)
        elif path.is_dir() and mode_of(path) & 0o011 and path.name != "__pycache__":
            names.update(f"{path.name}/{name}" for name in readable_by_others(path))
    return names


def test_masters_files_are_private_in_the_users_own_directories(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    for name in ("new", "old"):
        (workdir / name).mkdir()
    for flags in ([], ["--fresh"]):
        assert workdir.run(*flags).code == 0
        assert readable_by_others(workdir.path) == set()
    assert mode_of(workdir / "new") == mode_of(workdir / "old") == 0o755


def test_only_the_files_of_a_pools_calls_follow_the_umask(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"write.py": POOL})
    assert workdir.run(command=(sys.executable, "write.py")).code == 0
    assert readable_by_others(workdir.path) == {"0.txt", "1.txt"}


def test_files_of_an_earlier_release_become_private(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    for flags in ([], ["--fresh"]):
        assert workdir.run(*flags).code == 0
    (workdir / "old/notes.txt").write_text("mine")
    for path in workdir.path.rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)
    assert workdir.run().code == 0
    assert readable_by_others(workdir.path) == {"old/notes.txt"}


@pytest.mark.parametrize(("backend", "shared"), [("lab", set()), ("boinc", {".pyboinc/run.json"})])
def test_only_a_projects_validator_gets_the_run_record(
    tmp_path: Path, backend: str, shared: set[str]
) -> None:
    with closing(JobDirectory(tmp_path)) as directory:
        directory.lock()
        directory.load()
        directory.begin(RunRecord(token="t", backend=backend, seed=7, program="m.py"))
        directory.name_batch("1")
        directory.write_checkpoint()
        directory.deliver(0, b"a failure")
    assert readable_by_others(tmp_path) == shared
