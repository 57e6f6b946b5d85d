"""Opens the batch in a job directory, for the subcommands that inspect or change it.

The *master* is the user's program.  Each *call* that it makes maps to a *job*, whose *slave* is the
code to run and whose *outcome* is an output or a failure report.  Calls and jobs are numbered
separately, because an edited program may reuse earlier jobs or stop calling for them.
"""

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
from pyboinc.jobdir.journal import Journal
from pyboinc.jobdir.run_record import EXECUTOR_ORIGIN, RunRecord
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
"""Prints each distinct message once, however many queries or ``--watch`` rounds repeat it."""


class StoredBatch:
    """The batch in the job directory *path*; read-only unless an open *directory* is passed."""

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
        """The stored description of the program that made the calls; empty if there is none."""
        origins = self.record.origins
        return origins.get(str(self.journal.edition)) or origins.get(EXECUTOR_ORIGIN, {})

    @property
    def program(self) -> str:
        """The path of the program that made the calls, relative to the job directory.

        It is empty for a notebook.  It can differ from ``record.program`` if another program was
        later started in this directory and refused.
        """
        caller: str = self._origin.get("program", "")
        if os.path.isabs(caller):
            # The directory may have been moved, together with the program.
            caller = os.path.relpath(caller, self.record.directory)
        if caller and (self.path / caller).is_file():
            return caller
        return self.record.program

    @property
    def command_words(self) -> list[str]:
        """The argument list that runs the program; empty if the program has no file."""
        if not self.program or self.program in NAMES_WITHOUT_FILE:
            return []
        return words_to_run(
            absolute_path(self.path / self.program), self._origin.get("arguments", ())
        )

    @property
    def command(self) -> str:
        """The shell command that continues the batch from the current directory."""
        if words := self.command_words:
            command = shell_quote(*words)
        elif self.program == self._origin.get("program") == "":
            command = RUN_CELL_AGAIN
        else:  # earlier versions did not record each program
            command = MASTERS_COMMAND
        settings = dict(self.record.serve_settings)
        if self.record.backend != config.load(self.path).backend:
            settings = {"backend": self.record.backend, **settings}
        return with_settings(command, settings)

    def command_to_continue(self, failures: Sequence[Failure] = ()) -> str:
        """Return :attr:`command` with the settings that it needs to run without prompting.

        These include the settings suggested by *failures*.  If a slave has changed, an explanation
        follows on a second line, so that users can copy the whole first line.
        """
        settings = suggested_settings(failures, self.directory)
        if self.command == RUN_CELL_AGAIN:  # notebooks never prompt about a changed slave
            return with_settings(RUN_CELL_AGAIN, settings)
        try:
            changes = find_relevant_slave_changes(self.directory)
            explanation = "; ".join(changes)
        except PyboincError as error:
            changes = []
            explanation = f"but first: {error}"
        if changes or "include" in settings:
            settings["accept_changes"] = True
        command = with_settings(self.command, settings)
        return f"{command}\n  ({explanation})" if explanation else command

    @property
    def directory_suffix(self) -> str:
        """A space and this directory, to append to a command; empty for the current directory."""
        return directory_suffix(self.path)

    @property
    def master_process(self) -> int | None:
        """The process ID of the running master (0 if unknown), or None if there is none."""
        return locks.lock_holder(self.directory.state / "lock")

    @cached_property
    def settings(self) -> Settings:
        """The directory's settings, overridden by those that the batch was started with."""
        record = self.record
        recorded = {
            "backend": record.backend,
            "seed": record.seed,
            "max_output": record.max_output or None,
        }
        return config.load(self.path, arguments=recorded)

    @cached_property
    def backend(self) -> Backend:
        """The batch's backend.  Creating it does not start anything."""
        return find_backend(self.record.backend)(self.directory, self.settings)

    def ask_project(self, question: Callable[[Backend], _Answer]) -> _Answer | None:
        """Return ``question(backend)``.

        Return None if there are no jobs yet, or, with a warning on stderr, if the project is
        unavailable.
        """
        if self.record.batch is None:
            return None
        # Load the settings outside the try, so that bad ones are not blamed on the project.
        _ = self.settings
        try:
            return question(self.backend)
        except (BackendError, ConfigurationError) as error:
            _say_once(f"pyboinc: {error}; shown is what has come into the job directory")
            return None

    @cached_property
    def journal(self) -> Journal:
        """The log of calls and handled jobs.  Unlike ``directory.journal``, it skips the inputs."""
        with closing(Journal(self.directory.state / "journal", read_only=True)) as journal:
            return journal

    def display_name(self, job: int) -> str:
        """Return the call number of *job*, or the job's name if it is no longer called for."""
        call = self.journal.program.call_of(job)
        return f"{self.record.batch}_{job}" if call is None else str(call)

    def counts(self) -> Counts:
        """Return the batch's progress; calls that have no job yet count as queued."""
        journal, total = self.journal, self.journal.call_count
        counts = self.ask_project(lambda backend: backend.counts())
        counts = counts or Counts.of_outcomes(self.directory)
        if len(journal.program) < journal.job_count:
            outcomes = self.directory.outcomes()
            counts = counts_of_called_jobs(counts, journal.program, journal.job_count, outcomes)
        # The project still counts jobs marked for a rerun as finished, so subtract them.
        reruns = {kind: len(list(jobs_in(jobs))) for kind, jobs in self.record.reruns.items()}
        done = max(0, counts.done - reruns.get(OUTPUT, 0))
        failed = max(0, counts.failed - reruns.get(ERROR, 0) - len(self._jobs_to_retry))
        queued = max(0, total - done - failed - counts.running)
        return replace(counts, total=total, queued=queued, done=done, failed=failed)

    def failures(self) -> list[Failure]:
        """Return the failure reports in this directory, in the order of their calls."""
        return sorted(self.failures_by_job().values(), key=lambda failure: failure.index)

    def failures_by_job(self) -> dict[int, Failure]:
        """Return the failure reports in this directory, keyed by job number."""
        reports = {}
        for outcome in self.directory.outcomes():
            call = self.journal.program.call_of(outcome.sequence)
            if outcome.kind != ERROR or call is None:
                continue
            report = self._read_failure(outcome)
            if report is None or (report.cancelled and outcome.sequence in self._jobs_to_retry):
                continue
            reports[outcome.sequence] = replace(report, index=call)
        return reports

    def count_jobs_to_retry(self) -> int:
        """Return the number of failed jobs that the next master will retry.

        That is all failed jobs if the first jobs all failed in the same way, and otherwise none.
        """
        if not self._jobs_to_retry:
            return 0
        return len(self.failures_by_job().keys() & self._jobs_to_retry)

    @cached_property
    def _jobs_to_retry(self) -> set[int]:
        """The withdrawn jobs that the next master will resubmit."""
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
            return None  # the master will quarantine the file and record why

    def find_job(self, text: str) -> int:
        """Return the number of the job that *text* refers to.

        *text* is a call number (``17``), a job name (``1_17``), or the path of an outcome file.
        """
        name = Path(text).name.removesuffix(".out").removesuffix(".error")
        batch_id, _, digits = name.rpartition("_")
        is_number = digits.isascii() and digits.isdigit()
        if not is_number or batch_id not in ("", self.record.batch):
            raise ConfigurationError(
                f"{text!r} names no job of batch {self.record.batch}; give its number, as in 17, "
                f"or its name, as in {self.record.batch or 1}_17"
            )
        number = int(digits)
        total = self.journal.job_count if batch_id else self.journal.call_count
        if number < total:
            return number if batch_id else self.journal.program.job_of(number)
        message = f"there is no job {digits}; the batch in {self.path} has {total}, counted from 0"
        if number < self.journal.job_count:
            job_name = f"{self.record.batch}_{digits}"
            message += f"; one that is no longer called for goes by its name: {job_name}"
        raise ConfigurationError(message)

    def close(self) -> None:
        """Close the job directory, and the backend if it was used."""
        if "backend" in self.__dict__:  # the cached property was used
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
    """Open the batch in *path* for reading.

    ``--fresh`` and ``pyboinc clean`` delete files one by one, so a batch can look damaged while
    they run.  In that case :class:`DirectoryBusy` is raised instead of :class:`DirectoryDamaged`.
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
    """Return a value that changes when a file is created or removed in ``path/.pyboinc``.

    The folder's mtime is not enough, because two changes in quick succession can share one.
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
    """Open the batch in *path* for changes, holding the lock that keeps masters out."""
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
