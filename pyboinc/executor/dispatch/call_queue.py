"""Queues the calls of one function until they are grouped into jobs."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from pyboinc.errors import JobsFailed
from pyboinc.executor import simulation_hooks
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.cache.result_matcher import ResultMatcher
from pyboinc.executor.dispatch.review_log import JobStatus, ReviewLog
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.job_sizes import CallTime, JobSizes
from pyboinc.executor.local.function_snapshot import FunctionSnapshot
from pyboinc.executor.pickles import dumps, save_pickle
from pyboinc.executor.program_calls import SHARED_FUNCTION, CallVerdict, PoolCall, encode_job_input
from pyboinc.jobs.backend_api import Job
from pyboinc.jobs.jobdir.paths import PARTS_DIRECTORY
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.shipping.archive.packing import PackedArchive
from pyboinc.slave.file_report import FileReport
from pyboinc.utils.messages.formatting import Alert

if TYPE_CHECKING:
    from pyboinc.executor.remote.packing.requirements import Requirements
    from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs

MAX_INPUT_BYTES = 4 << 20


_OwnCall = Any
"""A queue gets only the calls of its function, so a subclass may name their class."""


class CallQueue:
    """The calls of *function* that are not yet part of a job.

    A call starts in ``new_calls``.  If ``matcher`` finds no result for it among the *earlier*
    results, it moves to ``waiting``, from which jobs are filled.

    Dispatch knows only this interface.  The methods here are those for local jobs, which need no
    trial and no review; ``RemoteCallQueue`` overrides them.
    """

    jobs_need_copy = True
    """Whether the jobs run in forks of the program copy, rather than from a complete archive."""
    runs_in_place = False
    is_cancellable_in_job = False
    """Whether a call counts as running only once it is known to have begun.  A local one does as
    soon as it is in a job, since only a few short jobs are made in advance."""

    def __init__(self, function: FunctionSnapshot, earlier: EarlierResults, log: ReviewLog) -> None:
        self._log = log
        self.name = function.name
        self.working_directory = function.working_directory
        self._local_archive = function.local_archive
        self._state_directory = function.state_directory
        self.new_calls: list[PoolCall] = []
        """Calls that have not been looked up in the *earlier* results yet."""
        self.waiting: deque[_OwnCall] = deque()
        self._numbers = count()
        self._is_sorted = True
        self.call_time = CallTime()
        self.matcher = ResultMatcher(function, earlier, self.waiting, self.jobs_need_copy)

    def add(self, call: PoolCall) -> None:
        call.number = next(self._numbers)
        self.new_calls.append(call)

    def enqueue(self, call: PoolCall) -> None:
        """Let *call* wait for a job, ahead of the calls that were submitted after it."""
        if self.waiting and call.number < self.waiting[-1].number:
            self._is_sorted = False
        self.waiting.append(call)

    def take_calls(self, max_calls: int, taken: Sequence[PoolCall] = ()) -> list[PoolCall]:
        """Remove and return up to *max_calls* calls for the next job, skipping cancelled calls.

        The job begins with the calls that have been *taken* for it already.
        If the program has grouped calls itself, with ``chunksize``, *max_calls* is ignored.
        """
        self._sort_waiting()
        calls = list(taken)
        counted: set[str] = set()
        input_bytes = sum(self.input_size(call, counted) for call in calls)
        while self.waiting and not (calls and simulation_hooks.is_sampling):
            call = self.waiting[0]
            input_bytes += self.input_size(call, counted)
            if calls and (input_bytes > MAX_INPUT_BYTES or not _may_join(call, calls, max_calls)):
                break
            self.waiting.popleft()
            if self.admit(call):
                calls.append(call)
        return calls

    def admit(self, call: PoolCall) -> bool:
        """Return whether *call* may be given to a job, since the program still waits for it."""
        return not call.future.done() if self.is_cancellable_in_job else call.start()

    def _sort_waiting(self) -> None:
        if not self._is_sorted:
            calls = sorted(self.waiting, key=attrgetter("number"))
            self.waiting.clear()  # in place, because the matcher has this deque too
            self.waiting.extend(calls)
            self._is_sorted = True

    @property
    def is_learning(self) -> bool:
        """Whether later jobs will be better prepared or sized than those made now."""
        return False

    @property
    def has_running_trial(self) -> bool:
        return False

    def time_calls(self, sizes: JobSizes) -> None:
        """Run some waiting calls on this computer, if the *sizes* of jobs depend on their time."""

    def try_calls(self, calls: Sequence[_OwnCall]) -> bool:
        """Run the trial that a job of *calls* needs; return whether that has just timed them."""
        return False

    def advance_trials(self, has_running_jobs: Callable[[], bool]) -> bool:
        """Continue the trials in the background; return whether held calls need a new review."""
        return False

    @property
    def has_calls_to_compare(self) -> bool:
        """Whether a call that may have gone wrong on a host has yet to be compared here."""
        return False

    def cancel_trials(self) -> None:
        """Stop any trials that run in the background."""

    def begin_job(self, sequence: int) -> None:
        """Is called for each job that this run waits for, before it is submitted."""

    def end_jobs(self, sequences: Sequence[int]) -> None:
        """Is called for jobs that have ended or are abandoned, before their calls may run again."""

    def forget_checkpoint(self, call: PoolCall) -> None:
        """Let a *call* that has failed for good begin again in the next run."""

    def prepare_delivery(self, output: JobOutput, position: int) -> None:
        """Is called before the program gets the result at *position* in a job's *output*."""

    def status_of(self, sequence: int) -> JobStatus:
        return JobStatus.CONFIRMED

    def decide_on(self, provisional: Sequence[tuple[int, Sequence[_OwnCall]]]) -> None:
        """Confirm or reject jobs, or start the trial that they still need.

        *provisional* pairs sequences with calls.  A job that is reused may be in several pairs.
        """

    def review(
        self,
        sequence: int,
        output: JobOutput,
        position: int,
        call: _OwnCall,
        is_cached: bool,
        details: Job | None = None,
    ) -> CallVerdict:
        """Return ``ACCEPT``, ``RESEND`` or ``HOLD`` for the *call* at *position* in a job.

        Raise ``SlaveError`` if sending it again would not help.
        """
        # A local run must not reuse what a run on hosts has rejected.
        return self._log.verdict_on(sequence, position) or CallVerdict.ACCEPT

    def note_failed_import(
        self, sequence: int, call: _OwnCall, error: JobsFailed, error_class: str
    ) -> None:
        """Record that *call* is about to fail with *error*, since its hosts cannot import."""

    def examine_job(
        self, sequence: int, details: Job, output: JobOutput, calls: Sequence[_OwnCall]
    ) -> FileReport | None:
        """Warn if a host's job has used files otherwise than it would here; return its report."""
        return None

    def give_up_undeclared_outputs(self) -> bool:
        """Stop collecting them, since a quorum has disagreed; return whether there were any."""
        return False

    def input_size(self, call: _OwnCall, counted: set[str]) -> int:
        """Estimate how many bytes *call* adds to the input of its job.

        *counted* collects the names of the values that the job has already.
        """
        return PoolCall.content_bytes(call)

    def is_named_by_calls(self, path: str) -> bool:
        """Whether the arguments of a call that goes to another computer name the file *path*."""
        return False

    def has_new_included_files(
        self, job: SpooledCall, requirements: Requirements, call: _OwnCall
    ) -> bool:
        """Whether ``include`` gives *call* more files than a host's *job* had."""
        return False  # for local calls, those files count towards the version of the function

    def earlier_warnings(self, archive: str) -> list[str]:
        """Return what earlier runs have found out about the files of *archive*'s jobs on hosts."""
        from pyboinc.executor.remote.results.doubts import ArchiveDoubts  # only for hosts' results

        return [
            Alert(f"{warning}; this run reuses those results, unless you set PYBOINC_FRESH=1")
            for warning in ArchiveDoubts(self._state_directory, archive).warnings().values()
        ]

    @property
    def derived_outputs(self) -> DerivedOutputs:
        """What trials have shown about the files that the function's calls write."""
        # A local pool loads no code for hosts.
        from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs

        return DerivedOutputs()

    def prepare_job(self, calls: Sequence[_OwnCall]) -> tuple[PackedArchive, bytes]:
        """Return the archive and the encoded input for a job that runs *calls*."""
        # This empty entry in the input is a flag: the job may use one copy of the function, and of
        # the data bound to it, for all of its calls.
        attachments = {SHARED_FUNCTION: b""} if all(call.shares_function for call in calls) else {}
        calls = [self._save_if_large(call) for call in calls]
        return self._local_archive, encode_job_input(self.name, calls, attachments)

    def _save_if_large(self, call: PoolCall) -> PoolCall:
        """Replace a call that could exceed the limit on inputs by the path of a file with it."""
        if call.content_bytes() <= MAX_INPUT_BYTES:
            return call
        content = call.content
        # `LocalRunner._unpickle_call` tells the two tuples apart by their length.  Four items are a
        # call: the function's path, its arguments, its keywords, and the states of its random
        # generators.  Three items mean that the first is the path of a file with the call.
        pickled = content if isinstance(content, bytes) else dumps(("", content, {}, []))
        path = save_pickle(pickled, f"{self._state_directory}/{PARTS_DIRECTORY}")
        return replace(call, content=dumps((path, (), {})))


def _may_join(call: PoolCall, job: Sequence[PoolCall], max_calls: int) -> bool:
    """Whether *call* may be added to *job*, which is the list of calls collected so far."""
    # Calls that the program grouped with `chunksize` have the same `chunk` object; others None.
    if call.chunk is not job[0].chunk:
        return False
    if len(job) >= min(call.max_calls_in_job, job[0].max_calls_in_job):
        return False
    return call.chunk is not None or len(job) < max_calls
