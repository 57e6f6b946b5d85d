"""Passes a job's events to its observers, and reports what each call has used or missed.

The host only observes.  The submitting program decides what follows; see its ``call_review.py``.
"""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack, contextmanager
from typing import Iterable, Iterator, Mapping

from pyboinc import file_events
from pyboinc.file_events import FileEvent
from pyboinc.slave.calls.files.outline import Outline
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers.abandoned_programs import wait_for_abandoned_programs
from pyboinc.slave.calls.observers.absent_paths import AbsentPaths
from pyboinc.slave.calls.observers.call_interrupter import CallInterrupter
from pyboinc.slave.calls.observers.commands import ParsedCommand
from pyboinc.slave.calls.observers.file_writes import FileWrites
from pyboinc.slave.calls.observers.job_events import OWN_ACCESS, observe_commands, observe_files
from pyboinc.slave.calls.observers.missed_files import MissedFiles
from pyboinc.slave.calls.observers.missed_programs import MissedPrograms
from pyboinc.slave.calls.observers.outside_writes import OutsideWrites
from pyboinc.slave.calls.observers.placeholders import Placeholders
from pyboinc.slave.calls.observers.unsent_files import UNSENT_FILES_ATTACHMENT, UnsentFiles
from pyboinc.slave.calls.observers.unsent_variables import (
    UNSENT_VARIABLES_ATTACHMENT,
    UnsentVariables,
)
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.calls.script import ImportedProgram
from pyboinc.slave.needed_programs import NeededPrograms
from pyboinc.slave.stamps import Stamp, path_exists

IS_HOOK_MODULE = True  # see `process_hooks.walk_stack`

_LOOKUPS = file_events.OPEN, file_events.DATABASE, file_events.LIST, file_events.STAT
_OTHER_OPERATIONS = (
    file_events.MATCH,
    file_events.MAKE_DIRECTORY,
    file_events.RENAME,
    file_events.REMOVE,
    file_events.REMOVE_TREE,
)


class CallObserver:
    """Observes the calls of *program*.  Install it before the user's script is imported."""

    def __init__(
        self, slot: str, program: ImportedProgram, attachments: Mapping[str, bytes]
    ) -> None:
        options = JobOptions.of(attachments)
        self._program = program
        self._options = options
        self._is_in_call = False  # the initializer counts as a call
        self._started_programs: set[str] = set()
        self._initializer_failure: tuple[Exception, CallReport] | None = None

        interrupter = CallInterrupter()
        on_read = interrupter.interrupt_now if options.stops_at_miss else None
        outline = Outline.of(attachments)
        self._placeholders = Placeholders(outline, program.root, program.path_of, on_read)
        self.writes = FileWrites(program.root)
        self._uses = self.writes.uses
        returned = attachments.get(UNSENT_FILES_ATTACHMENT, b"")
        self.unsent = UnsentFiles(program, options, returned, self.writes)
        self._missed = MissedFiles(
            program,
            options,
            self.unsent.returned_files,
            self.writes,
            self._placeholders,
            interrupter,
        )
        self._absent_paths = AbsentPaths(slot, program, self.writes.exists_or_was_created)
        self._outside_writes = OutsideWrites(slot)

        listed = NeededPrograms.listed_in(program.archive).names
        self._programs = MissedPrograms(slot, program.root, listed, options)
        variables = attachments.get(UNSENT_VARIABLES_ATTACHMENT, b"")
        self._variables = UnsentVariables(variables, program.root)
        self._packages = program.packages

    def install(self) -> None:
        if self._program.is_resumed:
            self._placeholders.remove_leftovers()
        observe_files(self._on_file_event, *_LOOKUPS, *_OTHER_OPERATIONS)
        observe_commands(self._on_command)
        for observer in (self.writes, self._variables, self._missed, self._programs):
            observer.install()
        # The hosts of a quorum must agree, whichever packages they have got.
        if self._options.stops_at_miss and not self._options.has_quorum:
            self._packages.install()

    def close(self) -> None:
        self._placeholders.close()

    # Handlers for file events and commands.

    def _on_file_event(self, event: FileEvent) -> None:
        self.unsent.before_write(event)
        if self._is_in_call:
            if event.operation in _LOOKUPS:
                self._on_lookup(event)
            elif event.target and not self._program.contains(event.target):
                self._outside_writes.add(event.target)
            self.unsent.on_file_event(event)
        self.writes.on_file_event(event)

    def _on_lookup(self, event: FileEvent) -> None:
        path = event.path
        creates = bool(event.flags & os.O_CREAT)
        if not self._program.contains(path):
            if creates:
                self._outside_writes.add(path)
            else:
                self._absent_paths.on_lookup(path)
            return

        # A placeholder is only for code that cannot be observed: Python must not find one.
        if self._placeholders.has_placeholder_at(path):
            is_for_write = creates or event.writes
            if not is_for_write and self.unsent.was_listed(path):
                return  # a listed file must not vanish; its search is reported, and so is a read
            self._placeholders.remove(path, is_for_write)

        is_failure = not (creates or path_exists(path) or self._uses[path].was_unlinked)
        if is_failure and self.unsent.on_failed_lookup(path):
            self._missed.on_failed_lookup(path)
            self._absent_paths.on_lookup(path)

    def _on_command(self, command: ParsedCommand) -> None:
        """Infer from its words what *command* uses."""
        if self._is_in_call:
            self._absent_paths.on_command(command)
            sys.audit("pyboinc.uses", "send_env", command.variables)  # for the simulator
        self._missed.on_command(command)
        self._started_programs.add(command.program)
        self.writes.has_started_program = True
        self._variables.on_command(command)
        for pattern in command.possible_inputs:
            if "*" in pattern or "?" in pattern:
                self.unsent.on_search_by_shell(pattern)
        for path in (*command.possible_inputs, *command.overwritten):
            self._uses[path].was_in_command = True
        for path in command.appended:
            if not self._uses[path].was_in_command:
                self._placeholders.remove(path, is_for_write=True)
                self.writes.on_append(path)
        self._programs.on_command(command)

    # Contexts around the initializer and each call, and the report on a call.

    @contextmanager
    def watching_initializer(self) -> Iterator[None]:
        """Observe the initializer in the ``with`` block.

        It has no report of its own.  So if it misses an input, each call fails and reports that.
        """
        self._variables.watch_command_line()  # the import has set it
        self.writes.begin_initializer()
        self._placeholders.create()
        try:
            with self._in_call() as observers:
                observers.enter_context(self._variables.watching())
                observers.enter_context(self._missed.watching())
                observers.enter_context(self._programs.watching(is_initializer=True))
                yield
        except Exception as error:
            report = self.add_to(CallReport())
            missed = report.missing_inputs, report.read_placeholders, report.missing_variables
            if not (any(missed) or report.looked_for or self._options.lacks_open_files):
                raise
            self._initializer_failure = error, report
        self.writes.end_initializer()
        # From now on, a read of one of these files shows that it is an input.
        paths = map(self._program.path_of, self._options.possible_outputs)
        self.writes.possible_outputs = {path: Stamp.of(path) for path in paths}

    @contextmanager
    def watching_call(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the call in the ``with`` block has missed an input."""
        if self._initializer_failure:
            error, _ = self._initializer_failure
            raise error.with_traceback(None)
        self._placeholders.create()
        self._started_programs.clear()
        # The first observer is the outermost, so its exception replaces those of the others.
        in_order = self._variables, self._missed, self._programs, self._packages
        with self._absent_paths.watching(), self._in_call() as observers:
            for observer in in_order:
                observers.enter_context(observer.watching())
            yield
            wait_for_abandoned_programs()

    @contextmanager
    def _in_call(self) -> Iterator[ExitStack]:
        """Mark a call as running; yield the stack on which its observers are to be entered."""
        with self.unsent.watching():
            self._is_in_call = True
            try:
                with ExitStack() as observers:
                    yield observers
            finally:
                self._is_in_call = False
                OWN_ACCESS.depth = 0  # the signal that stops a call can interrupt its counting

    @property
    def has_read_placeholder(self) -> bool:
        """Whether a placeholder was read.

        The job must then end, because a later call could use what was computed from it.
        """
        return bool(self._missed.read_placeholders)

    def add_to(self, report: CallReport) -> CallReport:
        """Return the *report* of the last call with the observations about it."""
        if self._initializer_failure:
            _, of_initializer = self._initializer_failure
            return of_initializer
        report = report._replace(
            looked_for=self.unsent.looked_for(),
            missing_inputs=self._missed.names(),
            read_placeholders=self._missed.read_placeholders,
            outputs_read=self._names(self._uses.where(lambda use: use.was_read)),
            missing_programs=sorted(self._programs.findings.missed),
            missing_variables=self._variables.missing(),
            missing_modules=sorted(self._packages.missed),
        )
        if not self._options.reports:  # the rest may differ between the hosts of a quorum
            return report
        started = sorted(self._started_programs)
        return report._replace(
            overwritten=self._overwritten_unread(),
            started_programs=started,
            watched_programs=started if self._placeholders.covers_all_files else [],
            absent_programs=sorted(self._programs.findings.absent),
            absent_paths=self._absent_paths.still_absent(),
            written_outside=self._outside_writes.take(),
            unset_variables=sorted(self._variables.read_by_libraries),
        )

    def _overwritten_unread(self) -> list[str]:
        """Return the files that the last call has overwritten without looking for them first."""
        paths = self._uses.where(lambda use: use.was_overwritten and not use.was_looked_for)
        return self._names(filter(os.path.isfile, paths))

    def _names(self, paths: Iterable[str]) -> list[str]:
        return sorted(map(self._program.name_of, paths))
