"""Compares this run of a program with the run that recorded its calls.

This module gathers the facts, and the tables in :mod:`pyboinc.reuse.decisions` draw the
conclusions: whether to call ``make_calls`` again, and if so, whether its new calls replace the
recorded ones.  A *fingerprint* covers the program's code, arguments and reads.  A *phase* is one
call of ``pyboinc_master``; a program may skip a phase whose answer it has saved in a file.
"""

from __future__ import annotations

from dataclasses import asdict

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.config import Settings
from pyboinc.jobdir import OUTPUT, JobDirectory
from pyboinc.jobdir.compact import CallJobMap
from pyboinc.master.changes_since_run import (
    find_changes_since_format_1,
    find_relevant_slave_changes,
    find_slave_changes,
)
from pyboinc.master.fingerprinter import LATER_PHASE, Fingerprinter
from pyboinc.reuse.decisions import CallFacts, ProgramFacts
from pyboinc.reuse.fingerprint import Fingerprint, recorded_fingerprint
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.random_states import random_states
from pyboinc.reuse.recorder import ReadKind


class RunComparison:
    """A comparison with the recorded run in *directory*; create it before ``make_calls`` runs."""

    def __init__(
        self, directory: JobDirectory, fingerprinter: Fingerprinter, settings: Settings
    ) -> None:
        self.directory = directory
        self._is_notebook = fingerprinter.program is None
        # A notebook user was not asked about changed slaves, so there every change counts.
        find_changes = find_slave_changes if self._is_notebook else find_relevant_slave_changes
        self._slave_changes = find_changes(directory, phase=1)
        edition, recorded = directory.journal.edition, recorded_fingerprint(directory)
        self._handler_log = HandlerLog(directory.path, edition)
        self._has_fingerprint = recorded is not None
        self._recorded = recorded or Fingerprint()
        self._current = fingerprinter.take(recorded, edition) if recorded else Fingerprint()
        self._was_later_phase = LATER_PHASE in self._recorded.incomparable_sources
        self._follows_executors = fingerprinter.follows_executors
        self._program_changes = self._find_program_changes()
        self._initial_random_states = random_states()
        self.program_facts = ProgramFacts(
            asks_for_new_calls=settings.keep_results,
            asks_for_recorded_calls=settings.accept_changes and not self.other_program_exists(),
            has_accepted_before=self._recorded.is_accepted,
            program_changed=bool(self._program_changes),
            slave_changed=bool(self._slave_changes),
            lacks_fingerprint=not self._has_fingerprint,
            reads_incomparable_data=bool(
                self._current.incomparable_sources or self._recorded.incomparable_sources
            ),
            phases_may_have_shifted=self._has_other_function() or self._may_skip_phases(),
        )

    def _find_program_changes(self) -> list[str]:
        if self._has_fingerprint:
            return self._recorded.changes(self._current)
        if self.directory.run_record.files:
            return find_changes_since_format_1(self.directory)
        return [self._general_reason()]  # an executor made the recorded calls

    def _general_reason(self) -> str:
        if self._follows_executors or self._was_later_phase:
            return "the recorded calls belong to another phase of this program"
        return "the program makes different calls now"

    def all_changes(self) -> list[str]:
        """Return at least one phrase that tells the user why the calls were made again."""
        changes = list(dict.fromkeys(self._program_changes + self._slave_changes))
        return changes or [self._general_reason()]

    def other_program(self) -> str | None:
        """Return the name of the program that made the recorded calls, unless it is this one."""
        name = self._recorded.program
        return name if name and name != self._current.program else None

    def other_program_exists(self) -> bool:
        """Whether a different program made the recorded calls, as opposed to this one renamed."""
        name = self.other_program()
        return name is not None and (self.directory.path / name).is_file()

    def _has_other_function(self) -> bool:
        """Whether a different function of the same program made the recorded calls."""
        is_same_program = self._recorded.program == self._current.program
        return is_same_program and self._recorded.function not in ("", self._current.function)

    def _may_skip_phases(self) -> bool:
        """Whether the program saved a file after a phase and is now looking for that file."""
        directory, log = self.directory, self._handler_log
        has_ended_phase = directory.is_handled_up_to(1) or bool(directory.run_record.reruns)
        may_have_more_phases = len(directory.journal.phases) > 1 or not log.has_program_ended()
        return (
            self._has_fingerprint
            and has_ended_phase
            and may_have_more_phases
            and log.was_changed_between_phases(PROGRAM_READS.patterns_looked_for())
        )

    # Whether the calls made by handlers and later phases still hold.

    def results_may_differ(self) -> bool:
        """Whether jobs are being redone whose results may have led to later calls."""
        # The last phase began only after all earlier phases were fully handled.
        directory, last_phase = self.directory, max(self.directory.journal.phases)
        return bool(directory.run_record.reruns) or not directory.is_handled_up_to(last_phase - 1)

    def handlers_may_differ(self) -> bool:
        """Whether handlers or later phases may make different calls, given the same results."""
        if self._program_changes:
            return True
        old_code, code = self._recorded.paths[ReadKind.CODE], self._current.paths[ReadKind.CODE]
        is_code_changed = not code.items() <= old_code.items()
        return self._has_fingerprint and (
            is_code_changed or self._handler_log.have_inputs_changed()
        )

    # After make_calls has run again, ``directory.program`` holds its new calls.

    def call_facts(self, recorded: CallJobMap) -> CallFacts:
        """Return the facts that decide whether the new calls replace the *recorded* ones."""
        directory, calls = self.directory, self.directory.program
        jobs, recorded_jobs = calls.jobs(), recorded.jobs(0, directory.journal.phases[1])
        done = [outcome.sequence for outcome in directory.outcomes() if outcome.kind == OUTPUT]
        reuses_every_job = self.count_reused_jobs() == len(jobs)
        # Different calls are either another phase's or a new draw.  Rule out the draw.
        is_no_new_draw = reuses_every_job or random_states() == self._initial_random_states
        alternates = self._is_notebook or self._was_later_phase or self._is_of_executor(recorded)
        return CallFacts(
            **asdict(self.program_facts),
            makes_same_calls=jobs == recorded_jobs,
            makes_no_calls=not jobs,
            makes_all_recorded_calls=all(calls.call_of(job) is not None for job in recorded_jobs),
            makes_only_earlier_calls=bool(jobs) and reuses_every_job,
            makes_fewer_calls=len(jobs) < len(recorded_jobs),
            is_other_phase=self._has_other_function() or (is_no_new_draw and not self._is_notebook),
            looked_for_saved_answers=self._handler_log.was_changed_between_phases(
                PROGRAM_READS.names[ReadKind.MATCHES]
            ),
            reuses_some_result=any(calls.call_of(job) is not None for job in done),
            may_switch_silently=not done or not jobs or alternates,
        )

    def count_reused_jobs(self) -> int:
        """Return how many of the program's calls map to jobs from an earlier run."""
        earlier_job_count = self.directory.journal.job_count
        return sum(job < earlier_job_count for job in self.directory.program.jobs())

    def _is_of_executor(self, calls: CallJobMap) -> bool:
        spool = self.directory.spool
        return any(spool.call(job).slave.endswith(FUNCTION_SUFFIX) for job in calls.jobs(0, 1))
