"""Applies the private files of finished jobs, and redoes the jobs whose files conflict.

A job with private files returns its changes with its output, and they are *applied*: made to the
real files.  A few files, such as databases, are *shared* instead: the job writes to the real ones
directly.

For example, two jobs at once read ``total.txt``, add to the number, and write it back.  Applying
the second job's file would undo the first one's write.  After such a *conflict* the second job is
redone, and the function's jobs run one at a time.  If it had only tested whether the file exists,
that might be a harmless scratch file.  The job is then *held back* until later jobs show which.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from pyboinc.executor.cache.stored_jobs import StoredJobs
from pyboinc.executor.dispatch.call_queue import CallQueue
from pyboinc.executor.dispatch.job_state import PendingJob
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.local.job_server import SCRATCH_DIRECTORY
from pyboinc.executor.local.local_runner import writable_directories
from pyboinc.executor.local.private_files.files_in_place import ChangeApplier
from pyboinc.executor.local.private_files.unfinished_jobs import find_unfinished
from pyboinc.executor.newer_files import NewerFiles
from pyboinc.executor.own_files import Change
from pyboinc.executor.program_calls import PoolCall
from pyboinc.jobs.jobdir.previous import WRITTEN_BY_EXECUTORS_FILE
from pyboinc.master.batch import MasterBatch
from pyboinc.reuse.runs.write_log import WriteKind
from pyboinc.utils.filesystem import disk


class _HeldBackJob(NamedTuple):
    job: PendingJob
    output: JobOutput
    last_overlapping: int
    """The sequence of the last job that may have run at the same time."""


class PrivateChanges:
    """Applies the private files of the pending *jobs* of *batch*.

    *retry* looks for another cached result for a call, or else queues it for a new job.
    """

    def __init__(
        self,
        batch: MasterBatch,
        jobs: Mapping[int, PendingJob],
        retry: Callable[[CallQueue, PoolCall], None],
    ) -> None:
        self._batch = batch
        self._jobs = jobs
        self._retry = retry
        self._directory = directory = batch.directory
        self._roots = writable_directories(directory.path)
        self._files = ChangeApplier(self._roots, directory.state / WRITTEN_BY_EXECUTORS_FILE)
        self._newer_files = NewerFiles(batch.run, batch.warn_once)
        self._scratch = directory.state / SCRATCH_DIRECTORY
        self._held_back: dict[int, _HeldBackJob] = {}
        self._serial_queues: set[CallQueue] = set()  # those whose jobs run one at a time

    def apply(self, job: PendingJob, output: JobOutput) -> bool:
        """Apply the files that *job* wrote; return False if it is held back or redone instead."""
        calls = job.calls.values()
        queue = job.queue
        is_reused = job.is_cached
        changes = output.file_changes
        roots = self._roots
        paths = [f"{roots[each.root]}/{each.name}" for each in changes if each.root < len(roots)]
        self._batch.run.log_writes(WriteKind.BY_CALL, paths)
        if is_reused:
            changes = [each for each in changes if not self._withhold_if_outdated(job, each)]

        conflict = self._files.find_conflict(str(job.sequence), changes, is_reused)
        if conflict is None:
            if self._files.try_apply(str(job.sequence), changes, is_reused):
                return True
        elif not (is_reused or conflict.is_certain or job.was_held_back):
            job.was_held_back = True
            last_overlapping = max([job.sequence, *self._jobs])
            self._held_back[job.sequence] = _HeldBackJob(job, output, last_overlapping)
            return False
        # If two jobs created the same directory, or the same file to append to, the redone job will
        # find that it exists.  The jobs can then go on running in parallel.
        elif not (is_reused or conflict.is_about_creation):
            update = "update" if conflict.is_certain else "may update"
            self._run_serially(queue, f"{update} {conflict.name}")

        # The job's files cannot be used, so its calls are made again.
        self._warn_of_shared_writes(queue, changes)
        for call in calls:
            if call.is_reused and conflict:  # an earlier run may have redone it already
                self._retry(queue, call)
            else:
                call.is_reused = False
                queue.enqueue(call)
        return False

    def _withhold_if_outdated(self, job: PendingJob, change: Change) -> bool:
        """Keep a stored file aside if the user has a newer one, and return whether that is so."""
        # Large content is not stored with the result, so its call is made again.
        if change.kind != "file" or change.is_append or isinstance(change.content, str):
            return False
        path = self._files.path_if_foreign(change)
        return path is not None and self._newer_files.withhold(path, change.content, job.sequence)

    def without_refused_call(self, job: PendingJob, output: JobOutput) -> JobOutput:
        """Drop the job's last call, which failed on another job's lock file, from its *output*.

        The call is then made again.  If it fails like this a second time, its error is kept.
        """
        call = job.calls.get(len(output.records) - 1)
        if call is not None and not call.is_reused:
            if call.was_refused_lock:
                return output
            call.was_refused_lock = True
        name = output.records[-1].unhandled_lock.removeprefix(f"{self._directory.path}/")
        self._run_serially(job.queue, f"create {name}")
        self._warn_of_shared_writes(job.queue, output.file_changes)
        return JobOutput(output.results[:-1], output.exceptions, output.records[:-1])

    def _run_serially(self, queue: CallQueue, action: str) -> None:
        """Run the queue's jobs one at a time.  *action* completes "calls of f() ..."."""
        if queue not in self._serial_queues:
            self._serial_queues.add(queue)
            self._batch.warn_once(
                f"calls of {queue.name}() {action} at the same time, so one is redone and the rest "
                "run one at a time; to share real files, use ProcessPoolExecutor or "
                "private_files=False"
            )

    def _warn_of_shared_writes(self, queue: CallQueue, changes: Sequence[Change]) -> None:
        if any(change.kind == "shared" for change in changes):
            self._batch.warn_once(
                f"calls of {queue.name}() are redone, so their writes to shared files, such as "
                "databases, are repeated; check those files for duplicates"
            )

    def must_wait(self, queue: CallQueue) -> bool:
        """Whether the jobs of *queue* run one at a time, and one of them is pending."""
        if queue.runs_alone:  # the calls of another function may use the same file names
            return any(job.queue.runs_alone for job in self._jobs.values())
        return queue in self._serial_queues and self._has_job(queue)

    def release_held_back(self, finished: PendingJob) -> Iterator[tuple[PendingJob, JobOutput]]:
        """Yield the held-back jobs that can be decided, now that another one has *finished*.

        A job of the same function that started later must have finished, unless none will come.
        """
        for job, output, last_overlapping in list(self._held_back.values()):
            is_later = finished.sequence > last_overlapping
            if job.queue is finished.queue and (is_later or not self._expects_job(job.queue)):
                del self._held_back[job.sequence]
                yield job, output

    def _has_job(self, queue: CallQueue) -> bool:
        return any(job.queue is queue for job in self._jobs.values())

    def _expects_job(self, queue: CallQueue) -> bool:
        """Whether another job of *queue* is certain to run."""
        if self._has_job(queue):
            return True
        # A waiting call will get a job unless the program cancels it.  start() rules that out, by
        # marking the call's future as running.
        return any(call.start() for call in queue.waiting)

    def keep_files_of(self, sequence: int) -> None:
        """Apply the private files that the last attempt at a failed job wrote."""
        unfinished = find_unfinished(self._scratch, includes_running=False)
        attempts = [job for job in unfinished if job.sequence == sequence]
        if attempts:
            self._files.apply_unfinished(attempts[-1], will_be_redone=False)
        for attempt in attempts:
            attempt.forget()

    def recover(self, stored: StoredJobs) -> None:
        """Apply the private files that the jobs of a killed run wrote, and remove its leftovers."""
        unfinished = find_unfinished(self._scratch, includes_running=True)
        last_attempts = {job.sequence: job for job in unfinished}
        for job in last_attempts.values():
            is_killed = stored.has_only_call_log(job.sequence)
            if is_killed or stored.read_output(job.sequence) is None:
                self._files.apply_unfinished(job, will_be_redone=True)
            job.forget()
        # Outputs that are not handled yet may refer to files in the scratch directory.
        if not self._directory.collect_arrivals():
            disk.remove_tree(self._scratch)
