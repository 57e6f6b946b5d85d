"""Tracks a lab's batches: resumes them at startup, polls them, and retires the idle ones.

Each master's batch is identified by a random token.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from pyboinc import config, disk
from pyboinc.app_versions import built_platforms, bundled_modules, versions_in
from pyboinc.backends import Backend
from pyboinc.backends.finding import find_backend
from pyboinc.backends.served.attaching import ProjectAccess
from pyboinc.errors import ConfigurationError, PyboincError, RejectedRequest
from pyboinc.jobdir import JobDirectory
from pyboinc.lab.lab_batch import LabBatch, cancellation_file
from pyboinc.lab.project_process import Forker, ProjectBackend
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
    Jobs are cancelled if *is_invited* returns False for the name of their person.
    """

    def __init__(
        self,
        path: Path,
        url: str,
        real_project: RealProject | None,
        is_invited: Callable[[str], bool] = lambda person: True,
    ) -> None:
        self._is_invited = is_invited
        self._path = path
        self._url = url
        self._real_project = real_project
        self._forker = Forker()
        self._batches: dict[Path, LabBatch] = {}
        self._retry_times: dict[LabBatch, float] = {}
        self._app_directory = path / "apps" / _APP
        self.backend_for_new_batches = "local" if real_project is None else "boinc"
        self.ready = asyncio.Event()
        """Set once startup has tried to resume every batch on disk."""

    def get_or_create(self, person: str, token: str) -> LabBatch:
        """Return the batch of *person* with this *token*; a new one is not stored until begun."""
        if not _TOKEN.fullmatch(token):
            raise RejectedRequest("the token of a batch must be 32 hexadecimal digits")
        path = self._path / "people" / person / token
        if path not in self._batches:
            self._batches[path] = LabBatch(path, self._make_backend)
        return self._batches[path]

    def open_batches(self) -> list[LabBatch]:
        return [batch for batch in self._batches.values() if batch.backend is not None]

    def projects(self) -> dict[LabBatch, ProjectAccess]:
        """Return the lab's own projects that are accepting requests, keyed by batch."""
        return {batch: project for batch in self._batches.values() if (project := batch.project)}

    def retired_urls(self) -> set[str]:
        """Return the URLs of the projects from which clients should detach."""
        return {url for batch in self._batches.values() if (url := batch.retired_url)}

    def platforms_and_modules(self) -> dict[str, Any]:
        """Return the platforms and modules available to jobs (None if hosts use their own)."""
        modules: set[str] | None = None
        for version in versions_in(self._app_directory):
            manifest = self._app_directory / str(version) / "version.xml"
            if (included := bundled_modules(manifest.read_bytes())) is not None:
                modules = (modules or set()) | included
        return {
            "platforms": built_platforms(self._path, _APP),
            "modules": None if modules is None else sorted(modules),
        }

    def _make_backend(self, directory: JobDirectory, comparison: str) -> Backend:
        """Return a backend of the kind that the batch in *directory* started with."""
        max_backups = self._batches[directory.path].metadata.get("max_backups")
        if directory.run_record.backend == "boinc":
            if self._real_project is None:
                raise ConfigurationError(
                    "this batch is at a real BOINC project; restart the lab with --project DIR"
                )
            project = {"project_dir": str(self._real_project.directory)}
            if directory.run_record.project != project:  # for `--withdraw` while the lab is stopped
                directory.run_record.project = project
                directory.save(directory.run_record)
            settings = self._real_project.settings(directory.path, max_backups)
            return find_backend("boinc")(directory, settings)
        apps = directory.path / "apps"
        if not apps.is_symlink():
            apps.symlink_to(self._path / "apps")
        arguments = {
            "serve": "127.0.0.1:0",
            "signing_key": self._path / "keys" / "archive.pem",
            "max_backups": max_backups,
            "quiet": True,
        }
        settings = config.load(directory.path, arguments=arguments, environ={})
        return ProjectBackend(directory, settings, self._forker, self._url, comparison)

    async def run(self) -> None:
        """Resume the batches on disk, then poll all open batches until cancelled."""
        versions = versions_in(self._app_directory)
        for metadata_file in sorted(self._path.glob("people/*/*/.pyboinc/about.json")):
            path = metadata_file.parents[1]
            batch = self.get_or_create(path.parent.name, path.name)
            if batch.retired_url is None:
                await self._attempt(batch, batch.open)
        await self._poll()  # cancels withdrawn people's jobs before any computer can fetch one
        self.ready.set()
        while True:
            if (current := versions_in(self._app_directory)) != versions:
                versions = current  # `pyboinc lab DIR --with PACKAGE` has built new ones
                for batch in self.open_batches():
                    await batch.in_thread(_close_or_warn, batch)
                    await self._attempt(batch, batch.open)
            await self._poll()
            await asyncio.sleep(_POLL_SECONDS)

    async def _poll(self) -> None:
        for batch in self.open_batches():
            await self._attempt(batch, partial(self._poll_batch, batch))
            if batch.backend is not None and batch.idle_seconds > _IDLE_SECONDS:
                await self._attempt(batch, batch.retire)
        for batch, retry_time in list(self._retry_times.items()):
            if time.monotonic() > retry_time:
                del self._retry_times[batch]
                await self._attempt(batch, batch.open)

    def _poll_batch(self, batch: LabBatch) -> None:
        batch.poll()
        # `--withdraw` requests this too, but misses jobs that were being submitted at that moment.
        if batch.counts.total and not batch.is_finished and not self._is_invited(batch.person):
            disk.publish(cancellation_file(batch.directory.path), b"")
            batch.poll()

    async def _attempt(self, batch: LabBatch, method: Callable[[], object]) -> None:
        """Call a *method* of *batch*.  On failure, close the batch and open it again later."""
        try:
            await batch.in_thread(method)
        except (PyboincError, OSError) as error:
            log.error("batch %s of %s is paused: %s", batch.token, batch.person, error)
            self._retry_times[batch] = time.monotonic() + _RETRY_SECONDS
            await batch.in_thread(_close_or_warn, batch)

    def close(self) -> None:
        """Close all batches; clients and masters wait until the lab is started again."""
        for batch in list(self._batches.values()):
            _close_or_warn(batch)
        self._forker.close()


def _close_or_warn(batch: LabBatch) -> None:
    try:
        batch.close()
    except (PyboincError, OSError) as error:
        log.warning("batch %s was not closed cleanly: %s", batch.token, error)
