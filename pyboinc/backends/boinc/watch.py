"""Polls a project for one batch: delivers failures, detects lost outputs, and counts jobs.

The *master* (the user's program) reads each job's *outcome*, an output or a failure report, from
new/ in its job directory.  The project's assimilator puts outputs there.  For a failure it only
appends a line to ``<project>/pyboinc/failed/<batch>`` (not on servers older than 2024, which don't
tell it the batch); the error messages are in the database.  To keep waiting cheap, the master
checks

* several times a second: the modification time of new/ and the size of the failure file;
* once a second: the batch's row, to see whether it was aborted.  Further queries run only if this
  one succeeds, so that polling does not block while the database is down;
* occasionally: all rows of the batch, to count them.  This is slow for a large batch, so it is
  limited to 2% of the time, but runs at least every 30 seconds.

The master assumes that an outcome is lost if it was counted but is not in new/.  So the order
matters: count the rows, deliver their outcomes to new/, and only then publish the new counts.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from pyboinc import disk
from pyboinc.backends import GIVEN_UP, Attempt, failure_to_bytes
from pyboinc.backends.boinc.failures import add_limit_message, make_attempt, make_failure
from pyboinc.backends.boinc.project import Project, distinct_result_column
from pyboinc.backends.boinc.queries import (
    ABORTED,
    RETIRED,
    Batch,
    InstanceRow,
    OutcomeCounts,
    Workunit,
)
from pyboinc.backends.boinc.workunit_names import parse_workunit
from pyboinc.backends.causes import FirstErrors, cause_of_end
from pyboinc.backends.jobs import OUTPUTS_DIFFER, mark_uncompared_as_success, outputs_differ
from pyboinc.config.limits import Limits
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import ERROR, OUTPUT, JobDirectory
from pyboinc.jobdir.ownership import OUTCOME_NAME
from pyboinc.project.states import ErrorMask

POLL_SECONDS = 1.0
"""Seconds between two checks of the batch's state in the database."""

MAX_COUNTING_SHARE = 0.02
"""The fraction of time spent counting workunits.  Checking their results has an equal budget."""

MAX_PAUSE_SECONDS = 30.0
"""The longest time between two counts, even if the last one was slow."""

ACTIVE_HOST_SECONDS = 7 * 86400.0
"""A host that has not asked for work for this long is assumed to have left the project."""

NEW_HOST_WAIT_SECONDS = 600.0
"""How long a job that all hosts have tried waits for a new host."""

_FAILURES_PER_QUERY = 50
"""Kept small, because each failed job may have a dozen results with 64 KB of stderr each."""

_BYTES_PER_WRITE = 1 << 24
"""Failure reports are buffered up to this size, because each write syncs the disk."""

_MAX_ERRORS_CHECKED = 20
"""How many recent errors are searched for causes that have not been reported yet."""

_MAX_READ_BYTES = 1 << 20


class BatchWatcher:
    """Polls the project for the state of one batch, and delivers failures to its master."""

    def __init__(
        self, directory: JobDirectory, project: Project, batch: Batch, first_errors: FirstErrors
    ) -> None:
        self._directory = directory
        self._project = project
        self._batch = batch
        self._failure_lines = FileTail(project.pyboinc_folder / "failed" / str(batch.number))
        self._kept_folder = project.pyboinc_folder / "kept" / str(batch.number)
        self._first_errors = first_errors
        self._next_poll = 0.0
        self._next_count = 0.0
        self._next_instance_check = 0.0
        self._batch_has_ended = False  # aborted or retired
        self.lost_outputs: list[Workunit] = []
        """Workunits that succeeded but whose output is gone.  The backend drains this list."""
        self.outcome_counts = OutcomeCounts()
        """The result of the last count."""
        self.has_counted = False
        self.running = self.retries = 0
        """How many jobs have a running instance, and how many instances were retries."""

    def poll(self) -> bool:
        """Run the checks that are due; return whether ``outcome_counts`` was refreshed."""
        self._deliver_reported_failures()
        now = time.monotonic()
        if now < self._next_poll:
            return False
        self._next_poll = now + POLL_SECONDS
        self._fetch_kept_outputs()
        state = self._batch.state_if_available()
        if state is None:
            return False
        self._cancel_if_ended(state)
        if now >= self._next_instance_check:
            self._check_instances()
        if now < self._next_count:
            return False
        self.count_and_deliver()
        return True

    def _cancel_if_ended(self, state: int) -> None:
        """Cancel all jobs if somebody has aborted or retired the batch on the web pages."""
        has_ended = state in (ABORTED, RETIRED)
        if has_ended == self._batch_has_ended:
            return
        self._batch_has_ended = has_ended
        self._next_count = 0.0
        if has_ended:
            # "Retire" on the web pages cancels only unsent jobs, and does not tell the daemons.
            self._batch.cancel(self._batch.unfinished_ids())
            self._batch.wake_daemons()

    def _fetch_kept_outputs(self) -> None:
        """Collect the outputs that the assimilator set aside when it could not write to new/."""
        names = sorted(filter(OUTCOME_NAME.fullmatch, disk.listing_if_any(self._kept_folder)))
        for name in names:
            paths = (self._directory.new / name, self._directory.old / name)
            if any(os.path.lexists(path) and not path.is_dir() for path in paths):
                disk.remove(self._kept_folder / name)
            else:
                with suppress(FileNotFoundError):  # another process has taken it
                    disk.move("take kept", self._kept_folder / name, self._directory.new / name)
        if names:
            disk.sync_directory(self._directory.new)

    # Failures.

    def _deliver_reported_failures(self) -> None:
        """Deliver the failures that the assimilator has reported since the last call.

        The assimilator also reports workunits that succeeded without an output.  Those are added to
        ``lost_outputs``.
        """
        while lines := self._failure_lines.read_new_lines():
            failed = []
            for workunit in self._find_reported_workunits(lines):
                if not self._needs_outcome(workunit):
                    continue
                if workunit.error_mask:
                    failed.append(workunit)
                else:
                    self.lost_outputs.append(workunit)
            self.deliver_failures(failed)

    def _find_reported_workunits(self, lines: Sequence[bytes]) -> Iterator[Workunit]:
        """Yield the workunits in *lines* that were given up, or succeeded without an output."""
        reported = [workunit for workunit in map(self._parse_failure_line, lines) if workunit]
        without_output = {workunit.id for workunit in reported if not workunit.error_mask}
        # Prefer the database row, which is newer; fall back on the line if the row was purged.
        by_id = {workunit.id: workunit for workunit in reported}
        for row in self._batch.find_by_id(list(by_id)):
            by_id[row.id] = row
        for workunit in by_id.values():
            has_output = workunit.succeeded and workunit.id not in without_output
            if workunit.finished and not has_output:
                yield workunit

    def _parse_failure_line(self, line: bytes) -> Workunit | None:
        """Return the workunit that a line reports, or None if the line is damaged."""
        words = line.decode("ascii", "replace").split()
        if len(words) != 3 or not words[1].isdecimal() or not words[2].isdecimal():
            return None
        name, workunit_id, error_mask = words[0], int(words[1]), int(words[2])
        job = parse_workunit(name)
        if job is None or job.batch != self._batch.number:
            return None
        succeeded = error_mask == 0
        return Workunit(workunit_id, job.sequence, job.reissue_number, succeeded, error_mask)

    def deliver_failures(self, workunits: Sequence[Workunit]) -> None:
        """Write a failure report to new/ for each of the *workunits*, which were given up.

        A job that succeeded after it was given up still counts as failed, because BOINC's file
        deleter removes its output immediately.
        """
        failures: dict[int, bytes] = {}
        for start in range(0, len(workunits), _FAILURES_PER_QUERY):
            page = workunits[start : start + _FAILURES_PER_QUERY]
            rows = self._batch.sent_instances([workunit.id for workunit in page])
            for workunit in page:
                instances = [row for row in rows if row.workunit_id == workunit.id]
                attempts = self.make_attempts(workunit.sequence, instances)
                self._record_final_errors(workunit.sequence, attempts)
                failures[workunit.sequence] = self._serialize_failure(workunit, attempts)
            if sum(map(len, failures.values())) > _BYTES_PER_WRITE:
                self._directory.deliver_all(failures)
                failures.clear()
        self._directory.deliver_all(failures)

    def _record_final_errors(self, sequence: int, attempts: Sequence[Attempt]) -> None:
        """Record the errors of a job that was given up, for the progress display."""
        name = f"{self._batch.number}_{sequence}"
        for attempt in attempts:
            self._record_error(f"{name}_{attempt.instance}{GIVEN_UP}", attempt)
        if outputs_differ(attempts):
            self._first_errors.note(f"{name}{GIVEN_UP}", OUTPUTS_DIFFER)

    def _serialize_failure(self, workunit: Workunit, attempts: Sequence[Attempt]) -> bytes:
        """Return the content of the ``.error`` file for a job that was given up."""
        limits, own_limits = self._job_limits(workunit.sequence)
        failure = make_failure(
            workunit.sequence,
            f"{self._batch.number}_{workunit.sequence}",
            workunit.error_mask,
            attempts,
            limits=limits,
            own_limits=own_limits,
            is_purged=workunit.archive is None,
        )
        return failure_to_bytes(failure)

    def make_attempts(self, sequence: int, instances: Sequence[InstanceRow]) -> tuple[Attempt, ...]:
        """Convert the result rows of job number *sequence* into :class:`Attempt` objects."""
        if not instances:
            return ()
        limits, own_limits = self._job_limits(sequence)
        attempts = [add_limit_message(make_attempt(row), limits, own_limits) for row in instances]
        return mark_uncompared_as_success(attempts, limits.quorum)

    def _job_limits(self, sequence: int) -> tuple[Limits, Collection[str]]:
        """Return the limits of a job, and the names of those that the program has set."""
        own_limits = self._directory.spool.call(sequence).limits
        record = self._directory.run_record
        return Limits(**record.limits).replace(**own_limits), {
            *own_limits,
            *record.limits_in_program,
        }

    def _needs_outcome(self, workunit: Workunit) -> bool:
        """Return whether the master still needs an outcome of this workunit."""
        # The master handles jobs from `pyboinc rerun` itself.
        for ranges in self._directory.run_record.reruns.values():
            if any(start <= workunit.sequence < start + count for start, count in ranges):
                return False
        is_latest = self._batch.is_latest(workunit)
        is_in_spool = workunit.sequence < len(self._directory.spool)
        return is_latest and is_in_spool and not has_outcome(self._directory, workunit.sequence)

    def _record_latest_errors(self) -> None:
        """Record why the most recent results failed, even if their jobs will be retried."""
        if self._first_errors.is_full:
            return
        for instance in self._batch.latest_failed_instances(_MAX_ERRORS_CHECKED):
            workunit_name, _, _ = instance.name.rpartition("_")
            job = parse_workunit(workunit_name)
            if job is None or job.sequence >= len(self._directory.spool):
                continue
            if not self._batch.is_latest(job) or has_outcome(self._directory, job.sequence):
                continue
            (attempt,) = self.make_attempts(job.sequence, [instance])
            self._record_error(instance.name.removeprefix("pyb_"), attempt)

    def _record_error(self, result_name: str, attempt: Attempt) -> None:
        if cause := cause_of_end(attempt.stderr, attempt.exit_status, attempt.signal):
            self._first_errors.note(result_name, cause)

    def _give_up_jobs_tried_everywhere(self) -> None:
        """Give up jobs that every host has tried, because their retries would wait forever.

        Until a job is given up, its results are moved to the back of the feeder's queue.  That also
        applies to other batches, whose masters may no longer be running.
        """
        try:
            distinct_column = distinct_result_column(self._project.read_config())
        except ConfigurationError:
            return  # somebody is editing config.xml; it is read again at the next check
        if distinct_column is not None:
            active_since = time.time() - ACTIVE_HOST_SECONDS
            workunit_ids = self._batch.ids_tried_by_all_hosts(
                distinct_column, active_since, NEW_HOST_WAIT_SECONDS
            )
            self._batch.cancel(workunit_ids, ErrorMask.COULDNT_SEND_RESULT)
            self._batch.offer_tried_results_last(self._project.app, distinct_column, active_since)

    # Counting.

    def count_and_deliver(self) -> None:
        """Count delivered outcomes, and deliver failures that have not reached the master."""
        counts = self._count_outcomes(only_delivered=True)
        self._fetch_kept_outputs()
        self._deliver_reported_failures()
        if counts.failed > self.outcome_counts.failed:
            for page in self._batch.read_pages(only_failed=True):
                self.deliver_failures([row for row in page if self._needs_outcome(row)])
        self.outcome_counts = counts

    def count_without_delivering(self) -> None:
        """Count all outcomes, for a process that is not the batch's master."""
        self.outcome_counts = self._count_outcomes(only_delivered=False)
        self.running, self.retries = self._batch.count_running_and_retries()

    def _count_outcomes(self, only_delivered: bool) -> OutcomeCounts:
        start_time = time.monotonic()
        counts = self._batch.count_outcomes(self._batch_has_ended, only_delivered)
        self.has_counted = True
        self._next_count = _next_check_time(start_time)
        return counts

    def _check_instances(self) -> None:
        """Count running results, record their errors, and give up jobs that no host can take."""
        start_time = time.monotonic()
        self.running, self.retries = self._batch.count_running_and_retries()
        self._give_up_jobs_tried_everywhere()
        if self.retries:
            self._record_latest_errors()
        self._next_instance_check = _next_check_time(start_time)


def _next_check_time(start_time: float) -> float:
    """Return when to repeat a check that began at *start_time*; slower checks run less often."""
    now = time.monotonic()
    return now + min((now - start_time) / MAX_COUNTING_SHARE, MAX_PAUSE_SECONDS)


def has_outcome(directory: JobDirectory, sequence: int) -> bool:
    """Return whether the job has an outcome, either pending in new/ or handled in old/."""
    return any(
        os.path.lexists(folder / directory.outcome(sequence, kind).file)
        for folder in (directory.new, directory.old)
        for kind in (OUTPUT, ERROR)
    )


class FileTail:
    """Reads the lines that are appended to a file, like ``tail -f``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def read_new_lines(self) -> list[bytes]:
        """Return complete lines that were not read before, up to one MiB."""
        try:
            size = os.stat(self._path).st_size
            if size < self._position:  # the file was removed with its batch, and written anew
                self._position = 0
            if size <= self._position:
                return []
            with open(self._path, "rb") as file:
                file.seek(self._position)
                complete, newline, _ = file.read(_MAX_READ_BYTES).rpartition(b"\n")
        except FileNotFoundError:
            return []
        self._position += len(complete) + len(newline)
        return complete.split(b"\n") if newline else []
