"""Checks whether the dependencies of cached calls have changed.

A call depends on what its whole job needed, on what it has read, on what earlier calls in its
worker had read, and on the files that it wrote.  A written file is compared with its state at the
end of the run, which is recorded in the ``FileJournal``, since a later call may have changed it.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence, Set
from pathlib import Path
from typing import NamedTuple

from pyboinc import system
from pyboinc.executor import call_reads
from pyboinc.executor.cache.host_searches import HostSearches
from pyboinc.executor.cache.stored_jobs import EarlierCall, StoredJobs, read_call_keys
from pyboinc.executor.cache.updated_files import FileWrite, UpdatedFiles, paths_written
from pyboinc.executor.call_reads import MISSING, Dependency, Reads, first_change, of_kind
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.local.local_runner import writable_directories
from pyboinc.executor.local.recording.file_journal import FileJournal, LoggedWrite
from pyboinc.executor.local.recording.worker_memory import load_link
from pyboinc.executor.program_calls import CallRecord
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.reuse.os_hooks import ALL_VARIABLES
from pyboinc.reuse.record import ReadKind, StateReader
from pyboinc.shipping.analysis.missed_files import with_directories
from pyboinc.slave.calls.observers.hashed_names import hash_of_name, split_hashes
from pyboinc.slave.portable_paths import absolute_path, relative_name
from pyboinc.utils.filesystem import disk

_PHRASES = {
    ReadKind.MATCHES: "the files {} were changed",
    ReadKind.SIZES: "the size of a file in {} was changed (to list only names, use glob)",
    ReadKind.DATES: "the date of a file in {} was changed (to list only names, use glob)",
    ReadKind.LINK_TARGET: "the link {} was changed",
    ReadKind.WRITTEN: "{} is not as the last run left it",
    ReadKind.PRESENT: "{}, which C code or a subprocess may have read, was changed",
    ReadKind.COMMAND_DIRECTORY: "files were added to {} or removed from it",
    ReadKind.PACKAGE_FILES: "the package {} was changed",
    ReadKind.PROGRAM: "the program {} was changed",
    ReadKind.ARGUMENTS: "the program's arguments were changed",
    ReadKind.WORKING_DIRECTORY: "the working directory was changed",
    ReadKind.ENVIRONMENT: "the variable {} was changed",
    ReadKind.INHERITED_VARIABLE: "the variable {} was changed",
    ReadKind.UNKNOWN: "{} cannot be checked",
}

_UNWATCHED_PHRASE = (
    "the last run could not watch the folder (raise the fs.inotify limits, or run the program in a "
    "folder with fewer subfolders)"
    if system.CAN_WATCH_FILES
    else "the last run could not check the folder after each call (run the program in a folder "
    "with fewer files, or give each call more work)"
)


class FoundChange(NamedTuple):
    """A changed dependency; *phrase* describes it to the user."""

    phrase: str
    is_inherited: bool = False
    """Whether only an earlier call in the same worker has read what changed."""


class _LinkToCheck(NamedTuple):
    """A link in the linked list of a worker's reads, and the kinds of reads to ignore in it."""

    name: str
    ignored: tuple[ReadKind, ...]


class CallWrites(NamedTuple):
    call: EarlierCall
    real: list[LoggedWrite]
    """The writes that went directly to the user's files."""
    paths: list[str]
    """All the files that the call wrote, including those in its job's private overlay."""


class WorkersView:
    """The reads that have been valid at some time during the life of one set of workers.

    A program may rewrite a file between two rounds of calls.  Its workers then remember the old
    content just as those of the earlier run did, so that inherited read is not a change.
    """

    def __init__(self) -> None:
        self.valid_reads: set[tuple[Dependency, str]] = set()
        self.valid_links: set[_LinkToCheck] = set()

    def forget(self, reads: set[tuple[Dependency, str]]) -> None:
        """Invalidate *reads* that a recomputed call will repeat, with a different result."""
        if reads:
            self.valid_reads -= reads
            self.valid_links.clear()


def describe_change(dependency: Dependency) -> str:
    kind, name = dependency
    if dependency == call_reads.UNWATCHED:
        return _UNWATCHED_PHRASE
    if kind in (ReadKind.ENVIRONMENT, ReadKind.INHERITED_VARIABLE) and name == ALL_VARIABLES:
        return "environment variables were added or removed"
    subject, _, _ = name.partition("\0")  # details for the check may follow a null character
    return _PHRASES.get(kind, "{} was changed").format(subject)


class ChangeFinder:
    """Finds changed dependencies of the *stored* jobs.

    The states of files are cached until :meth:`forget_files` is called.
    """

    def __init__(self, stored: StoredJobs) -> None:
        self.stored = stored
        self._root = str(stored.directory.path)
        self._roots = writable_directories(stored.directory.path)
        self._journal = FileJournal(self._root)
        self._journal.load()
        if not stored.directory.read_only:
            self._journal.begin_run()
        self._updated_files = UpdatedFiles(self._all_writes)
        self._command_directories = CommandDirectories(stored.directory, stored.last_run)
        self.searches = HostSearches(stored.directory)
        self.workers_views: dict[object, WorkersView] = defaultdict(WorkersView)
        """One view for each program copy, by its address."""
        self.forget_files()

    def forget_files(self) -> None:
        self._states: Reads = {}
        self._changed_links: dict[_LinkToCheck, FoundChange] = {}
        self.searches.forget_files()

    def change_of_job(self, job: SpooledCall) -> FoundChange | None:
        """Return a change that affects all calls of *job*."""
        archive = self.stored.archive_of(job)
        old_files = archive.manifest.get("local_files", b"")
        reads = self._command_directories.without_unchanged(job, archive.reads, old_files)
        reads |= call_reads.with_kind(ReadKind.PATH, self.stored.digests_of_inputs(job))
        if (change := self._first_change(reads)) or archive.is_local:
            return change
        sent = call_reads.of_kind(reads, ReadKind.PATH)
        new_file = self.searches.find_new_file(job.sequence, job.bundle, archive.manifest, sent)
        return FoundChange(f"{new_file} was changed") if new_file else None

    def changes_of_inputs(
        self, records: Sequence[CallRecord], has_run_finished: bool, workers: WorkersView
    ) -> Iterator[FoundChange | None]:
        """Yield, for each call of a local job, a change in what it or its worker read, or None."""
        # Ignore these when resuming.  A run's own outputs change them, and so do inputs that the
        # script writes at each start, so an interrupted run could otherwise never resume.
        ignored = () if has_run_finished else (ReadKind.COMMAND_DIRECTORY, ReadKind.DATES)
        inherited = None
        for record in records:
            reads = call_reads.without_kind(record.reads, ReadKind.WRITTEN, *ignored)
            # A long-lived worker saves its earlier reads.  Any other process has run only this job.
            if (link := reads.pop(call_reads.EARLIER_READS, None)) is not None:
                inherited = self._change_up_to(_LinkToCheck(link, ignored), workers)
            own = self._first_change(reads)
            if own is None:
                workers.valid_reads.update(reads.items())
            else:
                seen = workers.valid_reads.intersection(reads.items())
                workers.forget({read for read in seen if self._first_change(dict([read]))})

            yield own or (inherited and inherited._replace(is_inherited=True))
            inherited = inherited or own

    def _change_up_to(self, link: _LinkToCheck, workers: WorkersView) -> FoundChange | None:
        """Return the first change in the list of a worker's reads that ends with *link*."""
        # Walk back to the last link that has been checked, and then check the others in order.
        unchecked = {}
        while link.name and link not in workers.valid_links and link not in self._changed_links:
            previous, unchecked[link] = load_link(self._root, link.name)
            link = link._replace(name=previous)
        change = self._changed_links.get(link)

        for link, all_reads in reversed(unchecked.items()):
            new_reads = [
                read
                for reads in all_reads
                for read in call_reads.without_kind(reads, *link.ignored).items()
                if read not in workers.valid_reads
            ]
            for read in new_reads:
                change = change or self._first_change(dict([read]))
            if change:
                self._changed_links[link] = change
            else:
                workers.valid_links.add(link)
                workers.valid_reads.update(new_reads)
        return change

    def _first_change(self, reads: Reads) -> FoundChange | None:
        """Return the first change among *reads*, except those that have proved unnecessary."""
        is_false = self._journal.is_false_dependency
        reads = {read: state for read, state in reads.items() if not is_false(read)}
        dependency = first_change(reads, self._root, self._states)
        return dependency and FoundChange(describe_change(dependency))

    # The files that calls have written.

    def writes_of(self, call: EarlierCall, output: JobOutput) -> CallWrites:
        record = output.records[call.position]
        # An uncertain write, which a concurrent call may have made, is tagged with its call.  The
        # journal may outlive the batch, whose token is therefore part of the tag.
        tag = f"{self.stored.directory.run_record.token[:8]}/{call.sequence}/{call.position} "
        real = [
            LoggedWrite(name, state, tag if name in record.uncertain_writes else "")
            for name, state in record.writes.items()
        ]
        return CallWrites(call, real, list(paths_written(output, call.position, self._roots)))

    def change_of_writes(self, writes: CallWrites, repeats_effects: bool) -> FoundChange | None:
        """Return a change in the files that a call wrote, or None.

        *repeats_effects* means that those calls of its run which had a side effect are made again.
        """
        if path := self._updated_files.find_outdated(writes.call, writes.paths, repeats_effects):
            name = os.path.relpath(path)
            return FoundChange(f"one function writes {name} and another changes it in place")
        expected = {}
        for write in writes.real:
            state = self._journal.expected_state(write)
            # A later call has removed the file.  If that call is made again, it needs the file.
            is_needed = state == call_reads.MISSING and repeats_effects
            expected[write.name] = write.state if is_needed else state
        return self._first_change(call_reads.with_kind(ReadKind.WRITTEN, expected))

    def record_reused(self, writes: CallWrites) -> None:
        """Count the *writes* of a reused call as this run's, which the next run compares with."""
        for write in writes.real:
            self._journal.adopt(write)
        self._updated_files.record_reused(writes.call, writes.paths)

    def record_computed(self, output: JobOutput, position: int) -> str | None:
        """Record a new call's files; return one to which it has applied an update again, if any."""
        if not self.stored.job_count:
            return None
        return self._updated_files.record_computed(paths_written(output, position, self._roots))

    def _all_writes(self) -> Iterator[FileWrite]:
        """Yield the writes of all local jobs, or nothing if they all belong to one function."""
        # The files of hosts' jobs are written again from their results, so they are never outdated.
        jobs = [job for job in self.stored if self.stored.archive_of(job).is_local]
        if len({job.slave for job in jobs}) <= 1:
            return
        for job in jobs:
            output = self.stored.read_output(job.sequence) or JobOutput()
            keys = read_call_keys(self.stored.directory, job)[: len(output.records)]
            for position, key in enumerate(keys):
                call = EarlierCall(job.sequence, position)
                names = output.records[position].uncertain_writes
                uncertain = {os.path.join(self._roots[0], name) for name in names}
                for path, kind in paths_written(output, position, self._roots).items():
                    yield FileWrite(path, call, job.slave, key, kind, path not in uncertain)


class CommandDirectories:
    """Checks whether a directory in which a cached call started a subprocess has changed.

    The subprocess may have listed that directory, so the call depends on its entries.  But hosts
    often return output files to the same directory, and those must not invalidate the calls that
    made them.  So a new entry is ignored if it was returned

    * by the same function, or
    * by a later function of the same run, provided that this function reads no returned files.

    An entry that the current run has returned before it reaches the call is never ignored, since
    the call could read it.  *last_run* has the numbers of the last run's jobs.
    """

    def __init__(self, directory: JobDirectory, last_run: Set[int]) -> None:
        self._directory = directory
        self._last_run = last_run
        # Cached at first use, which is before this run returns any files of the same function.
        self._is_unchanged: dict[tuple[str, Dependency, str], bool] = {}

    def without_unchanged(self, job: SpooledCall, reads: Reads, old_files: bytes) -> Reads:
        """Return the *reads* of a job's archive, except directories that have gained only outputs.

        *old_files* has the hashes of the names that existed when the archive was packed.
        """
        remaining = {}
        for dependency, state in reads.items():
            kind, name = dependency
            key = job.slave, dependency, state  # a pool's slave is named after its function
            if kind is ReadKind.COMMAND_DIRECTORY and key not in self._is_unchanged:
                self._is_unchanged[key] = state in self._earlier_states(job, reads, name, old_files)
            if not self._is_unchanged.get(key):
                remaining[dependency] = state
        return remaining

    def _earlier_states(
        self, job: SpooledCall, reads: Reads, name: str, old_files: bytes
    ) -> set[str | None]:
        """Return the states that the directory *name* may have had without the ignored entries."""
        root = str(self._directory.path)
        directory = absolute_path(name, root)
        if not os.path.isdir(directory):
            return set()
        old_hashes = split_hashes(old_files)
        of_earlier_stages = with_directories(RETURNED_PATHS)  # what this run has returned so far
        paths = (absolute_path(read, root) for read in of_kind(reads, ReadKind.PATH))
        reads_outputs = any(map(self._directory.creators.get, filter(os.path.isfile, paths)))

        def is_ignored(path: str) -> bool:
            is_new = hash_of_name(relative_name(path, root)) not in old_hashes
            creator = self._creator_of(path)
            if creator is None or not is_new or path in of_earlier_stages:
                return False
            is_same_run = {job.sequence, creator.sequence} <= self._last_run
            return creator.slave == job.slave or (is_same_run and not reads_outputs)

        entries = (os.path.join(directory, entry) for entry in disk.listing_if_any(Path(directory)))
        # `StateReader` leaves an entry out of the listing if it is mapped to False.
        ignored = dict.fromkeys(map(os.path.realpath, filter(is_ignored, entries)), False)
        listing = StateReader(root, ignored).state(ReadKind.LISTING, directory)
        return {listing, MISSING} if is_ignored(directory) else {listing}

    def _creator_of(self, path: str) -> SpooledCall | None:
        sequence = self._directory.creators.get(path)
        spool = self._directory.spool
        return spool.call(int(sequence)) if sequence and int(sequence) < len(spool) else None
