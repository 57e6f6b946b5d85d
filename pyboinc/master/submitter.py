"""Submits a batch's calls to the backend as jobs, and reissues jobs whose outcomes were lost.

The calls are read from the *spool*, the on-disk log of their inputs.  Submitting one twice does no
harm, because a job's name is derived from its place in the spool.  A run that only replays earlier
results submits nothing, unless a result turns out to be missing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pyboinc.backends import Backend
from pyboinc.disk import crash_point
from pyboinc.jobdir import JobDirectory
from pyboinc.master.uncalled import UncalledJobs, reissue_reruns

JOBS_PER_SUBMIT = 5_000
"""Creating a million jobs takes minutes; submitting in chunks lets hosts start on the first."""


class Submitter:
    """Submits the jobs of *directory*.  *show_progress* gets the counts so far and in total."""

    def __init__(
        self,
        directory: JobDirectory,
        backend: Backend,
        uncalled: UncalledJobs,
        show_progress: Callable[[int, int], None],
    ) -> None:
        self._directory = directory
        self._backend = backend
        self._uncalled = uncalled
        self._show_progress = show_progress
        self.is_deferred = False
        """Whether submitting was skipped, so that the backend may not know the jobs."""
        self._count = 0  # the jobs that were submitted or deferred

    def defer(self) -> None:
        """Submit nothing for now, because every outcome is already here."""
        self.is_deferred, self._count = True, len(self._directory.spool)
        # Keep hosts from starting on a later phase too: its slave may have changed.
        self._backend.all_is_handled()

    def submit_all(self) -> None:
        """Submit all calls made so far, and let hosts start."""
        directory, record = self._directory, self._directory.run_record
        self.is_deferred, self._count = False, len(directory.spool)
        crash_point("begin batch")
        batch = self._backend.begin_batch(record.token)
        if batch != record.batch:
            directory.name_batch(batch)
        must_update_old_jobs = record.reruns or record.withdrawn or record.replacements
        if not must_update_old_jobs:
            self._backend.start_early()
        crash_point("make jobs")
        self._submit_in_chunks(self._count)
        reissue_reruns(directory, self._backend)
        if record.withdrawn:  # do this first, or hosts would get jobs with the old limits
            self._uncalled.reissue_withdrawn(directory.collect_arrivals())
        directory.write_checkpoint()
        self._backend.start()

    def _submit_in_chunks(self, total: int) -> None:
        if total <= JOBS_PER_SUBMIT:
            self._backend.submit(0, total)
            return
        for first in range(0, total, JOBS_PER_SUBMIT):
            end = min(first + JOBS_PER_SUBMIT, total)
            self._backend.submit(first, end)
            self._show_progress(end, total)

    def submit_new(self) -> None:
        """Submit the calls that were made since the last submission, if any."""
        total = len(self._directory.spool)
        if total <= self._count:
            return
        if self.is_deferred:
            self.submit_all()
        else:
            crash_point("make jobs")
            self._backend.submit(self._count, total)
            self._count = total

    def reissue(self, jobs: Sequence[int]) -> None:
        """Have finished *jobs* done again, unless their outcomes have arrived meanwhile."""
        self._backend.begin_batch(self._directory.run_record.token)
        if self.is_deferred:  # the backend may have purged its jobs; submitting recreates them
            self._backend.submit(0, len(self._directory.spool))
            self.is_deferred = False
        self._backend.reissue(jobs, unless_there=True)
        self._backend.start()
