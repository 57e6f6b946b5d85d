"""Starts a new batch in a job directory or resumes the existing one; used by ``Batch.open``.

Labels such as M0 refer to the table of steps in tests/steps.md.
"""

from __future__ import annotations

import os
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from pyboinc import __version__
from pyboinc.app.include_patterns import IncludedFiles
from pyboinc.backends import Backend
from pyboinc.backends.finding import find_backend
from pyboinc.config import Settings
from pyboinc.config.readers import format_value
from pyboinc.errors import CheckpointMismatch, DirectoryDamaged, PyboincError
from pyboinc.faults.draws import new_seed
from pyboinc.jobdir import JobDirectory, copies
from pyboinc.jobdir.run_record import RunRecord
from pyboinc.log import say
from pyboinc.master.caller import relative_program_name
from pyboinc.master.calls import Calls
from pyboinc.master.changed_slaves import apply_replacements, check_slaves
from pyboinc.master.next_command import (
    SERVING_SETTINGS,
    command_accepting_copy,
    command_for_new_batch,
    directory_suffix,
    master_command,
)
from pyboinc.master.progress import Display
from pyboinc.printed import pluralize


@dataclass(frozen=True, slots=True)
class BatchOpening:
    """The start-up of a master in *directory*; *calls* will record its program's calls.

    *program* is the master's file, or None in a notebook.  Executors set *compares_slaves* to
    False, which ignores changed slaves and failed jobs, because they check each call individually.
    """

    directory: JobDirectory
    settings: Settings
    calls: Calls
    display: Display
    program: Path | None
    compares_slaves: bool

    def open(self, fresh: bool) -> Backend:
        """Lock the directory, start or resume its batch (M0 and M1), and return the backend.

        If *fresh* is true, the existing batch is abandoned.  Raises :class:`CheckpointMismatch` if
        the existing results came from a different slave or project.
        """
        directory, settings = self.directory, self.settings
        for note in settings.notes:
            self.display.note(note)
        open_backend = find_backend(settings.backend)
        directory.lock()
        must_discard = self._load_batch(fresh)
        if directory.record is not None and directory.record.abandoned:
            self._abandon_batch()  # finish what a killed run began
        elif must_discard:
            self._check_settings()
            self._abandon_batch()
        backend = open_backend(directory, settings)
        if directory.record is None or not directory.spool:
            self._begin_batch()
        else:
            self._continue_batch()
        if not settings.quiet:
            say(self._describe_start())
        if directory.spool:
            apply_replacements(directory, backend)
        return backend

    def _load_batch(self, fresh: bool) -> bool:
        """Load the existing batch, and return whether it must be discarded because of *fresh*."""
        try:
            self.directory.load()
            # If the previous run failed before making any call, there is nothing to discard.
            return fresh and bool(self.directory.journal.phases)
        except (DirectoryDamaged, CheckpointMismatch) as damage:
            if not fresh:
                raise
            reason = str(damage).partition("; ")[0]  # without the advice
        if self.directory.record is None:
            say(f"pyboinc: the unfinished jobs of the earlier batch are not cancelled: {reason}")
        return True

    def _check_settings(self) -> None:
        """Raise if a new batch could not start, so that the old one is not set aside in vain."""
        path, settings = self.directory.path, self.settings
        IncludedFiles(path.resolve(), settings.include)
        open_backend = find_backend(settings.backend)
        with closing(open_backend(JobDirectory(path, read_only=True), settings)) as backend:
            backend.check_settings()

    def _abandon_batch(self) -> None:
        """Cancel the existing batch and move it to a backup (``--fresh``).

        The batch is marked as abandoned first, so that the next run can finish this after a crash.
        """
        directory = self.directory
        original = None if self.settings.accept_copy else copies.original_of(directory)
        directory.abandon()
        if original is None:
            self._cancel_jobs()
        backup_folder = directory.set_batch_aside()
        if backup_folder is not None:
            clean_command = f"pyboinc clean{directory_suffix(directory.path)}"
            self.display.note(
                f"the earlier batch is kept in {backup_folder} ({clean_command} removes it)"
            )

    def _cancel_jobs(self) -> None:
        record = self.directory.record
        if record is None or record.batch is None:
            return
        try:
            backend = find_backend(record.backend)(self.directory, self.settings)
            backend.begin_batch(record.token)
            backend.cancel()
            backend.close()
        except PyboincError as error:
            say(f"pyboinc: the unfinished jobs of batch {record.batch} are not cancelled: {error}")

    def _begin_batch(self) -> None:
        """Start a batch, reusing the seed of any earlier run that died before its first call."""
        directory, settings = self.directory, self.settings
        earlier = directory.record
        seed = settings.seed
        if seed is None:
            seed = new_seed() if earlier is None else earlier.seed
        record = RunRecord(
            token=os.urandom(16).hex(),
            backend=settings.backend,
            seed=seed,
            program=relative_program_name(self.program, directory.path),
            limits=settings.limits.asdict(),
            project={} if earlier is None else earlier.project,
            directory=str(directory.path),
            directory_inode=copies.inode_of(directory.state),
            restarts=0 if earlier is None else earlier.restarts + 1,
        )
        self._record_settings(record)
        directory.begin(record)

    def _continue_batch(self) -> None:
        """Check that the existing results match this slave and project, and resume the batch."""
        directory, settings, calls = self.directory, self.settings, self.calls
        record = directory.run_record
        command = master_command(directory, self.program)
        if record.backend != settings.backend:
            raise CheckpointMismatch(
                f"this batch was begun with the backend {record.backend!r}, not with "
                f"{settings.backend!r}: go on with --backend {record.backend}, "
                "or start a new batch with --fresh"
            )
        if not settings.accept_copy:
            copies.refuse_copy(
                directory, command_accepting_copy(command), command_for_new_batch(command, record)
            )
        self._record_settings(record)
        if self.compares_slaves or not settings.include:
            calls.include = tuple(record.include)
        calls.classes.add(record.modules)
        if self.compares_slaves:
            note = check_slaves(directory, calls, settings, self.program, phase=1)
            if note:
                self.display.note(note)
        if record.directory != str(directory.path):
            self.display.note(f"this job directory was {record.directory} before; going on here")
        record.directory, record.directory_inode = (
            str(directory.path),
            copies.inode_of(directory.state),
        )
        record.program = relative_program_name(self.program, directory.path) or record.program
        if settings.seed is not None:
            record.seed = settings.seed
        record.restarts += 1
        calls.keep_modules_of_inputs(record.preload)
        record.preload = calls.preload or record.preload

    def _record_settings(self, record: RunRecord) -> None:
        """Record the limits, files and project given for this run; keep all other recorded values.

        ``Backend.submit`` later applies the new limits to unfinished jobs.  The files that an
        executor includes are not recorded, because other scripts may share this directory.
        """
        settings = self.settings
        record.limits = {**record.limits, **settings.given(settings.limits.asdict())}
        names = (*record.limits, "max_output")
        record.limits_in_program = [name for name in names if settings.origin(name) == "argument"]
        max_output = settings.given(["max_output"]).get("max_output", 0)
        record.max_output = max(max_output, record.max_output) or settings.max_output
        project = settings.given(["project_dir", "app"])
        if "project_dir" in project:
            project["project_dir"] = os.path.abspath(project["project_dir"])
        record.project = {**record.project, **project}
        record.serve_settings = self._serving_flags() if settings.is_served else {}
        if settings.include and (self.compares_slaves or settings.origin("include") != "argument"):
            record.include = list(settings.include)

    def _serving_flags(self) -> dict[str, str]:
        """Return the settings for serving BOINC clients that were typed as flags, as text."""
        flags = {}
        # A project served to BOINC clients has local workers only on request.
        for name, value in self.settings.given((*SERVING_SETTINGS, "workers")).items():
            if self.settings.origin(name).startswith("--"):
                is_path = isinstance(value, Path)
                flags[name] = os.path.abspath(value) if is_path else format_value(value)
        return flags

    def _describe_start(self) -> str:
        """Return the banner that is printed at the start of a run."""
        directory, record = self.directory, self.directory.run_record
        total, handled = len(directory.program), directory.journal.handled
        if not total:
            state = "a new batch"
        elif self.compares_slaves:
            state = f"resume: {len(handled):,} of {total:,} handled"
        else:  # an executor's job may hold many calls
            state = f"resume: earlier calls, in {pluralize(total, 'job')}"
        if self.compares_slaves and handled.failures:
            rerun = f"pyboinc rerun --failed{directory_suffix(directory.path)}"
            state += f", {handled.failures} of them failed (to try these again: {rerun})"
        backend = f"{record.backend} ({self.settings.origin('backend')})"
        return f"pyboinc {__version__}  backend={backend}  seed={record.seed}  {state}"
