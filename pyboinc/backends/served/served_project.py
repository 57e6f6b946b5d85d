"""The served project as a whole: its address, accounts, programs and results.

The names of inputs are numbers, which anybody can guess.  So the URL of each input contains a
secret, which only the hosts learn that get the job.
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
from pyboinc.jobdir.spool_and_journal import read_input
from pyboinc.project import Outcome, Result, ServerState

_RESULT_NAME = re.compile("([0-9]{1,9})_([0-9]{1,12})_([0-9]{1,9})", re.ASCII)


class ServedProject:
    """What the scheduler, uploads, downloads and pages share."""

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
        self.path = f"/{self.registry.load_or_store('word', f'pyboinc_{secrets.token_hex(4)}')}/"
        self.url = urljoin(address.url, self.path.lstrip("/"))
        self.local_url = urljoin(address.local_url, self.path.lstrip("/"))
        self.name = f"PyBOINC {self.path.strip('/').removeprefix('pyboinc_')}"
        self.state_folder = state_folder
        self.max_output = max_output
        self.certificates = keys.load_or_make_upload_certificates(
            state_folder / "local" / "keys" / "upload"
        )
        self.catalogue = Catalogue(state_folder, signing_key)
        self._spool = spool
        secrets_since = self.registry.load_or_store("secrets_since", repr(emulator.now()))
        self._secret_urls_since = float(secrets_since)
        built = app_versions.built_versions(state_folder.parent, app)
        for folder, version in built.items():
            self.catalogue.add_built_version(folder, version)
        if not built:
            self.catalogue.add_script(sys.executable if self.is_private else "", self.registry)

    @property
    def public_path(self) -> str:
        """The path of the page for browsers; a proxy may have put something before our path."""
        return urlsplit(self.url).path

    def find_result(self, name: str) -> JobResult | None:
        """Return the result *name* with its job, only to be read; None if there is none."""
        match = _RESULT_NAME.fullmatch(name)
        if match is None:
            return None
        batch, sequence, instance = map(int, match.groups())
        if batch != self.emulator.batch or sequence >= self.emulator.tally.total:
            return None
        job = self.emulator.job(workunit_id(batch, sequence))
        self.emulator.forget_job(job.workunit.id)  # so that strangers can't fill the memory
        return JobResult(job, job.results[instance]) if instance < len(job.results) else None

    def make_assignment(self, job: StoredJob, result: Result, key: str) -> Assignment:
        """Return what a client is told about *result*, if its app version trusts *key*.

        Raises :class:`~pyboinc.errors.RejectedArchive` if the slave's archive can't be signed.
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
        name = f"{result.name}_r0"
        return OutputFile(
            name,
            "file_upload_handler",
            max_size=self.max_output,
            certificate=self.certificates.make(name, self.max_output),
        )

    def archive_file(self, job: StoredJob, key: str) -> DownloadFile:
        """Return the archive of a job's slave, signed by *key*.

        Raises :class:`~pyboinc.errors.RejectedArchive` if it can't be signed.
        """
        return self.catalogue.archive_file(
            self.emulator.archive_digest(job), job.details.slave, key
        )

    def _read_input(self, job: StoredJob) -> bytes:
        """Return the input of a workunit; raises if it has changed on the disk."""
        details = job.details
        return read_input(
            self._spool, details.sequence, details.offset, details.size, details.crc32
        )

    def find_input(self, name: str, secret: str) -> FilePart | None:
        """Return where the input *name* is; None if there is none, or if *secret* is wrong."""
        workunit, _, ending = name.partition(".")
        first_result = self.find_result(f"{workunit}_0") if ending == "in" else None
        if first_result is None:
            return None
        job = first_result.job
        if secret:
            is_allowed = keys.same_secret(secret, self.certificates.secret_for_input(name))
        else:
            is_allowed = self._may_have_url_without_secret(job)
        if not is_allowed:
            return None
        self._read_input(job)  # this raises if the input has changed
        return FilePart(self._spool.path, job.details.offset, job.details.size)

    def _may_have_url_without_secret(self, job: StoredJob) -> bool:
        """Whether a client may have got the job from an earlier version, which had no secrets."""
        return any(
            result.sent_time is not None and result.sent_time < self._secret_urls_since
            for result in job.results
        )


def may_be_reported(result: Result) -> bool:
    """Whether a host may report *result*: it is in progress, or was only late."""
    is_late = result.outcome == Outcome.NO_REPLY and result.received_time is None
    return result.server_state == ServerState.IN_PROGRESS or is_late


def estimated_fpops(job: StoredJob) -> float:
    """Return the estimated work of a job.

    If the user has given no estimate, the job should be done in half of its delay bound.
    """
    fpops = job.details.fpops
    is_default = fpops == Limits().fpops
    return min(fpops, job.workunit.delay_bound / 2 * FLOPS) if is_default else fpops
