"""Polls a BOINC project for the progress of one batch, without burdening its database.

While the master waits for outcomes, it checks

* several times a second: the assimilator's log of failures, which is a file;
* once a second: the batch's row, to see whether it was aborted.  Further queries run only if this
  one succeeds, so that polling does not block while the database is down;
* occasionally: all workunits, and separately all results, of the batch.  Each of these scans is
  limited to 2 % of the time, but runs at least every 30 seconds.
"""

from __future__ import annotations

import time

from pyboinc.backends import Counts
from pyboinc.backends.boinc.batch_rows import (
    BatchRows,
    BatchState,
    InstanceCounts,
    OutcomeCounts,
    fail_results_without_output,
)
from pyboinc.backends.boinc.delivery import Delivery
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.stuck_jobs import handle_stuck_jobs

POLL_SECONDS = 1.0
MAX_SCAN_SHARE = 0.02
MAX_PAUSE_SECONDS = 30.0


class BatchWatcher:
    """Counts the jobs of one batch, and has *delivery* pass on their outcomes."""

    def __init__(self, project: Project, batch: BatchRows, delivery: Delivery) -> None:
        self._project = project
        self._batch = batch
        self._delivery = delivery
        self._next_poll = self._next_workunit_scan = self._next_result_scan = 0.0
        self._has_ended = False
        self._instances = InstanceCounts()
        self.outcomes: OutcomeCounts | None = None
        """The last count of the workunits; None before the first."""

    def poll(self) -> bool:
        """Run the checks that are due; return whether the workunits were counted again."""
        self._delivery.deliver_logged_failures()
        now = time.monotonic()
        if now < self._next_poll:
            return False
        self._next_poll = now + POLL_SECONDS
        self._delivery.deliver_kept_outputs()
        state = self._batch.state(wait=False)
        if state is None:
            return False
        self._cancel_if_ended(state)
        if now >= self._next_result_scan:
            self._scan_results()
        if now < self._next_workunit_scan:
            return False
        self.count_and_deliver()
        return True

    def _cancel_if_ended(self, state: int) -> None:
        """Cancel all jobs if somebody has aborted or retired the batch on the web pages."""
        has_ended = state in (BatchState.ABORTED, BatchState.RETIRED)
        if has_ended == self._has_ended:
            return
        self._has_ended = has_ended
        self._next_workunit_scan = 0.0
        if has_ended:
            self._batch.cancel(self._batch.unfinished_ids())  # the pages cancel only unsent jobs
            self._batch.finish_cancellations()

    def _scan_results(self) -> None:
        """Count running jobs, cancel those that no host can take, and show recent errors."""
        start_time = time.monotonic()
        fail_results_without_output(self._batch.database, [self._batch.id])
        self._instances = self._batch.count_instances()
        handle_stuck_jobs(self._project, self._batch)
        if self._instances.retries or self._instances.backups:
            self._delivery.show_recent_errors()
        self._next_result_scan = _next_scan_time(start_time)

    def count_and_deliver(self) -> None:
        """Count the workunits for the master, and make sure that it has every counted outcome.

        The master considers an outcome lost if it was counted but has not arrived.  So the order
        matters: count, deliver, and only then publish the count.
        """
        outcomes = self._scan_workunits(only_delivered=True)
        self._delivery.deliver_kept_outputs()
        self._delivery.deliver_logged_failures()
        if outcomes.failed > (self.outcomes.failed if self.outcomes else 0):
            self._delivery.deliver_all_failures()
        self.outcomes = outcomes

    def count_without_delivering(self) -> None:
        """Refresh all counts at once, for a command that does not poll."""
        self.outcomes = self._scan_workunits(only_delivered=False)
        self._instances = self._batch.count_instances()

    def _scan_workunits(self, only_delivered: bool) -> OutcomeCounts:
        start_time = time.monotonic()
        outcomes = self._batch.count_outcomes(self._has_ended, only_delivered)
        self._next_workunit_scan = _next_scan_time(start_time)
        return outcomes

    def progress(self, submitted: int, handled: int, handled_failures: int) -> Counts:
        """Combine the last count, which may be 30 seconds old, with what the master knows.

        The master has *submitted* jobs, and has *handled* (processed) the outcomes of some of them.
        Either side may be behind the other, so the larger number of finished jobs wins.
        """
        counted = self.outcomes or OutcomeCounts(total=submitted)
        total = max(submitted, counted.total)
        purged = total - counted.total  # the project deletes a row some days after its job finished
        finished = min(total, max(handled, counted.done + counted.failed + purged))
        if handled >= total:
            failed = handled_failures
        else:
            failed = min(finished, max(handled_failures, counted.failed))
        unfinished, done = total - finished, finished - failed
        arrived = max(0, done - counted.done - purged)  # handled since the last count
        arriving = min(max(0, counted.arriving - arrived), unfinished)
        running, retries, backups = self._instances
        running = min(running, unfinished - arriving)
        queued = unfinished - running
        return Counts(
            total, queued, running, done, failed, retries, arriving=arriving, backups=backups
        )


def _next_scan_time(start_time: float) -> float:
    """Return when to repeat a scan that began at *start_time*; slower scans run less often."""
    now = time.monotonic()
    return now + min((now - start_time) / MAX_SCAN_SHARE, MAX_PAUSE_SECONDS)
