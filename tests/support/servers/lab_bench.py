"""Runs a lab's scheduler and batches in the test process, with a fake clock and no HTTP."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from hashlib import sha256
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from job_hosts.fake_client import FakeClient

from pyboinc.config.limits import Limits
from pyboinc.jobs.jobdir import RunRecord
from pyboinc.lab.server.admin import administration
from pyboinc.lab.server.batch_manager import BatchManager
from pyboinc.lab.server.hosted_batch import Hosting
from pyboinc.lab.server.hosts import attachments, computers
from pyboinc.lab.server.hosts.account_manager import Schedule
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.lab.server.lab_project import LabProject
from pyboinc.lab.server.monitoring import monitor, status
from pyboinc.lab.server.scheduler import LabScheduler
from pyboinc.server.addresses import Address
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.scheduler.protocol.scheduler_reply import SchedulerReply, write_reply
from pyboinc.server.scheduler.protocol.scheduler_request import parse_request
from pyboinc.server.web.pages import Pages
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from servers.served_bench import answer_upload
from servers.served_masters import install_keys, square

URL = "http://127.0.0.1:8080/"
ARCHIVE = uncompressed_zip({"app_slave.py": b"pass\n"})


class LabBench:
    """The lab in *path*.  Its time is :attr:`now`, which passes only in :meth:`wait`."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path = path
        self.now = time.time()
        self.password = "password"
        self.invited = {"ann": "first", "bob": "second"}
        monkeypatch.setattr(BatchJobs, "now", lambda _: self.now)
        clock = Mock(time=lambda: self.now, monotonic=lambda: self.now)
        for module in (administration, attachments, computers, monitor, status):
            monkeypatch.setattr(module, "time", clock)
        install_keys(path)
        self._runner = asyncio.Runner()
        self._clients = 0
        self._batch_numbers = count()
        self._open()

    def _open(self) -> None:
        self.project = LabProject(self.path, Address("127.0.0.1", 8080), lambda: self.password)
        self.batches = BatchManager(self.path, Hosting(self.project, Mock(), Mock()), None)
        self.scheduler = LabScheduler(self.project, self.batches, lambda: self.invited)
        self.call(self.project.software.refresh)
        self._runner.run(self.batches.resume())
        parts = self.path, self.project, self.batches
        self.administration = administration.Administration(*parts, Schedule())
        self._monitor = monitor.Monitor(*parts)
        self._monitor.start()

    def restart(self) -> None:
        self._runner.run(self.batches.close())
        self.project.close()
        self._open()

    def close(self) -> None:
        self._runner.run(self.batches.close())
        self.project.close()
        self._runner.close()

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call *function* in the project's thread."""
        return self.project.thread.submit(function, *arguments).result()

    def wait(self, seconds: float = 1.0) -> None:
        """Let time pass, and do what the lab does every second."""
        self.now += seconds
        self._runner.run(self.batches.poll())
        self.call(self._monitor.review)
        self.call(self.scheduler.review)

    def status(self) -> status.LabStatus:
        return self._runner.run(self.administration.status.read())

    def administer(self, action: str, target: str = "") -> str:
        return self._runner.run(
            self.administration.perform(administration.Action(action), target, "somebody")
        )

    def submit(self, person: str, jobs: int, max_output: int = 100_000, **limits: Any) -> LabBatch:
        """Start a batch for the user *person*, with *jobs* jobs."""
        batch = self.batches.get_or_create(person, f"{next(self._batch_numbers):08x}" * 4)
        record = RunRecord(batch.token, "local", 1, "app.py", max_output=max_output)
        record.limits = Limits(**limits).asdict()

        def store() -> None:
            batch.begin(record, {"compare": "", "program": "app.py", "folder": "job"})
            directory = batch.directory
            digest = sha256(ARCHIVE).hexdigest()
            directory.archives.add(digest, ARCHIVE)
            for _ in range(jobs):
                directory.spool.append("app_slave.py", digest, 1, {}, b"an input")
            directory.spool.sync()
            directory.journal.commit_calls(phase=1, call_count=jobs)
            batch.backend.submit(0, jobs)
            directory.write_checkpoint()

        self.call(store)
        self._runner.run(batch.make_jobs())
        self.wait(0.0)
        return batch

    def client(self, **fields: Any) -> FakeClient:
        """A new computer, with the current account key."""
        self._clients += 1
        fields = {"cpid": f"{self._clients:032x}", "domain_name": f"pc{self._clients}", **fields}
        return FakeClient(self.project.account_keys.current(), self._post, **fields)

    def host(self, client: FakeClient) -> Any:
        return self.project.computers.registry.hosts[client.hostid]

    def answer(self, body: bytes) -> SchedulerReply:
        """Answer the scheduler request with this *body*."""
        request = replace(parse_request(body), address="127.0.0.1")
        reply = SchedulerReply(f"{URL}{self.project.name}/", "lab")
        return self.call(lambda: self.scheduler.stage_answer(request, reply)())

    def _post(self, url: str, body: bytes) -> bytes:
        if url == "cgi":
            return write_reply(self.answer(body))

        async def chunks() -> AsyncIterator[bytes]:
            yield body

        batch = self.batches.find(url.split("/")[-2])
        uploads = batch.hosted.routes["file_upload_handler"].handler.__self__._uploads
        return self._runner.run(answer_upload(uploads, chunks()))


def finish_tasks(client: FakeClient, elapsed: float = 0.2) -> None:
    """Upload the outputs of all tasks, which the *client* reports with its next request."""
    for name, task in client.tasks.items():
        client.finish(name, square(task.sequence), elapsed)


def fetch_results(batch: LabBatch, pattern: str = "*") -> None:
    """Move outcomes from ``new/`` to ``old/``, as the lab does when a master has received them."""
    for path in list(batch.directory.new.glob(pattern)):
        path.rename(batch.directory.old / path.name)


def tasks_of(batch: LabBatch, client: FakeClient) -> list[str]:
    """The names of the tasks of *batch* that *client* holds."""
    return [name for name in client.tasks if name.startswith(batch.name)]


def pages_of(batch: LabBatch) -> Pages:
    """Return the object that serves the web pages of *batch*.

    ``batch.hosted`` is the part of a batch that runs its jobs in the lab's own project, rather than
    at a full BOINC server.  It also has the batch's web routes.
    """
    return batch.hosted.routes["api/batch"].handler.__self__


UPTIME = (
    "<time_stats><total_duration>{}</total_duration>"
    "<total_active_duration>{}</total_active_duration></time_stats>"
)


def finish_all(client: FakeClient, elapsed: float = 0.2) -> None:
    for name, task in client.tasks.items():
        client.finish(name, square(task.sequence), elapsed)
