"""Stores the verdicts on hosts' jobs and calls, so that a later run decides in the same way.

A later run cannot repeat a review, because the user's files may have changed by then.
"""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.text_log import TextLog
from pyboinc.pools.cache.stored_jobs import read_archive
from pyboinc.pools.program_calls import CallVerdict
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports

if TYPE_CHECKING:
    from pyboinc.pools.remote.results.sent_jobs import SentJob, SentJobs

_WORDS = {CallVerdict.ACCEPT: "kept", CallVerdict.RESEND: "resent"}
_VERDICTS = {word: verdict for verdict, word in _WORDS.items()}


class ReviewLog:
    """The log of verdicts in the job *directory*.  Jobs are identified by their sequence."""

    def __init__(self, directory: JobDirectory) -> None:
        self._directory = directory
        self._log = TextLog(directory.paths.reviews)
        self._is_for_hosts: dict[str, bool] = {}  # by archive

    def was_sent(self, sequence: int) -> bool:
        """Whether the job was packed for hosts, in this run or an earlier one."""
        archive = self._directory.spool.call(sequence).bundle
        if archive not in self._is_for_hosts:
            manifest = read_archive(self._directory.bundle_path(archive)).manifest
            self._is_for_hosts[archive] = "needs" in manifest  # local archives lack this entry
        return self._is_for_hosts[archive]

    def sent_job(self, sequence: int) -> SentJob | None:
        """Return what was sent for a job, or None if it was a local job."""
        # Once any job is known to have been sent, the code for hosts may as well be loaded.
        may_be_sent = any(self._is_for_hosts.values()) or self.was_sent(sequence)
        return self._sent_jobs.get(sequence) if may_be_sent else None

    @cached_property
    def _sent_jobs(self) -> SentJobs:
        with unshadowed_imports():  # a local pool loads no code for hosts
            from pyboinc.pools.remote.results.sent_jobs import SentJobs

        return SentJobs(self._directory)

    def lacks_confirmation(self, sequence: int) -> bool:
        """Whether an earlier release has sent the job during a trial that has not confirmed it."""
        archive = self._directory.bundle_path(self._directory.spool.call(sequence).bundle)
        was_provisional = read_archive(archive).manifest["needs"].get("awaits_trial", False)
        return was_provisional and self._log.get(self._key(sequence)) != "confirmed"

    def verdict_on(self, sequence: int, position: int) -> CallVerdict | None:
        """Return the final verdict on the call at *position* in a job, if there is one."""
        return _VERDICTS.get(self._log.get(f"{self._key(sequence)} {position}"))

    def set_verdict(self, sequence: int, position: int, verdict: CallVerdict) -> None:
        self._log.set(f"{self._key(sequence)} {position}", _WORDS[verdict])

    def _key(self, sequence: int) -> str:
        """Return a job's key in the log.  A new batch reuses sequences, so add the batch's ID."""
        return f"{self._directory.run_record.token[:8]} {sequence}"
