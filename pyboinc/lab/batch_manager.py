"""Tracks a lab's batches: resumes them at startup, polls them, and closes the idle ones.

A batch is the set of jobs from one user's program (its *master*), identified by a random token.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from pyboinc import config
from pyboinc.app.versions import built_for, modules_in, versions_in
from pyboinc.backends import Backend
from pyboinc.backends.finding import find_backend
from pyboinc.backends.served.archive_signing import ArchiveSigner
from pyboinc.errors import ConfigurationError, PyboincError, RejectedRequest
from pyboinc.jobdir import JobDirectory
from pyboinc.lab.lab_batch import LabBatch, read_metadata
from pyboinc.lab.project_process import Forker, LabProject
from pyboinc.lab.real_project import RealProject
from pyboinc.log import log

_POLL_SECONDS = 1.0

_IDLE_SECONDS = 600.0
"""How long a finished batch stays open, in case its master submits more jobs."""

_RETRY_SECONDS = 60.0
"""How long to wait before a batch is opened again after an error."""

_APP = "pyboinc"
_TOKEN = re.compile("[0-9a-f]{32}", re.ASCII)


class BatchManager:
    """The batches of the lab whose directory is *path* and whose public address is *url*.

    New batches go to *real_project* if it is given; otherwise each gets a project of its own.
    """

    def __init__(self, path: Path, url: str, real_project: RealProject | None) -> None:
        self._path = path
        self._url = url
        self._real_project = real_project
        self._forker = Forker()
        self._batches: dict[Path, LabBatch] = {}
        self._idle_since: dict[LabBatch, float] = {}
        self._retry_times: dict[LabBatch, float] = {}
        self._app_folder = path / "apps" / _APP
        self.ended_urls: set[str] = set()
        """The project URLs of batches that are over."""
        self.ready = asyncio.Event()
        """Set once startup has tried to resume every batch on disk."""
        ArchiveSigner(path / "bundles", path / "keys", None)  # creates keys/archive.pem

    def get(self, person: str, token: str) -> LabBatch:
        """Return the batch of *person* with this *token*, creating the object if necessary."""
        if not _TOKEN.fullmatch(token):
            raise RejectedRequest("this is no batch")
        folder = self._path / "people" / person / token
        if folder not in self._batches:
            backend_name = "local" if self._real_project is None else "boinc"
            self._batches[folder] = LabBatch(folder, backend_name, self._open_backend)
        return self._batches[folder]

    def open_batches(self) -> list[LabBatch]:
        """Return the batches that are currently open, oldest first."""
        return [batch for batch in self._batches.values() if batch.backend is not None]

    def projects(self) -> dict[LabBatch, LabProject]:
        """Return the lab's own projects that are accepting requests, keyed by batch."""
        return {batch: project for batch in self._batches.values() if (project := batch.project)}

    def slave_environment(self) -> dict[str, Any]:
        """Return the platforms and modules available to jobs (None if hosts use their own)."""
        modules: set[str] | None = None
        for version in versions_in(self._app_folder):
            included = modules_in((self._app_folder / str(version) / "version.xml").read_bytes())
            if included is not None:
                modules = (modules or set()) | included
        return {
            "platforms": built_for(self._path, _APP),
            "modules": None if modules is None else sorted(modules),
        }

    def _open_backend(self, directory: JobDirectory, metadata: Mapping[str, Any]) -> Backend:
        """Open the backend of the batch in *directory*, of the kind that the batch started with."""
        if directory.run_record.backend == "boinc":
            if self._real_project is None:
                raise ConfigurationError(
                    "this batch is at a real BOINC project; start the lab with --project DIR again"
                )
            settings = self._real_project.settings(directory.path)
            return find_backend("boinc")(directory, settings)
        apps = directory.path / "apps"
        if not apps.is_symlink():
            apps.symlink_to(self._path / "apps")
        arguments = {
            "serve": "127.0.0.1:0",
            "signing_key": self._path / "keys" / "archive.pem",
            "quiet": True,
        }
        settings = config.load(directory.path, arguments=arguments, environ={})
        return LabProject(directory, settings, self._forker, self._url, metadata["compare"])

    async def run(self) -> None:
        """Resume the batches on disk, then poll all open batches until cancelled."""
        versions = versions_in(self._app_folder)
        await self._resume()
        self.ready.set()
        while True:
            if (current := versions_in(self._app_folder)) != versions:
                versions = current  # `pyboinc lab DIR --with PACKAGE` has built new ones
                for batch in self.open_batches():
                    await batch.run(batch.close)
                    await self._run_or_close(batch, batch.open)
            for batch in self.open_batches():
                await self._run_or_close(batch, batch.poll)
                if self._track_idle_time(batch) > _IDLE_SECONDS:
                    self.ended_urls.add(await batch.run(batch.end))
            for batch, retry_time in list(self._retry_times.items()):
                if time.monotonic() > retry_time:
                    del self._retry_times[batch]
                    await self._run_or_close(batch, batch.open)
            await asyncio.sleep(_POLL_SECONDS)

    async def _resume(self) -> None:
        """Open every batch on disk that is not marked as over."""
        for record in sorted(self._path.glob("people/*/*/.pyboinc/run.json")):
            folder = record.parents[1]
            metadata = read_metadata(folder)
            if metadata.get("is_over"):
                self.ended_urls.add(metadata["url"])
            else:
                batch = self.get(folder.parent.name, folder.name)
                await self._run_or_close(batch, batch.open)

    async def _run_or_close(self, batch: LabBatch, method: Callable[[], None]) -> None:
        """Run a *method* of *batch*.  On failure, close the batch and schedule a retry."""
        try:
            await batch.run(method)
        except (PyboincError, OSError) as error:
            log.error("batch %s of %s can't go on now: %s", batch.token, batch.person, error)
            self._retry_times[batch] = time.monotonic() + _RETRY_SECONDS
            await batch.run(batch.close)

    def _track_idle_time(self, batch: LabBatch) -> float:
        """Record whether *batch* is without work, and return for how many seconds it has been."""
        if batch.counts.total and not batch.is_over:  # a refused program never has any jobs
            self._idle_since.pop(batch, None)
            return 0.0
        since = self._idle_since.setdefault(batch, time.monotonic())
        return time.monotonic() - since

    def close(self) -> None:
        """Close all batches; clients and masters wait until the lab is started again."""
        for batch in list(self._batches.values()):
            try:
                batch.close()
            except (PyboincError, OSError) as error:
                log.warning("%s was not closed: %s", batch.token, error)
        self._forker.close()
