"""Manages *uncalled* jobs: those of an earlier run that a changed program no longer requests.

Their outcomes (outputs or failure reports) are kept in old/, in case the program requests them
again.  Unfinished ones are *withdrawn*: cancelled in the project until they are requested again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from pyboinc.backends import Backend, Counts
from pyboinc.jobdir import ERROR, OUTPUT, JobDirectory, OutcomeFile
from pyboinc.jobdir.compact import CallJobMap, as_ranges, jobs_in


class UncalledJobs:
    """Tracks the uncalled jobs in *directory* while its master runs."""

    def __init__(self, directory: JobDirectory, backend: Backend) -> None:
        self._directory = directory
        self._backend = backend
        self._jobs_before = len(directory.spool)
        self.sort_outcomes()

    def sort_outcomes(self) -> None:
        """Sort the outcomes into new/ and old/, and remember those of uncalled jobs."""
        outcomes = self._directory.reconcile_outcomes()
        self._outcomes = {outcome.sequence: outcome for outcome in outcomes}
        self._seen_calls = 0  # the number of calls that restore_called() has checked

    def __len__(self) -> int:
        return len(self._directory.spool) - len(self._directory.program)

    def retire_uncalled(self, arrivals: Iterable[OutcomeFile]) -> None:
        """Move the outcomes of uncalled jobs among *arrivals* to old/."""
        if uncalled := [outcome for outcome in arrivals if self._is_uncalled(outcome.sequence)]:
            self._directory.move_to_old(uncalled)
            self._outcomes.update({outcome.sequence: outcome for outcome in uncalled})

    def restore_called(self) -> None:
        """Move outcomes back to new/ if the program has since requested their jobs."""
        program = self._directory.program
        if self._outcomes:
            called = [self._outcomes.pop(job, None) for job in program.jobs(self._seen_calls)]
            self._directory.move_to_new(filter(None, called))
        self._seen_calls = len(program)

    @property
    def makes_new_jobs(self) -> bool:
        """Whether this run has created new jobs, rather than only repeating earlier calls."""
        return len(self._directory.spool) > self._jobs_before

    def withdraw_unfinished(self, phase: int) -> None:
        """Withdraw the unfinished uncalled jobs; *phase* is the program's current phase.

        As long as the program only repeats earlier calls, jobs of later phases are spared: it may
        still request them, and hosts may be halfway through them.

        Every run withdraws all uncalled jobs that lack an outcome, because the previous run may
        have been killed before it told the project.
        """
        unfinished = [
            job
            for job in range(len(self._directory.spool))
            if self._is_uncalled(job) and job not in self._outcomes
        ]
        if unfinished and not self.makes_new_jobs:
            calls = self._directory.spool.calls(unfinished[0], unfinished[-1] + 1)
            later = {call.sequence for call in calls if call.phase > phase}
            unfinished = [job for job in unfinished if job not in later]
        if unfinished:
            withdraw_jobs(self._directory, self._backend, unfinished)

    def redo_withdrawn(self, arrivals: Sequence[OutcomeFile]) -> list[OutcomeFile]:
        """Reissue withdrawn jobs that the program requests again; return the remaining *arrivals*.

        A withdrawn job is recognised by its outcome, a report that it was cancelled.
        """
        record = self._directory.run_record
        if not record.withdrawn:
            return list(arrivals)
        withdrawn = set(jobs_in(record.withdrawn))
        reports = {
            outcome
            for outcome in arrivals
            if outcome.kind == ERROR
            and outcome.sequence in withdrawn
            and not self._is_uncalled(outcome.sequence)
        }
        if reports:
            jobs = sorted(outcome.sequence for outcome in reports)
            self._directory.discard(reports)
            self._backend.begin_batch(record.token)
            _redo_jobs(self._backend, jobs)
            self._backend.start()
            record.withdrawn = as_ranges(sorted(withdrawn.difference(jobs)))
            self._directory.save(record)
        return [outcome for outcome in arrivals if outcome not in reports]

    def adjust_counts(self, counts: Counts) -> Counts:
        """Return the *counts* of a project without its uncalled jobs."""
        return counts_of_called_jobs(
            counts, self._directory.program, len(self._directory.spool), self._outcomes.values()
        )

    def _is_uncalled(self, job: int) -> bool:
        return self._directory.program.call_of(job) is None


def withdraw_jobs(directory: JobDirectory, backend: Backend, jobs: Sequence[int]) -> None:
    """Cancel the unfinished *jobs* until a master requests them again.

    The jobs are recorded before the project is told.  Otherwise, after a crash in between, the next
    run would mistake a cancelled job for a failed one.
    """
    record = directory.run_record
    record.withdrawn = as_ranges(sorted({*jobs_in(record.withdrawn), *jobs}))
    directory.save(record)
    backend.begin_batch(record.token)
    backend.withdraw(jobs)


def _redo_jobs(backend: Backend, jobs: Sequence[int]) -> None:
    """Reissue these finished jobs with the current limits."""
    if jobs:
        backend.reissue(jobs)
        backend.submit(min(jobs), max(jobs) + 1)  # the jobs exist, so this only updates limits


def redo_chosen_jobs(directory: JobDirectory, backend: Backend) -> None:
    """Reissue the jobs selected with ``pyboinc rerun`` since the last run."""
    record = directory.run_record
    if not record.reruns:
        return
    jobs = record.jobs_to_redo()
    if not jobs.isdisjoint(directory.journal.handled.jobs):  # `pyboinc rerun` was killed
        directory.journal.forget(jobs)
    # The project may have delivered their old outcomes again.
    directory.discard(outcome for outcome in directory.outcomes() if outcome.sequence in jobs)
    _redo_jobs(backend, sorted(jobs))
    record.reruns = {}
    directory.save(record)


def counts_of_called_jobs(
    counts: Counts, program: CallJobMap, job_count: int, outcomes: Iterable[OutcomeFile]
) -> Counts:
    """Return a project's *counts* without the jobs that *program* no longer requests.

    *job_count* is the total number of jobs, and *outcomes* are those in the job directory.
    """
    if len(program) == job_count or not counts.total:
        return counts
    uncalled = [outcome for outcome in outcomes if program.call_of(outcome.sequence) is None]
    uncalled_kinds = [outcome.kind for outcome in uncalled]
    total = max(0, counts.total - (job_count - len(program)))
    # Clamp the counts: they may include an uncalled job whose outcome has not arrived yet.
    failed = min(max(0, counts.failed - uncalled_kinds.count(ERROR)), total)
    done = min(max(0, counts.done - uncalled_kinds.count(OUTPUT)), total - failed)
    running = min(counts.running, total - failed - done)
    queued = total - failed - done - running
    return replace(counts, total=total, queued=queued, running=running, done=done, failed=failed)
