"""A lab retires idle batches, and one batch's trouble does not stop the others."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Iterator
from contextlib import aclosing, closing
from pathlib import Path
from socket import socket
from unittest.mock import Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from pyboinc import disk
from pyboinc.backends import Backend, Counts
from pyboinc.errors import BackendError
from pyboinc.jobdir import RunRecord
from pyboinc.lab import batch_manager, lab_batch, project_process
from pyboinc.lab.account_manager import ComputerRequest, Role
from pyboinc.lab.assignment import ComputerAssigner
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.lab_batch import LabBatch
from pyboinc.lab.lab_server import ReverseProxy


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The clock by which batches measure how long they have been idle."""
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(lab_batch, "time", Mock(monotonic=clock))
    return clock


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BatchManager]:
    """A lab whose batches have one job each, which is done."""
    backend = Mock(Backend)
    backend.begin_batch.return_value = "1"
    backend.counts.return_value = Counts(total=1, done=1)
    monkeypatch.setattr(BatchManager, "_make_backend", Mock(return_value=backend))
    with closing(BatchManager(tmp_path, "http://127.0.0.1/", None)) as manager:
        yield manager


def begin(manager: BatchManager, person: str) -> LabBatch:
    """Begin a batch of this *person*."""
    batch = manager.get_or_create(person, "0" * 32)
    batch.begin(RunRecord(batch.token, "local", 1, "app.py"), {"compare": ""})
    return batch


def test_queued_jobs_are_sent_before_backup_instances(
    manager: BatchManager, monkeypatch: pytest.MonkeyPatch
):
    ann, bob = begin(manager, "ann"), begin(manager, "bob")
    projects = {batch: Mock(url=batch.person) for batch in (ann, bob)}
    monkeypatch.setattr(manager, "projects", lambda: projects)
    assigner = ComputerAssigner(manager, None)

    def may_fetch_from() -> list[str]:
        request = ComputerRequest("", "", "pc", "pc", 1, "", ("ann", "bob"), (), (), 0.0)
        return [each.url for each in assigner.assign(request) if each.role is not Role.FINISH]

    ann.counts, bob.counts = Counts(total=1, running=1), Counts(total=1, queued=1)
    assert may_fetch_from() == ["bob"]
    bob.counts = Counts(total=1, done=1)
    assert may_fetch_from() == ["ann"]


def test_changed_max_backups_restarts_the_batch(manager: BatchManager):
    batch = begin(manager, "ann")
    for max_backups in (None, 0, 0):
        batch.begin(batch.directory.run_record, {"compare": "", "max_backups": max_backups})
    assert batch.backend.close.call_count == 1


def test_a_reopened_batch_is_not_retired_at_once(manager: BatchManager, clock: Mock) -> None:
    """A master that comes back to a retired batch has the full idle time again."""
    batch = begin(manager, "ann")
    clock.return_value += batch_manager._IDLE_SECONDS + 1
    asyncio.run(manager._poll())
    assert manager.open_batches() == []
    batch.open()
    asyncio.run(manager._poll())
    assert manager.open_batches() == [batch]


def test_a_full_disk_does_not_end_the_polling(
    manager: BatchManager, clock: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A batch that cannot be marked as retired is tried again later, and the next has its turn."""
    batches = [begin(manager, "ann"), begin(manager, "bob")]
    clock.return_value += batch_manager._IDLE_SECONDS + 1
    monkeypatch.setattr(disk, "publish", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    asyncio.run(manager._poll())
    assert list(manager._retry_times) == batches


def test_a_helper_that_always_dies_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process that forks projects is not started again for ever."""
    monkeypatch.setattr(project_process, "_Helper", lambda: Mock(fork=Mock(return_value=None)))
    with socket() as commands, pytest.raises(BackendError, match="cannot start projects"):
        project_process.Forker().start("{}", commands)


def test_a_project_that_ends_during_a_request_is_unavailable() -> None:
    """Clients are told to come back later, and get no HTTP 500."""

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async def forward() -> None:
        project = await asyncio.start_server(hang_up, "127.0.0.1", 0)
        url = f"http://127.0.0.1:{project.sockets[0].getsockname()[1]}/"
        async with project, aclosing(ReverseProxy()) as proxy:
            await proxy.forward(make_mocked_request("POST", "/cgi"), url, {})

    with pytest.raises(web.HTTPServiceUnavailable):
        asyncio.run(forward())
