"""Tests the model of what a power cut leaves on disk, and recovery from sampled states.

A ``Place`` is a directory whose file operations are recorded.  ``Place.note`` marks a moment at
which the power may fail, and ``states(recording, seed)`` yields the directory trees that could
result.  ``Place.sync(inode, n)`` is an fsync of the file or directory *inode*, made after the first
*n* operations; inode 0 is the place itself.  ``Place.now`` is the tree without a power cut.

The last test tries a sample of the states that a real batch can leave.  ``make sweep`` tries more.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from source import IMPORT_PATH
from sweep.power_cut import Recording, Tree, states
from sweep.recorder import Place
from sweep.trace import CALLS, NotUnderstood, Trace, record


def contents(tree: Tree) -> dict[str, bytes | None]:
    """Map each path in *tree* to its content, or to None for a directory."""
    return {
        path: None if inode in tree.directories else tree.files.get(inode, b"")
        for path, inode in tree.walk()
    }


def possible_contents(recording: Recording, path: str) -> set[bytes | None]:
    """Return every content that *path* may have after a power cut; None means it is missing."""
    return {contents(state.tree).get(path) for state in states(recording, 1)}


@pytest.fixture
def place(tmp_path: Path) -> Place:
    """A recorded directory with a file in it."""
    (tmp_path / "job").mkdir()
    (tmp_path / "job/file").write_text("old")
    return Place(tmp_path / "job")


def replace(place: Place, sync_file: bool, sync_directory: bool) -> None:
    """Replace the file by a new one, with or without the two fsyncs."""
    new = place.make(".tmp")
    place.note("make")
    place.write(new, 0, b"new!")
    place.note("write")
    if sync_file:
        place.sync(new, len(place.recording.operations))
    place.rename(".tmp", "file")
    place.note("rename")
    if sync_directory:
        place.sync(0, len(place.recording.operations))
    place.note("end")


def test_fsynced_rename_leaves_old_or_new_content(place: Place) -> None:
    replace(place, sync_file=True, sync_directory=True)
    assert possible_contents(place.recording, "file") == {b"old", b"new!"}
    place.recording.moments = place.recording.moments[-1:]
    assert possible_contents(place.recording, "file") == {b"new!"}


def test_unsynced_file_may_be_empty_torn_or_zeroed(place: Place) -> None:
    replace(place, sync_file=False, sync_directory=True)
    torn = {b"", b"ne", b"ne\0\0", b"\0\0\0\0", b"new!"}
    assert possible_contents(place.recording, "file") == {b"old", *torn}
    place.recording.moments = place.recording.moments[:2]
    assert possible_contents(place.recording, ".tmp") == {None, *torn}


def test_unsynced_rename_may_be_lost(place: Place) -> None:
    replace(place, sync_file=True, sync_directory=False)
    place.recording.moments = place.recording.moments[-1:]
    assert possible_contents(place.recording, "file") == {b"old", b"new!"}


def test_a_move_between_directories_loses_no_file(place: Place) -> None:
    place.make("new", directory=True)
    place.sync(0, 1)
    place.rename("file", "new/file")
    place.note("rename")
    locations = {
        tuple(path for path in ("file", "new/file") if path in contents(state.tree))
        for state in states(place.recording, 1)
    }
    assert locations == {("file",), ("file", "new/file"), ("new/file",)}


def test_large_state_space_is_sampled_deterministically(place: Place) -> None:
    for number in range(20):
        place.make(f"file{number}")
    place.note("make")
    first, again, other = (
        [state.digest() for state in states(place.recording, n)] for n in (1, 1, 2)
    )
    assert first == again != other
    assert 100 < len(first) == len(set(first)) < 1000


def test_crash_state_is_written_to_disk_exactly(place: Place, tmp_path: Path) -> None:
    place.link("file", "other")
    place.make("directory", directory=True)
    place.now.write(tmp_path / "copy")
    assert Tree.read(tmp_path / "copy").digest() == place.now.digest()
    assert (tmp_path / "copy/other").stat().st_nlink == 2


PROGRAM = """
import os, shutil, subprocess, sys
os.mkdir("directory")
with open("directory/file", "w") as file:
    file.write("0123456789")
    file.flush()
    file.seek(3)
    file.write("x")
    file.flush()
    os.fsync(file.fileno())
os.rename("directory/file", "moved")
descriptor = os.open("moved", os.O_WRONLY | os.O_APPEND)
os.writev(descriptor, [b"ab", b"cd"])
os.ftruncate(descriptor, 13)
os.chdir("directory")
subprocess.run([sys.executable, "-c", "open('child', 'w').write('c'); open('../top', 'w')"])
if os.fork() == 0:
    os.pwrite(descriptor, b"y", 0)
    os.unlink("child")
    os._exit(0)
os.wait()
os.rmdir("../directory")
os.chdir("..")
os.link("top", "other")
"""


def test_writes_of_program_and_children_are_recorded(place: Place, tmp_path: Path) -> None:
    run = record(
        [sys.executable, "-c", PROGRAM], [place], tmp_path / "job", os.environ, tmp_path / "trace"
    )
    assert run.returncode == 0, run
    place.compare()  # fails if the real directory differs from the recorded one
    assert contents(place.now) == {
        "file": b"old",
        "moved": b"012x456789abcy",
        "other": b"",
        "top": b"",
    }


def test_unknown_system_call_is_rejected(place: Place) -> None:
    assert {"write", "fsync", "rename", "mmap", "symlink"} <= set(CALLS)
    # Operations are recorded with strace, which prints each byte of a path in hexadecimal.
    name = "".join(f"\\x{byte:02x}" for byte in os.fsencode(f"{place.path}/link"))
    with pytest.raises(NotUnderstood, match="link"):
        Trace([place], "/").read([f'7 symlink("\\x61", "{name}") = 0\n'])


def test_program_recovers_from_any_power_cut_state(seed: int) -> None:
    assert shutil.which("strace"), "install strace, as CI does"
    run = subprocess.run(
        [sys.executable, "-m", "sweep.disk_states", str(seed)],
        env={**os.environ, "PYTHONPATH": IMPORT_PATH},
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    print(run.stdout)
    assert "disk states, emulated project" in run.stdout
