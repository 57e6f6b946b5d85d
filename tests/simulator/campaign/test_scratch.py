"""What a simulation writes goes with it, or at the next one's start."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from pyboinc_simulator.campaign import scratch
from pyboinc_simulator.campaign.scratch import ScratchDirectory

from pyboinc.errors import ConfigurationError

KILLED = """
import os, signal
from pyboinc_simulator.campaign.scratch import ScratchDirectory

path = ScratchDirectory(0).path
(path / "deep" / "deeper").mkdir(parents=True)
(path / "deep" / "deeper" / "file").write_text("something")
(path / "deep").chmod(0)
print(path, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture(autouse=True)
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where simulations write."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return tmp_path.resolve()


def test_leftovers_of_killed_command_are_removed(workdir: Path) -> None:
    """A SIGKILL of the command leaves its directory, whose lock is free: the next removes it."""
    done = subprocess.run([sys.executable, "-c", KILLED], capture_output=True, text=True)
    assert done.returncode == -signal.SIGKILL
    left = Path(done.stdout.strip())
    assert left.parent == workdir and left.is_dir()
    ours = ScratchDirectory(0)
    assert not left.exists()
    assert ours.path.parent == workdir and ours.path.is_dir()
    ours.close()
    assert list(workdir.iterdir()) == []


def test_read_only_files_are_removed(workdir: Path) -> None:
    """A program may take permissions away, or copy a tree that has none."""
    ours = ScratchDirectory(0)
    (ours.path / "deep" / "deeper").mkdir(parents=True)
    (ours.path / "deep").chmod(0o500)
    ours.close()
    assert list(workdir.iterdir()) == []


def test_foreign_and_in_use_directories_are_kept(workdir: Path) -> None:
    """A directory in use is not touched, nor what no simulation has made."""
    other = ScratchDirectory(0)
    (other.path / "file").write_text("in use")
    (workdir / "elsewhere").mkdir()
    (workdir / "elsewhere" / "lock").touch()
    (workdir / "pyboinc-simulate-link").symlink_to(workdir / "elsewhere")
    (workdir / "pyboinc-simulate-file").touch()
    (workdir / "pyboinc-simulate-unlocked").mkdir()
    before = sorted(workdir.rglob("*"))
    ours = ScratchDirectory(0)
    assert sorted(set(workdir.rglob("*")) - {ours.path, ours.path / "lock"}) == before
    ours.close()
    other.close()
    assert not other.path.exists()


def test_oversized_program_directory_is_rejected(workdir: Path) -> None:
    """A program in somebody's home: its directory is not copied until the disk is full."""
    with pytest.raises(ConfigurationError, match="has 1,000,000,000.0 GB, .* of their own"):
        ScratchDirectory(10**18)
    assert list(workdir.iterdir()) == []


def test_scratch_is_in_memory_if_it_fits(
    workdir: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Without TMPDIR it is in memory, unless the program is too large for that."""
    memory = tmp_path / "memory"
    memory.mkdir()
    monkeypatch.setattr(scratch, "MEMORY_DIRECTORY", memory)
    monkeypatch.setattr(scratch, "MIN_FREE_MEMORY_BYTES", 0)
    status = os.statvfs(memory)
    free = status.f_bavail * status.f_frsize
    for variable, size, expected in (
        ("", 0, memory),
        ("", free // 9, workdir),
        ("set", 0, workdir),
    ):
        if variable:
            monkeypatch.setenv("TMPDIR", str(workdir))
        else:
            monkeypatch.delenv("TMPDIR")
            monkeypatch.setattr(tempfile, "tempdir", str(workdir))
        ours = ScratchDirectory(size)
        assert ours.path.parent == expected.resolve()
        ours.close()
        monkeypatch.setenv("TMPDIR", str(workdir))
