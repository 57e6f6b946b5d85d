"""A simulation's temporary directory is removed when it ends, or else by the next simulation.

The argument of ``ScratchDirectory`` is the size in bytes of the program's directory, which a
simulation copies.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from pyboinc_simulator.campaign import scratch
from pyboinc_simulator.campaign.scratch import ScratchDirectory

from pyboinc.errors import ConfigurationError
from pyboinc.system import storage

KILLED_COMMAND = """
import os, signal, sys
from pyboinc_simulator.campaign import scratch

if sys.platform != "linux":  # as in the fixture `workdir`
    scratch.preferred_scratch_directory = lambda: None
path = scratch.ScratchDirectory(0).path
(path / "deep" / "deeper").mkdir(parents=True)
(path / "deep" / "deeper" / "file").write_text("something")
(path / "deep").chmod(0)
print(path, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture(autouse=True)
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory that is set as TMPDIR."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    if sys.platform != "linux":  # where /tmp is preferred to TMPDIR
        monkeypatch.setattr(scratch, "preferred_scratch_directory", lambda: None)
    return tmp_path.resolve()


def test_leftovers_of_killed_command_are_removed(workdir: Path) -> None:
    killed = subprocess.run([sys.executable, "-c", KILLED_COMMAND], capture_output=True, text=True)
    assert killed.returncode == -signal.SIGKILL
    leftover = Path(killed.stdout.strip())
    assert leftover.parent == workdir and leftover.is_dir()
    directory = ScratchDirectory(0)
    assert not leftover.exists()
    assert directory.path.parent == workdir and directory.path.is_dir()
    directory.close()
    assert list(workdir.iterdir()) == []


def test_read_only_files_are_removed(workdir: Path) -> None:
    directory = ScratchDirectory(0)
    (directory.path / "deep" / "deeper").mkdir(parents=True)
    (directory.path / "deep").chmod(0o500)
    directory.close()
    assert list(workdir.iterdir()) == []


def test_foreign_and_in_use_directories_are_kept(workdir: Path) -> None:
    other = ScratchDirectory(0)
    (other.path / "file").write_text("in use")
    (workdir / "elsewhere").mkdir()
    (workdir / "elsewhere" / "lock").touch()
    (workdir / "pyboinc-simulate-link").symlink_to(workdir / "elsewhere")
    (workdir / "pyboinc-simulate-file").touch()
    (workdir / "pyboinc-simulate-unlocked").mkdir()
    before = sorted(workdir.rglob("*"))
    directory = ScratchDirectory(0)
    assert sorted(set(workdir.rglob("*")) - {directory.path, directory.path / "lock"}) == before
    directory.close()
    other.close()
    assert not other.path.exists()


def test_directory_of_another_computer_is_kept(workdir: Path) -> None:
    lock = workdir / "pyboinc-simulate-elsewhere/lock"
    lock.parent.mkdir()
    lock.write_text("1234\nanother-node\n")
    ScratchDirectory(0).close()
    assert lock.exists()


@pytest.mark.linux
def test_lock_starts_no_thread_which_would_rule_out_a_user_namespace() -> None:
    threads = set(os.listdir("/proc/self/task"))
    with closing(ScratchDirectory(0)):
        assert set(os.listdir("/proc/self/task")) <= threads


@pytest.mark.linux  # /dev/shm
def test_scratch_is_in_memory_if_it_fits(
    workdir: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """An ordinary directory stands in for /dev/shm.  It is used only if TMPDIR is not set."""
    memory = tmp_path / "memory"
    memory.mkdir()
    monkeypatch.setattr(storage, "_MEMORY_DIRECTORY", str(memory))
    monkeypatch.setattr(scratch, "MIN_FREE_MEMORY_BYTES", 0)
    status = os.statvfs(memory)
    free = status.f_bavail * status.f_frsize
    for has_tmpdir, size, expected in (
        ("", 0, memory),
        ("", free // 9, workdir),  # memory is used only if it has room for 50 copies
        ("set", 0, workdir),
    ):
        if has_tmpdir:
            monkeypatch.setenv("TMPDIR", str(workdir))
        else:
            monkeypatch.delenv("TMPDIR")
            monkeypatch.setattr(tempfile, "tempdir", str(workdir))
        directory = ScratchDirectory(size)
        assert directory.path.parent == expected.resolve()
        directory.close()
        monkeypatch.setenv("TMPDIR", str(workdir))


def test_simulation_stops_before_it_fills_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    usage = SimpleNamespace(free=10**9)
    monkeypatch.setattr(scratch.shutil, "disk_usage", lambda path: usage)
    with closing(ScratchDirectory(0)) as directory:
        usage.free = 10**8
        directory.check_room()
        usage.free = 9 * 10**7
        with pytest.raises(ConfigurationError, match="90 MB of 1 GB are still free; set TMPDIR"):
            directory.check_room()
    usage.free = 10**4
    with pytest.raises(ConfigurationError, match="nearly full"):
        ScratchDirectory(0)
