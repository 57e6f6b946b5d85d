"""Tests which files an instance finds in its slot when it starts or resumes."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from pyboinc.worker import slots
from pyboinc.worker.slots import Slot

SENT_AT = time.time()
"""The time at which the instance was sent.

``prepare()`` stores it as the input file's modification time.  An instance that finds its own time
there is resuming, and any other empties the slot.
"""


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A slot in which an instance has saved a checkpoint."""
    monkeypatch.chdir(tmp_path)
    slot = tmp_path / "0"
    Slot(str(slot)).prepare(b"input", SENT_AT)
    (slot / "checkpoint").write_bytes(b"state")
    return slot


def test_resumed_job_keeps_its_files(path: Path) -> None:
    Slot(str(path)).prepare(b"input", SENT_AT)
    assert (path / "checkpoint").read_bytes() == b"state"


def test_job_never_resumes_from_another_jobs_checkpoint(path: Path) -> None:
    Slot(str(path)).prepare(b"input", SENT_AT + 0.001)
    assert [file.name for file in path.iterdir()] == ["in"]


def test_a_slot_whose_input_is_gone_is_emptied(path: Path) -> None:
    """The slave has replaced its input with a link, so nothing shows whose files these are."""
    (path / "in").unlink()
    (path / "in").symlink_to("checkpoint")
    Slot(str(path)).prepare(b"input", SENT_AT)
    assert not (path / "checkpoint").exists()


def test_a_slot_that_can_not_be_emptied_is_set_aside(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def fail(name: str) -> None:
        monkeypatch.undo()  # fail only once
        monkeypatch.chdir(path.parent)  # undo() has reverted the fixture's chdir too
        raise OSError("not permitted")

    monkeypatch.setattr(slots, "_remove", fail)
    Slot(str(path)).prepare(b"INPUT")
    assert [file.name for file in path.iterdir()] == ["in"]
    (renamed_slot,) = path.parent.glob("0.spoilt-*")
    assert (renamed_slot / "checkpoint").read_bytes() == b"state"


def test_concurrent_keepers_create_slots_directory_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slots_directory = tmp_path / "slots"
    real_mkdir = os.mkdir

    def mkdir(path: str) -> None:
        if path == str(slots_directory):
            real_mkdir(path)  # as if another keeper had been faster
        real_mkdir(path)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "mkdir", mkdir)
    Slot(str(slots_directory / "1")).prepare(b"input")
    assert (slots_directory / "1" / "in").read_bytes() == b"input"
