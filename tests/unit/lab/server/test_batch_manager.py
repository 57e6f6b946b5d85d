"""Tests that a lab retires (closes) idle batches, and that a failing batch stops no other."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from pyboinc.backends import Backend, Counts
from pyboinc.jobs.jobdir import RunRecord
from pyboinc.lab.server import batch_manager, lab_batch
from pyboinc.lab.server.batch_manager import BatchManager
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.utils.filesystem import disk


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The clock by which batches measure how long they have been idle."""
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(lab_batch, "time", Mock(monotonic=clock, time=clock))
    return clock


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BatchManager]:
    """A lab whose batches have one job each, which is done."""
    backend = Mock(Backend, first_errors=[])
    backend.begin_batch.return_value = "1"
    backend.counts.return_value = Counts(total=1, done=1)
    monkeypatch.setattr(BatchManager, "_make_backend", Mock(return_value=backend))
    manager = BatchManager(tmp_path, Mock(), real_project=Mock())
    yield manager
    asyncio.run(manager.close())


def begin(manager: BatchManager, person: str) -> LabBatch:
    """Begin a batch of this *person*."""
    batch = manager.get_or_create(person, "0" * 32)
    batch.begin(RunRecord(batch.token, "local", 1, "app.py"), {"compare": ""})
    return batch


def test_changed_max_backups_restarts_the_batch(manager: BatchManager):
    """A restart closes the backend.  Only the change from None (the default) to 0 needs one."""
    batch = begin(manager, "ann")
    for max_backups in (None, 0, 0):
        batch.begin(batch.directory.run_record, {"compare": "", "max_backups": max_backups})
    assert batch.backend.close.call_count == 1


def test_a_reopened_batch_is_not_retired_at_once(manager: BatchManager, clock: Mock) -> None:
    """A master that comes back to a retired batch has the full idle time again."""
    batch = begin(manager, "ann")
    clock.return_value += batch_manager._IDLE_SECONDS + 1
    asyncio.run(manager.poll())
    assert manager.open_batches() == []
    batch.open()
    asyncio.run(manager.poll())
    assert manager.open_batches() == [batch]


def test_a_batch_that_a_failed_request_left_closed_is_opened_again(manager: BatchManager) -> None:
    batch = begin(manager, "ann")
    batch.close()
    asyncio.run(manager.poll())
    assert manager.open_batches() == [batch]


def test_a_full_disk_does_not_end_the_polling(
    manager: BatchManager, clock: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Retiring a batch writes a file, which fails for both.  Each is scheduled for a retry."""
    batches = [begin(manager, "ann"), begin(manager, "bob")]
    clock.return_value += batch_manager._IDLE_SECONDS + 1
    monkeypatch.setattr(disk, "publish", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    asyncio.run(manager.poll())
    assert list(manager._retry_times) == batches
