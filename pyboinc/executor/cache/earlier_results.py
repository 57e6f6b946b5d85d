"""Indexes the calls of earlier runs by key, and gathers what is known about their results."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Set
from functools import cached_property
from typing import Any, NamedTuple

from pyboinc.executor.cache.change_finder import CallWrites, ChangeFinder, FoundChange, WorkersView
from pyboinc.executor.cache.run_history import RunHistory
from pyboinc.executor.cache.stored_jobs import EarlierCall, StoredJobs, read_call_keys
from pyboinc.executor.job_output import JobOutput, Unpack
from pyboinc.executor.program_calls import is_plain
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.reuse.keys.hashing import digest, text_of
from pyboinc.slave.random_streams import seeds_of_variables


class CachedResult(NamedTuple):
    """What one earlier call has returned and done."""

    size: int = 0
    effects: frozenset[str] = frozenset()
    """The side effects that the cached result cannot repeat, such as using a socket."""
    is_repeatable: bool = False
    """Whether making the call again gives a value to compare, and writes no real file."""
    seeds_drawn: Mapping[str, str] = {}
    """The seed of each random generator that the call used."""
    writes: CallWrites | None = None
    change: FoundChange | None = None


class CachedJob(NamedTuple):
    """An earlier job, with the facts that decide whether its results can be reused."""

    archive_digest: str
    version_digest: str
    is_local: bool
    finished_run: int | None
    """The number of the job's run, or None if the run was interrupted or a host computed it."""
    results: list[CachedResult]
    """Empty if the job has not finished.  A job may end before it has made all its calls."""
    change: FoundChange | None
    """A change that affects all its calls."""
    seeds_sent: Mapping[str, str] = {}
    """The seeds of all generators sent to a host, which does not report which ones calls use."""


class CacheEntry(NamedTuple):
    """An earlier *call*, with its *job*, and its *result* if it has one."""

    call: EarlierCall
    job: CachedJob
    result: CachedResult | None

    def find_change(self, seeds: Mapping[str, str]) -> FoundChange | None:
        """Return why the entry is stale, or None.  *seeds* are the generators' current seeds."""
        if self.job.change:
            return self.job.change
        result = self.result or CachedResult()
        for name, seed in (self.job.seeds_sent or result.seeds_drawn).items():
            if seeds.get(name, "") != seed:
                return FoundChange(f"the seed of {name} was changed")
        return result.change


class EarlierResults:
    """An index of the calls that earlier runs made in *directory*.  Each can be used only once.

    *unpack* decodes the output of a job, and *reuse* is the setting of that name.  If this run has
    opened the directory before, *previous* is the index that it had then.
    """

    def __init__(
        self,
        directory: JobDirectory,
        unpack: Unpack,
        reuse: str,
        previous: EarlierResults | None = None,
    ) -> None:
        self.reuse = reuse
        self.stored: StoredJobs = StoredJobs(
            directory, unpack, previous.stored if previous else None
        )
        self.history: RunHistory = previous.history if previous else RunHistory(directory)
        self.changes: ChangeFinder = previous.changes if previous else ChangeFinder(self.stored)
        self.changes.stored = self.stored
        self._used_up: set[EarlierCall] = previous._used_up if previous else set()
        self._jobs: dict[int, CachedJob] = {}

    @property
    def job_count(self) -> int:
        return self.stored.job_count

    def has_key(self, key: bytes) -> bool:
        return key in self._calls_by_key

    def candidates(
        self, key: bytes, equivalent_versions: Container[str], workers: WorkersView
    ) -> list[CacheEntry]:
        """Return the earlier calls with this *key*, best first.

        The best is the oldest one from any of the program's *equivalent_versions*, so that every
        run gets the same result.  Next comes the newest of any other version, which is the most
        likely to be valid.  Within each of the two groups, the calls of failed jobs come last.

        *workers* describes what the current workers have read so far.
        """

        def rank(entry: CacheEntry) -> tuple[bool, bool, int]:
            sequence = entry.call.sequence
            is_other = entry.job.version_digest not in equivalent_versions
            has_failed = sequence in self.stored.failed_jobs
            return is_other, has_failed, -sequence if is_other else sequence

        entries = [
            self._entry_of(call, workers)
            for call in self._calls_by_key.get(key, ())
            if call not in self._used_up and call.sequence not in self.history.rejected
        ]
        return sorted(entries, key=rank) if len(entries) > 1 else entries

    def use_up(self, entry: CacheEntry) -> None:
        """Stop offering *entry* in this run, because a call has claimed it or it is stale."""
        self._used_up.add(entry.call)

    def forget_files(self) -> None:
        """Make the next lookup examine the files again, because the program may change them."""
        self._jobs = {}
        self.changes.forget_files()

    def reject(self, version_digests: Container[str]) -> None:
        """Never reuse the local results that earlier runs of these versions have left."""
        archives = {job.sequence: self.stored.archive_of(job) for job in self.stored}
        self.history.reject(
            sequence
            for sequence, archive in archives.items()
            if archive.is_local and digest_of_version(archive.version) in version_digests
        )

    def record_finished_run(self, used_jobs: Set[int]) -> None:
        """Record that this run has finished, and has used *used_jobs*.

        Jobs of the same functions from interrupted runs are marked as finished too.  Jobs of other
        functions are not, because they may belong to another script that can still resume.
        """
        used = map(self.stored.directory.spool.call, used_jobs)
        functions = {self.stored.archive_of(job).function_digest for job in used}
        leftovers = {
            job.sequence
            for job in self.stored
            if self.stored.archive_of(job).function_digest in functions
        }
        self.history.record_finished(leftovers | used_jobs)

    @cached_property
    def has_last_run_finished(self) -> bool:
        return self.stored.last_run <= self.history.finished.keys()

    @cached_property
    def legacy_result_count(self) -> int:
        """The number of results from releases that stored no keys; 0 if any result has a key."""
        return 0 if self._calls_by_key else self.stored.count_results_without_keys()

    @cached_property
    def _calls_by_key(self) -> dict[bytes, list[EarlierCall]]:
        calls: dict[bytes, list[EarlierCall]] = defaultdict(list)
        for job in self.stored:
            keys = read_call_keys(self.stored.directory, job)
            if len(keys) > 1 and job.sequence in self.stored.failed_jobs:
                # This job of several calls failed, so its calls were resubmitted in smaller jobs.
                continue
            for position, key in enumerate(keys):
                calls[key].append(EarlierCall(job.sequence, position))

        # A job that the user has rerun counts as made at that time, and replaces all older ones.
        if reruns := self.history.job_count_at_rerun:
            for copies in calls.values():
                latest = max(reruns.get(call.sequence, 0) for call in copies)
                copies[:] = [
                    call for call in copies if reruns.get(call.sequence, call.sequence) >= latest
                ]
        return calls

    def _entry_of(self, call: EarlierCall, workers: WorkersView) -> CacheEntry:
        if call.sequence not in self._jobs:
            self._jobs[call.sequence] = self._examine_job(call.sequence, workers)
        job = self._jobs[call.sequence]
        result = job.results[call.position] if call.position < len(job.results) else None
        return CacheEntry(call, job, result)

    def _examine_job(self, sequence: int, workers: WorkersView) -> CachedJob:
        job = self.stored.directory.spool.call(sequence)
        archive = self.stored.archive_of(job)
        # This job shares a key with a current call, so the classes in its results are expected.
        self.stored.allow_classes(archive)
        output = self.stored.read_output(sequence) or JobOutput()
        change = self.changes.change_of_job(job)
        if not output.results and (name := self.stored.find_unknown_class(sequence)):
            change = change or FoundChange(f"the class {name} cannot be loaded")

        finished_run = self.history.finished.get(sequence) if archive.is_local else None
        if archive.is_local:
            has_finished = finished_run is not None
            results = list(self._examine_local_calls(sequence, output, has_finished, workers))
        else:
            results = [CachedResult(_size_of(value)) for value in output.results]
        return CachedJob(
            archive_digest=job.bundle,
            version_digest=digest_of_version(archive.version),
            is_local=archive.is_local,
            finished_run=finished_run,
            results=results,
            change=change,
            seeds_sent=seeds_of_variables(archive.manifest.get("generator_states", {})),
        )

    def _examine_local_calls(
        self, sequence: int, output: JobOutput, has_run_finished: bool, workers: WorkersView
    ) -> Iterator[CachedResult]:
        """Yield the facts about each call of a job that has run on this computer."""
        repeats_effects = has_run_finished and self.reuse != "trust"
        changed_inputs = list(
            self.changes.changes_of_inputs(output.records, has_run_finished, workers)
        )
        for position, value in enumerate(output.results):
            effects = output.effects_of(position)
            is_repeatable = output.can_be_verified(position)
            if not output.records:  # the calls have done nothing but return plain values
                yield CachedResult(_size_of(value), effects, is_repeatable)
                continue
            record = output.records[position]
            writes = self.changes.writes_of(EarlierCall(sequence, position), output)
            yield CachedResult(
                size=_size_of(record.value),
                effects=effects,
                is_repeatable=is_repeatable,
                seeds_drawn=record.seeds_drawn,
                writes=writes,
                change=changed_inputs[position]
                or self.changes.change_of_writes(writes, repeats_effects),
            )


def digest_of_version(version: str) -> str:
    return digest(version.encode()).hex()


def _size_of(value: Any) -> int:
    """Estimate the size of a result or its pickle, by which a spot check chooses its call."""
    if not is_plain(value):
        return 1000  # an arbitrary large size for an array, a table or another object
    if not value:
        return 0
    return len(value if isinstance(value, bytes) else text_of(value))
