"""Combines the observers of a job, and reports what each call has used or missed.

The host only observes.  The submitting program decides what follows; see its ``call_review.py``.
"""

from __future__ import annotations

import os
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Iterable, Iterator, Mapping

from pyboinc.slave.calls.files.outline import Outline
from pyboinc.slave.calls.files.prefetched_files import PrefetchedFiles
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers.absent_paths import AbsentPaths
from pyboinc.slave.calls.observers.commands import ParsedCommand, observe_commands
from pyboinc.slave.calls.observers.file_writes import FileWrites
from pyboinc.slave.calls.observers.missed_files import MissedFiles
from pyboinc.slave.calls.observers.missed_programs import HostLacksPrograms, MissedPrograms
from pyboinc.slave.calls.observers.placeholders import Placeholders
from pyboinc.slave.calls.observers.shared_directories import SharedDirectories, require_paths
from pyboinc.slave.calls.observers.unsent_files import UNSENT_FILES_ATTACHMENT, UnsentFiles
from pyboinc.slave.calls.observers.unsent_variables import (
    UNSENT_VARIABLES_ATTACHMENT,
    UnsentVariables,
)
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.needed_programs import NeededPrograms
from pyboinc.slave.portable_paths import relative_name
from pyboinc.slave.stamps import Stamp

if TYPE_CHECKING:
    from pyboinc.slave.calls.script import ImportedProgram


class CallObserver:
    """Observes the calls of *program*.  Create it before the user's script is imported."""

    def __init__(
        self, slot: str, program: ImportedProgram, attachments: Mapping[str, bytes]
    ) -> None:
        options = JobOptions.of(attachments)
        self._program = program
        self._options = options
        self._placeholders = Placeholders(Outline.of(attachments), program.root, program.path_of)
        self.prefetched = PrefetchedFiles(program, attachments, self._placeholders)
        self.unsent = UnsentFiles(
            program.manifest["local_files"],
            program.directory,
            program.root,
            returned=attachments.get(UNSENT_FILES_ATTACHMENT, b""),
            placeholders=self._placeholders,
        )
        self.writes = FileWrites(program.root, self.unsent.was_looked_for)
        self._missed = MissedFiles(program, options, self.unsent, self._placeholders)
        variables = attachments.get(UNSENT_VARIABLES_ATTACHMENT, b"")
        self._variables = UnsentVariables(variables, program.root)
        self._shared = SharedDirectories(options.shared_directories)
        self._absent_paths = AbsentPaths(slot)
        listed = NeededPrograms.listed_in(program.archive).names
        self._missed_programs = MissedPrograms(slot, program.root, listed, options)
        self._packages = program.packages
        self._programs: set[str] = set()
        self._named_in_commands: set[str] = set()

    def install(self) -> None:
        if self._program.is_resumed:
            self._placeholders.remove_leftovers()
        self.unsent.on_test = self.prefetched.on_test
        if self._options.reports and not self._options.is_trial:
            self.unsent.on_outside = self._absent_paths.on_lookup
        self.unsent.install()
        self.writes.install()
        self._variables.install()
        self._missed.install()
        self._missed_programs.install()
        # The hosts of a quorum must agree, whichever packages they have got.
        if self._options.stops_at_miss and not self._options.has_quorum:
            self._packages.install()
        observe_commands(self._on_command)
        if self._options.is_trial_incomplete:
            self.writes.observe_size_checks()
            self.unsent.is_begun = lambda path: path in self.writes.begun
            self.unsent.known_directories = [
                *map(self._program.path_of, self._options.work_directories)
            ]

    def close(self) -> None:
        self._placeholders.close()

    @contextmanager
    def watching_initializer(self) -> Iterator[None]:
        is_untried = self._options.is_trial_incomplete
        variables = self._variables.watching_initializer() if is_untried else nullcontext()
        self._variables.watch_command_line()  # the import has set it
        self.writes.begin_initializer()
        programs = self._watching_programs(is_initializer=True)
        with self.unsent.checking(), variables, programs:
            yield
        self.writes.end_initializer()
        paths = map(self._program.path_of, self._options.possible_outputs)
        self.writes.watched = {path: Stamp.of(path) for path in (*paths, *self.prefetched.names)}

    @contextmanager
    def watching_call(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the call in the ``with`` block has missed an input."""
        require_paths(self._options.required_paths)
        self._placeholders.create()
        self._programs.clear()
        self._named_in_commands.clear()
        programs = self._watching_programs()
        packages = self._packages.watching()
        with self.unsent.checking(), self._shared.checking():  # noqa: SIM117  # for Python 3.8
            with self._variables.watching(), self._missed.watching(), programs, packages:
                yield

    @property
    def has_read_placeholder(self) -> bool:
        """If so, the job must end: a later call could use what was computed from it."""
        return bool(self._missed.read_placeholders)

    @contextmanager
    def _watching_programs(self, is_initializer: bool = False) -> Iterator[None]:
        try:
            with self._missed_programs.watching(is_initializer):
                yield
        finally:
            missing = self._missed_programs.reasons_to_decline()
            if missing and not self._options.is_trial:
                raise HostLacksPrograms(*missing)

    def _on_command(self, command: ParsedCommand) -> None:
        if self._options.is_trial_incomplete:
            self._on_untried_command(command)
        self._missed_programs.on_command(command)

    def _on_untried_command(self, command: ParsedCommand) -> None:
        self._missed.on_command(command)
        self._programs.add(command.program)
        self.writes.has_started_program = True
        self._variables.on_command(command)
        for pattern in command.possible_inputs:
            if "*" in pattern or "?" in pattern:
                self.unsent.add_search(pattern)
        # A command that names a file may have emptied or removed it.
        self._named_in_commands.update(command.possible_inputs, command.overwritten)
        for path in set(command.appended) - self._named_in_commands:
            self._placeholders.remove(path, is_for_write=True)
            self.writes.on_append_by_shell(path)

    def add_to(self, report: CallReport) -> CallReport:
        """Return the *report* of the last call with the observations about it."""
        options = self._options
        report = report._replace(
            missing_inputs=self._missed.names(),
            read_placeholders=self._missed.read_placeholders,
            used_prefetched=self.prefetched.used(self.unsent.latest_searches),
            outputs_read=self._names(self.writes.read),
            missing_programs=sorted(self._missed_programs.not_found),
            missing_variables=self._variables.missing(),
            missing_modules=sorted(self._packages.missed),
        )
        if not options.reports:  # the rest may differ between the hosts of a quorum
            return report._replace(looked_for=self.unsent.missed_by_call())
        return report._replace(
            looked_for=self.unsent.searches_of_call(counts_created=options.is_trial),
            overwritten=self._overwritten_unread(),
            started_programs=sorted(self._programs),
            watched_programs=sorted(self._programs) if self._placeholders.covers_all_files else [],
            absent_programs=sorted(self._missed_programs.absent),
            absent_paths=self._absent_paths.still_absent(),
            failed_queries=self._missed_programs.queries(),
            unset_variables=sorted(self._variables.read_by_libraries),
        )

    def _overwritten_unread(self) -> list[str]:
        if not (self._options.is_trial or self._options.is_trial_incomplete):
            return []  # a trial has shown that already
        paths = (path for path in self.writes.overwritten if not self.unsent.was_looked_for(path))
        return self._names(filter(os.path.isfile, paths))

    def _names(self, paths: Iterable[str]) -> list[str]:
        return sorted(relative_name(path, self._program.directory) for path in paths)
