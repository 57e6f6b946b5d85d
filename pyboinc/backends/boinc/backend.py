"""Runs the jobs of one job directory as a batch on a real BOINC project.

The *master* is the user's program, which submits jobs and handles their *outcomes* (outputs or
failure reports).  Outcomes arrive in the job directory's ``new/``.  A job's *sequence* is its
number within the batch, and a *slave* is the user's code that runs on volunteers' computers.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from pyboinc import disk
from pyboinc.backends import Attempt, Backend, Counts
from pyboinc.backends.boinc import app_versions, limit_updates, queries
from pyboinc.backends.boinc.archives import Archives
from pyboinc.backends.boinc.create_work import wait_for_create_work
from pyboinc.backends.boinc.database import READER_TIMEOUT_SECONDS, Database
from pyboinc.backends.boinc.job_maker import JobMaker
from pyboinc.backends.boinc.project import PYBOINC_SUBFOLDERS, find_project
from pyboinc.backends.boinc.queries import Batch, BatchTable
from pyboinc.backends.boinc.quorum_check import check_quorum
from pyboinc.backends.boinc.staging import write_shared_file
from pyboinc.backends.boinc.standstill import StandstillReporter
from pyboinc.backends.boinc.watch import BatchWatcher, has_outcome
from pyboinc.backends.causes import FirstErrors
from pyboinc.config import Settings
from pyboinc.errors import BackendError, CheckpointMismatch, JobDirectoryError
from pyboinc.jobdir import JobDirectory
from pyboinc.log import say

_POLL_SECONDS = 0.05
"""Seconds between checks for new outcomes while the master waits."""


class _OpenBatch(NamedTuple):
    """A batch in the project's database, with the objects that watch and create its jobs."""

    batch: Batch
    watcher: BatchWatcher
    maker: JobMaker


class BoincBackend(Backend):
    """The backend for a real BOINC project.

    Only a master calls :meth:`begin_batch`.  Commands such as ``pyboinc status`` skip it, and leave
    the project unchanged unless they call a method such as :meth:`cancel`.
    """

    def __init__(self, directory: JobDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._project = find_project(settings, directory.record)
        self._database = Database(self._project.login, READER_TIMEOUT_SECONDS)
        self._batches = BatchTable(self._database)
        self._standstill = StandstillReporter(self._database, self._project)
        self._archives = Archives(directory, self._project, settings.signing_key)
        self._batch_number = 0  # until the batch is begun
        self._is_master = False
        self._must_end_batch = False  # set if an earlier master failed to clean up
        self._jobs_made = 0
        self._reported_modules: list[str] = []
        self._written_counts: queries.OutcomeCounts | None = None
        self._cached_batch: _OpenBatch | None = None
        self.first_errors: list[str] = []

    # Beginning a batch and making its jobs.

    def check_settings(self) -> None:
        self._project.check_ready()
        check_quorum(self._project, self._settings.limits.quorum)
        if self._database.select_if_available("select 1"):  # skip the checks during an outage
            self._batches.app_id(self._project.app)
            self._batches.owner_id(self._settings.batch_user)

    def begin_batch(self, token: str) -> str:
        if not self._is_master:
            self._database.timeout = self._settings.project_timeout or math.inf
            self._project.check_ready()
            self._project.grant_write_access(self._directory.new)
            number = self._find_or_create_batch(f"pyboinc-{token}")
            if number != self._batch_number:
                self._batch_number, self._cached_batch = number, None
            self._write_registration([])
            wait_for_create_work(self._directory.state)
            self._is_master = True
        return str(self._batch_number)

    def _find_or_create_batch(self, name: str) -> int:
        number = self._batches.find(name)
        known_number = self._directory.batch_number
        if number is None and known_number:
            raise CheckpointMismatch(
                f"the project {self._project.root} does not know batch {known_number} of this job "
                "directory: it is another project, or its database is older than the directory. "
                "Name the right one with --project-dir, or start anew with --fresh"
            )
        if number is None:
            disk.crash_point("insert batch", name)
            description = f"{self._directory.run_record.program} in {self._directory.path}"
            number = self._batches.create(
                name, self._project.app, self._settings.batch_user, description
            )
        return number

    def platforms(self) -> tuple[list[str], bool]:
        """Return the platforms that jobs are sent to, and whether one job may go to several."""
        return self._batches.platforms(self._project.app)

    def _write_registration(self, imports: Sequence[str]) -> None:
        """Record the paths of new/ and of the job directory for the project's daemons.

        *imports* lists the third-party modules that the slaves import; `pyboinc doctor` reads it.
        """
        path = self._project.pyboinc_folder / "batches" / str(self._batch_number)
        text = f"{self._directory.new}\n{self._directory.path}\n"
        if imports:
            text += " ".join(imports) + "\n"
        data = os.fsencode(text)
        with disk.wrap_os_errors("write", path):
            if not path.is_file() or path.read_bytes() != data:
                disk.crash_point("register", self._batch_number)
                write_shared_file(path, data)
                disk.sync_directory(path.parent)

    def submit(self, first: int, last: int) -> None:
        batch, watcher, maker = self._open_batch()
        state = batch.state()
        jobs_made = max(self._jobs_made, self._directory.jobs_made)
        missing, outdated = maker.check_existing_jobs(first, last, jobs_made)
        maker.refuse_outputs(outdated)
        if first == 0:  # once per run is enough: limits don't change while a master runs
            limit_updates.update_limits(
                self._directory, self._database, batch.number, maker.quorum_check
            )
        has_new_jobs = bool(missing or outdated)
        if has_new_jobs:
            batch.update(state=queries.INIT)
            maker.make_jobs(missing)
            maker.make_jobs_again(outdated)
            self._cancel_workunits([workunit.id for workunit in outdated])
        self._jobs_made = max(self._jobs_made, last)
        self._report_missing_packages()
        if state == queries.RETIRED:  # by an earlier master, or by somebody on the web pages
            batch.wake_daemons()
        if has_new_jobs or state in (queries.INIT, queries.COMPLETE, queries.RETIRED):
            disk.crash_point("batch row", self._batch_number)
            batch.update(state=queries.IN_PROGRESS, njobs=self._jobs_made)
        watcher.count_and_deliver()

    def _report_missing_packages(self) -> None:
        """Warn about packages that the slaves import but no app version provides."""
        imports = sorted(self._archives.imports)
        if not imports:
            return
        self._write_registration(imports)
        project = self._project
        versions = app_versions.read_current_versions(self._database, project.root, project.app)
        missing = app_versions.modules_in_no_version(imports, versions)
        if missing and missing != self._reported_modules:
            self._reported_modules = missing
            slaves = sorted({self._archives.imports[name] for name in missing})
            commands = app_versions.commands_to_add_packages(
                missing, versions, project.setup_command
            )
            say(
                f"pyboinc: {' and '.join(slaves)} imports {', '.join(missing)}, which no app "
                "version of the project has, so jobs that need it fail on all computers: "
                f"{commands}"
            )

    def all_is_handled(self) -> None:
        """Make :meth:`close` clean up if files of the batch remain in the project."""
        number, folder = self._directory.batch_number, self._project.pyboinc_folder
        if any((folder / name / str(number)).exists() for name in PYBOINC_SUBFOLDERS):
            self._batch_number, self._must_end_batch = number, True

    def start(self) -> None:
        """Do nothing: the project's daemons and volunteers are already running."""

    def reissue(self, sequences: Sequence[int], unless_there: bool = False) -> None:
        batch, watcher, maker = self._open_batch()
        if unless_there:
            sequences = [job for job in sequences if not has_outcome(self._directory, job)]
        workunits = maker.find_finished(sorted(sequences))
        if unless_there:
            lost = [workunit for workunit in workunits if not maker.deliver_output_again(workunit)]
            watcher.deliver_failures([workunit for workunit in lost if workunit.error_mask])
            workunits = [workunit for workunit in lost if not workunit.error_mask]
        if workunits:
            maker.make_jobs_again(workunits)
            batch.update(state=queries.IN_PROGRESS)
        watcher.count_and_deliver()

    def use_archives(self, archives: Mapping[str, str]) -> None:
        self._archives.replacements = archives

    def withdraw(self, sequences: Sequence[int]) -> None:
        batch, watcher, _ = self._open_batch()
        workunits = batch.find_by_name(batch.latest_names(sequences))
        self._cancel_workunits([workunit.id for workunit in workunits if not workunit.finished])
        watcher.count_and_deliver()

    def cancel(self) -> int:
        wait_for_create_work(self._directory.state)
        batch, watcher, _ = self._open_batch()
        workunit_ids = batch.unfinished_ids()
        batch.update(state=queries.ABORTED)
        self._cancel_workunits(workunit_ids)
        record = self._directory.record
        if record is not None and record.abandoned:
            watcher.count_without_delivering()  # nobody needs the outcomes
        else:
            watcher.count_and_deliver()
        return len(workunit_ids)

    def _cancel_workunits(self, workunit_ids: Sequence[int]) -> None:
        if workunit_ids:
            disk.crash_point("cancel", self._batch_number)
            self._open_batch().batch.cancel(workunit_ids)

    # Progress.

    def wait(self, timeout: float) -> None:
        """Block until new/ changes or *timeout* seconds have passed."""
        watcher = self._open_batch().watcher
        last_change = self._new_folder_mtime()
        deadline = time.monotonic() + timeout
        while True:
            if watcher.poll():
                counts_changed = watcher.outcome_counts != self._written_counts
                self._standstill.check(self._batch_number, counts_changed or watcher.running > 0)
                if counts_changed:
                    self._written_counts = watcher.outcome_counts
                    self._write_progress(self.counts())
            if watcher.lost_outputs:
                workunits, watcher.lost_outputs = watcher.lost_outputs, []
                self.reissue([workunit.sequence for workunit in workunits], unless_there=True)
            remaining = deadline - time.monotonic()
            if remaining <= 0 or self._new_folder_mtime() != last_change:
                return
            time.sleep(min(_POLL_SECONDS, remaining))

    def _new_folder_mtime(self) -> int:
        """Return the modification time of new/ in nanoseconds, or 0 if it can't be read."""
        with suppress(OSError):
            return os.stat(self._directory.new).st_mtime_ns
        return 0

    def counts(self) -> Counts:
        """Return the batch's progress, combining the database's counts with handled outcomes."""
        if not self._batch_number and not self._directory.batch_number:
            return Counts()
        try:
            watcher = self._open_batch().watcher
            if not self._is_master:
                watcher.count_without_delivering()
        except BackendError as error:
            if self._is_master:
                raise
            say(f"pyboinc: {error}; shown is what has come into the job directory")
            return Counts.of_outcomes(self._directory)
        return self._combine_counts(watcher)

    def _combine_counts(self, watcher: BatchWatcher) -> Counts:
        """Reconcile the *watcher*'s last count with the outcomes that the master has handled."""
        outcomes, handled = watcher.outcome_counts, self._directory.journal.handled
        total = max(self._jobs_made, self._directory.jobs_made, outcomes.total)
        # The project purges rows some days after their outcomes were delivered.
        purged = max(0, total - outcomes.total) if watcher.has_counted else 0
        # A job that failed and then succeeded was handled twice, but is a single job.
        finished = min(total, max(len(handled), outcomes.done + outcomes.failed + purged))
        failed = handled.failures
        if len(handled) < total:  # otherwise the number of handled failures is exact
            failed = min(finished, max(failed, outcomes.failed))
        arriving = min(outcomes.arriving, total - finished)
        running = min(watcher.running, total - finished - arriving)
        queued = total - finished - running
        done = finished - failed
        return Counts(total, queued, running, done, failed, watcher.retries, arriving=arriving)

    def describe(self, name: str) -> tuple[Attempt, ...]:
        batch_id, _, sequence = name.partition("_")
        if batch_id != str(self._open_batch().batch.number) or not sequence.isdecimal():
            return ()
        return self._read_attempts(int(sequence))

    def _read_attempts(self, sequence: int) -> tuple[Attempt, ...]:
        batch, watcher, _ = self._open_batch()
        workunits = batch.find_by_name(batch.workunit_names(sequence))
        instances = batch.sent_instances([workunit.id for workunit in workunits])
        return watcher.make_attempts(sequence, instances)

    def last_trickle(self) -> tuple[str, float, str] | None:
        """Return the batch's latest trickle-up message as (result name, time, text), or None."""
        try:
            return self._open_batch().batch.last_trickle()
        except BackendError:
            return None

    def retried(self) -> Iterator[tuple[str, tuple[Attempt, ...]]]:
        batch = self._open_batch().batch
        # Query eagerly, so that a database error is raised here rather than during iteration.
        sequences = batch.jobs_with_failed_instances()
        return ((f"{batch.number}_{number}", self._read_attempts(number)) for number in sequences)

    def _open_batch(self) -> _OpenBatch:
        if self._cached_batch is None:
            batch = Batch(self._database, self._batch_number or self._directory.batch_number)
            self.first_errors = errors = FirstErrors()
            watcher = BatchWatcher(self._directory, self._project, batch, errors)
            maker = JobMaker(self._directory, self._project, batch, self._archives)
            self._cached_batch = _OpenBatch(batch, watcher, maker)
        return self._cached_batch

    # Ending.

    def close(self) -> None:
        """Save the batch's progress and close the database.  The batch can be resumed later."""
        self._database.timeout = READER_TIMEOUT_SECONDS
        if self._is_master or self._must_end_batch:
            # If this fails, the next master writes the final state.
            with suppress(BackendError, JobDirectoryError, OSError):
                self._write_final_state()
        self._is_master = self._must_end_batch = False
        self._cached_batch = None
        self._database.close()

    def _write_final_state(self) -> None:
        """Retire the batch if it is fully handled or abandoned; otherwise save its progress."""
        record, watcher = self._directory.record, self._open_batch().watcher
        if not watcher.has_counted:
            watcher.count_without_delivering()
        handled, total = len(self._directory.journal.handled), len(self._directory.spool)
        counts = self.counts()
        if total and handled >= total:
            self._retire(queries.RETIRED, counts)
        elif record is not None and record.abandoned:
            self._retire(queries.ABORTED, counts)
        elif total and watcher.outcome_counts.total:
            self._write_progress(counts)

    def _write_progress(self, counts: Counts) -> None:
        """Save the progress in the batch's row, where the project's web pages read it."""
        counts = counts.as_known()
        self._open_batch().batch.update(
            fraction_done=(counts.done + counts.failed) / max(1, counts.total),
            nerror_jobs=counts.failed,
        )

    def _retire(self, state: int, counts: Counts) -> None:
        """Write the final *state* into the batch's row, and remove its files from the project."""
        batch, _, maker = self._open_batch()
        disk.crash_point("retire batch", batch.number)
        if state == queries.RETIRED:
            progress = {"fraction_done": 1.0, "completion_time": int(time.time())}
        else:
            progress = {"fraction_done": counts.done / max(1, counts.total)}
        batch.update(state=state, nerror_jobs=counts.failed, **progress)
        for folder in ("batches", "failed"):
            disk.remove(self._project.pyboinc_folder / folder / str(batch.number))
        disk.remove(maker.refusals_file)
        disk.remove_tree(self._project.pyboinc_folder / "kept" / str(batch.number))
        self._archives.release(batch.number)
