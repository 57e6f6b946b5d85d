"""The state shared by the scheduler, file transfers and web pages of a project with BOINC clients.

A *result* is one attempt at a job, named ``<batch>_<sequence>_<instance>``.  Input files have
equally guessable names, so each input's URL contains a secret that only the job's hosts learn.
"""

from __future__ import annotations

import re
import secrets
import sys
from hashlib import md5
from pathlib import Path
from urllib.parse import urljoin, urlsplit

from pyboinc.backends.causes import FirstErrors
from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.store import JobResult, StoredJob, workunit_id
from pyboinc.backends.served import app_versions, keys
from pyboinc.backends.served.accounts_and_hosts import Registry
from pyboinc.backends.served.addresses import Address
from pyboinc.backends.served.catalogue import Catalogue
from pyboinc.backends.served.scheduler_reply import FLOPS, Assignment, DownloadFile, OutputFile
from pyboinc.backends.served.transfers import FilePart
from pyboinc.config.limits import Limits
from pyboinc.disk import AppendLog
from pyboinc.jobdir.spool import read_input
from pyboinc.project import Outcome, Result, ServerState

OUTPUT_SUFFIX = "_r0"
"""Appended to a result's name to form the name of its output file."""

_RESULT_NAME_PATTERN = re.compile("([0-9]{1,9})_([0-9]{1,12})_([0-9]{1,9})", re.ASCII)


class ServedProject:
    """The project's URLs, accounts, downloadable files, and lookups of results and inputs."""

    def __init__(
        self,
        emulator: Emulator,
        first_errors: FirstErrors,
        state_folder: Path,
        spool: AppendLog,
        address: Address,
        max_output: int,
        app: str = "pyboinc",
        signing_key: Path | None = None,
    ) -> None:
        self.emulator = emulator
        self.first_errors = first_errors
        self.registry = Registry(emulator)
        self.is_private = address.is_private
        # The random name is stored, so that the URL stays the same across restarts.
        url_name = self.registry.load_or_store("word", f"pyboinc_{secrets.token_hex(4)}")
        self.path = f"/{url_name}/"
        self.url = urljoin(address.url, f"{url_name}/")
        self.local_url = urljoin(address.local_url, f"{url_name}/")
        self.name = f"PyBOINC {url_name.removeprefix('pyboinc_')}"
        self.state_folder = state_folder
        self.max_output = max_output
        self.certificates = keys.load_or_make_upload_certificates(
            state_folder / "local" / "keys" / "upload"
        )
        self.catalogue = Catalogue(state_folder, signing_key)
        self._spool = spool
        secrets_since = self.registry.load_or_store("secrets_since", repr(emulator.now()))
        self._secret_urls_since = float(secrets_since)
        self._add_app_versions(app)

    def _add_app_versions(self, app: str) -> None:
        """Offer the built versions of *app*, or the generated script if there are none."""
        built = app_versions.built_versions(self.state_folder.parent, app)
        for folder, version in built.items():
            self.catalogue.add_built_version(folder, version)
        if not built:
            self.catalogue.add_script(sys.executable if self.is_private else "", self.registry)

    @property
    def public_path(self) -> str:
        """The project's URL path as browsers see it, including any prefix added by a proxy."""
        return urlsplit(self.url).path

    def find_result(self, name: str) -> JobResult | None:
        """Return the result *name* with its job, or None; the caller must not modify them."""
        match = _RESULT_NAME_PATTERN.fullmatch(name)
        if match is None:
            return None
        batch, sequence, instance = map(int, match.groups())
        if batch != self.emulator.batch or sequence >= self.emulator.tally.total:
            return None
        job = self.emulator.job(workunit_id(batch, sequence))
        self.emulator.forget_job(job.workunit.id)  # so that lookups can't fill the job cache
        return JobResult(job, job.results[instance]) if instance < len(job.results) else None

    def make_assignment(self, job: StoredJob, result: Result, key: str) -> Assignment:
        """Describe *result* for a client whose app version trusts the signing key *key*.

        Raises :class:`~pyboinc.errors.RejectedArchive` if the code archive can't be signed.
        """
        return Assignment(
            result_name=result.name,
            deadline=result.report_deadline,
            inputs=(self.archive_file(job, key), self._input_file(job)),
            output=self._output_file(result),
            limits=Limits(
                delay_bound=job.workunit.delay_bound,
                memory=job.details.memory,
                disk=job.details.disk,
                fpops=estimated_fpops(job),
            ),
        )

    def _input_file(self, job: StoredJob) -> DownloadFile:
        data = self._read_input(job)
        name = f"{job.workunit.name}.in"
        return DownloadFile(
            name,
            f"download/{self.certificates.secret_for_input(name)}/{name}",
            size=len(data),
            md5=md5(data, usedforsecurity=False).hexdigest(),
            open_name="in",
        )

    def _output_file(self, result: Result) -> OutputFile:
        name = f"{result.name}{OUTPUT_SUFFIX}"
        return OutputFile(
            name,
            "file_upload_handler",
            max_size=self.max_output,
            certificate=self.certificates.make(name, self.max_output),
        )

    def archive_file(self, job: StoredJob, key: str) -> DownloadFile:
        """Return a job's code archive signed by *key*; raises ``RejectedArchive`` if impossible."""
        return self.catalogue.archive_file(
            self.emulator.archive_digest(job), job.details.slave, key
        )

    def _read_input(self, job: StoredJob) -> bytes:
        """Return a job's input; raises if it was altered on disk."""
        details = job.details
        return read_input(
            self._spool, details.sequence, details.offset, details.size, details.crc32
        )

    def find_input(self, name: str, secret: str) -> FilePart | None:
        """Locate the input file *name*; return None if it doesn't exist or *secret* is wrong."""
        workunit, _, extension = name.partition(".")
        first_result = self.find_result(f"{workunit}_0") if extension == "in" else None
        if first_result is None:
            return None
        job = first_result.job
        if secret:
            is_allowed = keys.same_secret(secret, self.certificates.secret_for_input(name))
        else:
            is_allowed = self._may_have_url_without_secret(job)
        if not is_allowed:
            return None
        self._read_input(job)  # verifies the checksum
        return FilePart(self._spool.path, job.details.offset, job.details.size)

    def _may_have_url_without_secret(self, job: StoredJob) -> bool:
        """Whether the job was sent by an older PyBOINC, whose input URLs had no secret."""
        return any(
            result.sent_time is not None and result.sent_time < self._secret_urls_since
            for result in job.results
        )


def may_be_reported(result: Result) -> bool:
    """Whether a host may report *result*: it is in progress, or overdue but unreported."""
    is_late = result.outcome == Outcome.NO_REPLY and result.received_time is None
    return result.server_state == ServerState.IN_PROGRESS or is_late


def estimated_fpops(job: StoredJob) -> float:
    """Return a job's estimated number of floating-point operations.

    Without an estimate from the user, the default is capped to fit in half of the delay bound.
    """
    fpops = job.details.fpops
    is_default = fpops == Limits().fpops
    return min(fpops, job.workunit.delay_bound / 2 * FLOPS) if is_default else fpops
