"""Opens the batch in a job directory for the verbs, which read it or change it."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache, cached_property
from pathlib import Path
from typing import Any, TypeVar

from pyboinc import config
from pyboinc.backends import Backend, Counts, Failure, failure_from_bytes
from pyboinc.backends.finding import find_backend
from pyboinc.config import Settings
from pyboinc.errors import (
    BackendError,
    ConfigurationError,
    DirectoryBusy,
    DirectoryDamaged,
    PyboincError,
    RejectedResult,
)
from pyboinc.jobdir import ERROR, OUTPUT, JobDirectory, OutcomeFile, copies, locks, read_outcome
from pyboinc.jobdir.compact import jobs_in
from pyboinc.jobdir.run_record import EXECUTOR_ORIGIN, RunRecord
from pyboinc.jobdir.spool_and_journal import Journal
from pyboinc.log import say
from pyboinc.master.caller import absolute_path
from pyboinc.master.changes_since_run import find_relevant_slave_changes
from pyboinc.master.next_command import (
    MASTERS_COMMAND,
    NAMES_WITHOUT_FILE,
    RUN_CELL_AGAIN,
    command_accepting_copy,
    command_for_new_batch,
    directory_suffix,
    suggested_settings,
    with_settings,
    words_to_run,
)
from pyboinc.master.uncalled import counts_of_called_jobs
from pyboinc.printed import shell_quote

_Answer = TypeVar("_Answer")

_say_once = cache(say)
"""Says a line once, although each question, and each round of ``status --watch``, says it again."""


class StoredBatch:
    """The batch in the job directory *path*, which is only read: a master may be running."""

    def __init__(self, path: Path, directory: JobDirectory | None = None) -> None:
        self.path = path.absolute()
        self.directory = directory or JobDirectory(self.path, read_only=True)
        if not self.directory.state.is_dir():
            raise _no_batch_error(self.path)
        if directory is None:
            self.directory.load()
        if self.directory.record is None:
            raise _no_batch_error(self.path)
        self.record: RunRecord = self.directory.record

    @property
    def _origin(self) -> Mapping[str, Any]:
        """The record of the program that has made the calls; empty if there is none."""
        origins = self.record.origins
        return origins.get(str(self.journal.edition)) or origins.get(EXECUTOR_ORIGIN, {})

    @property
    def program(self) -> str:
        """The file of the program that has made the calls, relative to the job directory.

        It is empty for a notebook.  ``record.program`` may be another one, which somebody has
        started here since, and which was refused.
        """
        caller = self._origin.get("program", "")
        if os.path.isabs(caller):
            # The directory may have been moved, together with the program.
            caller = os.path.relpath(caller, self.record.directory)
        return caller if caller and (self.path / caller).is_file() else self.record.program

    @property
    def command_words(self) -> list[str]:
        """The words of the command that runs the program here; none if it has no file."""
        if not self.program or self.program in NAMES_WITHOUT_FILE:
            return []
        return words_to_run(
            absolute_path(self.path / self.program), self._origin.get("arguments", ())
        )

    @property
    def command(self) -> str:
        """The command that continues the batch, for somebody who types it here."""
        if words := self.command_words:
            command = shell_quote(*words)
        elif self.program == self._origin.get("program") == "":
            command = RUN_CELL_AGAIN
        else:  # earlier versions did not record each program
            command = MASTERS_COMMAND
        settings = dict(self.record.serving)
        if self.record.backend != config.load(self.path).backend:
            settings = {"backend": self.record.backend, **settings}
        return with_settings(command, settings)

    def command_to_continue(self, failures: Sequence[Failure] = ()) -> str:
        """Return :attr:`command` with all settings that it needs to run without a question.

        Among them are those that the *failures* ask for.  If a slave was changed, a second line
        says so.  It is a line of its own because people copy the whole first line.
        """
        settings = suggested_settings(failures, self.directory)
        if self.command == RUN_CELL_AGAIN:  # in a notebook a changed slave raises no question
            return with_settings(RUN_CELL_AGAIN, settings)
        reason = ""
        try:
            changes = find_relevant_slave_changes(self.directory)
        except PyboincError as error:
            reason, changes = f"\n  (but first: {error})", []
        if changes or "include" in settings:
            settings["accept_changes"] = True
            reason = f"\n  ({'; '.join(changes)})" if changes else reason
        return f"{with_settings(self.command, settings)}{reason}"

    @property
    def directory_suffix(self) -> str:
        """A blank and this directory, to follow a verb; empty if it is the current one."""
        return directory_suffix(self.path)

    @property
    def master_process(self) -> int | None:
        """The number of the process whose master is running here (0: unknown), or None."""
        return locks.lock_holder(self.directory.state / "lock")

    @cached_property
    def settings(self) -> Settings:
        """The settings of this directory, but those that the batch was begun with win."""
        record = self.record
        recorded = {
            "backend": record.backend,
            "seed": record.seed,
            "max_output": record.max_output or None,
        }
        return config.load(self.path, arguments=recorded)

    @cached_property
    def backend(self) -> Backend:
        """The backend of this batch, to ask it questions; it starts nothing."""
        return find_backend(self.record.backend)(self.directory, self.settings)

    def ask_project(self, question: Callable[[Backend], _Answer]) -> _Answer | None:
        """Call *question* with the backend, and return its answer.

        Return None if there are no jobs yet, or if the project does not answer; then a line on
        stderr says so.
        """
        if self.record.batch is None:
            return None
        _ = self.settings  # read here, so that a mistake in them is not taken for the project's
        try:
            return question(self.backend)
        except (BackendError, ConfigurationError) as error:
            _say_once(f"pyboinc: {error}; shown is what has come into the job directory")
            return None

    @cached_property
    def journal(self) -> Journal:
        """The journal; unlike ``directory.journal`` it does not read the spool, which is long."""
        with closing(Journal(self.directory.state / "journal", read_only=True)) as journal:
            return journal

    def display_name(self, job: int) -> str:
        """Return the number of the call that *job* is, or its name if it is no call any more."""
        call = self.journal.program.call_of(job)
        return f"{self.record.batch}_{job}" if call is None else str(call)

    def counts(self) -> Counts:
        """Return how far the batch is; calls without a job count as queued."""
        journal, calls = self.journal, self.journal.calls
        counts = self.ask_project(lambda backend: backend.counts())
        counts = counts or Counts.of_outcomes(self.directory)
        if len(journal.program) < journal.jobs:
            outcomes = self.directory.outcomes()
            counts = counts_of_called_jobs(counts, journal.program, journal.jobs, outcomes)
        # Jobs that the next master will have done again still count as ended at the project.
        again = {kind: len(list(jobs_in(jobs))) for kind, jobs in self.record.again.items()}
        done = max(0, counts.done - again.get(OUTPUT, 0))
        failed = max(0, counts.failed - again.get(ERROR, 0) - len(self._jobs_to_retry))
        queued = max(0, calls - done - failed - counts.running)
        return replace(counts, total=calls, queued=queued, done=done, failed=failed)

    def failures(self) -> list[Failure]:
        """Return the failure reports in this directory, in the order of their calls."""
        return sorted(self.failures_by_job().values(), key=lambda failure: failure.index)

    def failures_by_job(self) -> dict[int, Failure]:
        """Return the failure reports in this directory, by the number in the name of the job."""
        reports = {}
        for outcome in self.directory.outcomes():
            call = self.journal.program.call_of(outcome.sequence)
            if outcome.kind != ERROR or call is None:
                continue
            report = self._read_failure(outcome)
            if report and not (report.cancelled and outcome.sequence in self._jobs_to_retry):
                reports[outcome.sequence] = replace(report, index=call)
        return reports

    def count_jobs_to_retry(self) -> int:
        """Return how many jobs have failed and will be tried again by the next master.

        If the first jobs all failed alike, these are all failed jobs; else there are none.
        """
        to_retry = self._jobs_to_retry
        return len(self.failures_by_job().keys() & to_retry) if to_retry else 0

    @cached_property
    def _jobs_to_retry(self) -> set[int]:
        """The jobs that were withdrawn, and that the next master will have done."""
        if not self.record.withdrawn:
            return set()
        done = {outcome.sequence for outcome in self.directory.outcomes() if outcome.kind == OUTPUT}
        withdrawn = set(jobs_in(self.record.withdrawn)) - done
        return {job for job in withdrawn if self.journal.program.call_of(job) is not None}

    def _read_failure(self, outcome: OutcomeFile) -> Failure | None:
        """Return the failure report in the file *outcome*; None if it can't be read."""
        data = read_outcome(self.path, outcome.file)
        try:
            return None if data is None else failure_from_bytes(data)
        except RejectedResult:
            return None  # the master that handles it sets it aside, with the reason

    def find_job(self, text: str) -> int:
        """Return the number of the job that *text* names.

        That is the number of its call, as ``17``, or its name, as ``1_17``, or the path of its
        outcome.
        """
        name = Path(text).name.removesuffix(".out").removesuffix(".error")
        batch, _, number = name.rpartition("_")
        journal = self.journal
        total = journal.jobs if batch else journal.calls
        if not number.isascii() or not number.isdigit() or (batch and batch != self.record.batch):
            raise ConfigurationError(
                f"{text!r} names no job of batch {self.record.batch}; give its number, as in 17, "
                f"or its name, as in {self.record.batch or 1}_17"
            )
        if int(number) >= total:
            message = (
                f"there is no job {number}; the batch in {self.path} has {total}, counted from 0"
            )
            if int(number) < journal.jobs:
                message += (
                    "; one that is no longer called for goes by its name: "
                    f"{self.record.batch}_{number}"
                )
            raise ConfigurationError(message)
        return int(number) if batch else journal.program.job_of(int(number))

    def close(self) -> None:
        """Close the job directory, and the backend if it was used."""
        if "backend" in self.__dict__:  # the property was read
            self.backend.close()
        self.directory.close()


def _no_batch_error(path: Path) -> ConfigurationError:
    """Return the error for a directory in which no master ever ran."""
    return ConfigurationError(
        f"there is no batch in {path}: no master program has run there. Start one (python "
        "app_master.py), or name its directory"
    )


@contextmanager
def open_to_read(path: Path) -> Iterator[StoredBatch]:
    """Open the batch in *path* to read it.

    ``--fresh`` and ``pyboinc clean`` remove the files of a batch one after another, so it may look
    damaged while they run, or if they have just ended.  Then the error says that they are the
    cause.
    """
    before = _folder_signature(path)
    try:
        with closing(StoredBatch(path)) as batch:
            yield batch
    except DirectoryDamaged as damage:
        holder = locks.lock_holder(path / ".pyboinc" / "lock")
        if holder is None and _folder_signature(path) == before:
            raise
        raise DirectoryBusy(
            f"process {holder or 'unknown'} is changing what is in {path.absolute()}; look again "
            f"when it has ended (now: {damage})"
        ) from damage


def _folder_signature(path: Path) -> tuple[dict[str, int], int, int] | None:
    """Return a value that changes when a file is made or removed in ``.pyboinc`` of *path*.

    The date of the folder is not enough: two changes in quick succession get the same one.
    """
    try:
        with os.scandir(path / ".pyboinc") as entries:
            files = {entry.name: entry.inode() for entry in entries}
        status = os.stat(path / ".pyboinc")
    except OSError:
        return None
    return files, status.st_ino, status.st_mtime_ns


@contextmanager
def open_to_change(path: Path) -> Iterator[StoredBatch]:
    """Open the batch in *path* to change it, and keep masters out meanwhile."""
    directory = JobDirectory(path.absolute())
    if not directory.state.is_dir():
        raise _no_batch_error(path.absolute())
    with closing(directory):
        directory.lock()
        directory.load()
        with closing(StoredBatch(path, directory)) as batch:
            if not batch.settings.accept_copy:
                fresh_command = command_for_new_batch(batch.command, batch.record)
                copies.refuse_copy(directory, command_accepting_copy(batch.command), fresh_command)
            yield batch
