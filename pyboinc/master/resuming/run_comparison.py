"""Compares this run of a program with the run that recorded its calls.

``make_calls`` is the user's function that makes a phase's calls.  This module gathers the facts,
and the tables in :mod:`pyboinc.reuse.decisions` draw the conclusions: whether to call that function
again, and if so, whether its new calls replace the recorded ones.  In the code,
``directory.program`` is not a file, but the list of this run's calls, each with its job.

A *fingerprint* is a set of hashes of the program's code, its arguments, and the files and
environment variables that it has read.  One is stored for each *edition* of the calls.

A program may save the results of a phase in a file, and skip that phase when it finds the file in
its next run.  Its first phase is then not the recorded first phase, although nothing was edited.
Several of the facts serve to detect this.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from pyboinc.config import Settings
from pyboinc.jobs.jobdir import OUTPUT, JobDirectory
from pyboinc.jobs.jobdir.compact import CallJobMap
from pyboinc.master.caller import program_arguments
from pyboinc.master.reporting.next_command import (
    command_for_new_batch,
    master_command,
    with_settings,
)
from pyboinc.master.resuming import changed_slaves
from pyboinc.reuse.decisions import CallFacts, ProgramFacts
from pyboinc.reuse.fingerprint import Fingerprint, recorded_fingerprint, take_fingerprint
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.keys.function_keys import hash_function
from pyboinc.reuse.keys.object_keys import key_of
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.variables.random_states import random_states
from pyboinc.reuse.variables.reachable_variables import reachable_variables
from pyboinc.shipping.archive.job_kind import JobKind
from pyboinc.utils.messages.log import say

HANDLERS_CHANGED = "the code that handles results may act differently, so its calls are made again"
_JOBS_REDONE = "jobs are being redone, so the calls that followed from their results are made again"

_MISSED_EVENTS = (
    "pyboinc: the program's folder is too large or too busy to watch completely, so a change to a "
    "file that only C code or a subprocess reads may go unnoticed; after one, pass --run-new-calls"
)

_LATER_PHASE = "which phase of the program it is"
"""Marks the fingerprint of calls that were made after the program had used an executor (a pool).

It is stored in ``incomparable_sources``, the list of things that the calls depend on but that
cannot be hashed.  The next run therefore calls ``make_calls`` again.
"""


@dataclass
class Fingerprinter:
    """Takes and stores fingerprints of *program*, which is None in a notebook.

    :mod:`pyboinc.reuse.fingerprint` hashes the dependencies that are on disk.  This class adds
    those in memory: some variables that *make_calls* uses and, in a notebook, its code.
    *follows_executors* means that executors have used the directory since the previous phase.
    """

    directory: JobDirectory
    make_calls: Callable[[], object]
    program: Path | None
    follows_executors: bool

    def __post_init__(self) -> None:
        # Hash the code and the variables now, because make_calls may modify the variables that it
        # reads.  "Early" variables were set before PyBOINC was imported.  They may come from files
        # whose reading PyBOINC could not observe, so their values are hashed instead.
        self._notebook_code = hash_function(self.make_calls) if self.program is None else None
        early = PROGRAM_READS.early_variables
        variables = reachable_variables(self.make_calls) if early and self.program else {}
        self._early_variables = {
            name: key_of(variables[name].value).hex() for name in variables if name in early
        }

    def take(self, previous: Fingerprint | None, edition: int) -> Fingerprint:
        """Return the current fingerprint for *edition*.

        It also has the current hashes of the dependencies that *previous* lists.
        """
        arguments = () if self.program is None else program_arguments()
        fingerprint = take_fingerprint(
            self.directory.path, self.program, arguments, previous or Fingerprint(), edition
        )
        fingerprint.function = getattr(self.make_calls, "__qualname__", "")
        fingerprint.early_variables = self._early_variables
        if self._notebook_code is not None:  # a notebook has no source files to compare
            hashes, is_complete = self._notebook_code
            fingerprint.reads[ReadKind.CODE] = {**hashes}
            if not is_complete:
                fingerprint.incomparable_sources.append("what an open file or a cache has")
        return fingerprint

    def store(self, edition: int, is_accepted: bool, skipped_make_calls: bool) -> None:
        """Put the fingerprint of *edition* into the run record, which the caller must save.

        *is_accepted* is true if ``--use-old-calls`` has kept outdated calls.  If this run
        *skipped_make_calls*, it has not read all the dependencies, so their list is taken from the
        recorded fingerprint.
        """
        record = self.directory.run_record
        current_edition = self.directory.journal.edition
        extends_recorded = skipped_make_calls or edition == current_edition
        previous = recorded_fingerprint(self.directory) if extends_recorded else None
        fingerprint = self.take(previous, edition)
        fingerprint.is_accepted = is_accepted
        if self.follows_executors:
            fingerprint.incomparable_sources.append(_LATER_PHASE)
        if LISTENER.has_missed_events and not skipped_make_calls and previous is None:
            say(_MISSED_EVENTS)
        # `origins` has the fingerprints, by edition.  Keep that of the current edition too, in case
        # of a crash before the journal has committed the new edition.
        kept = {key: data for key, data in record.origins.items() if key == str(current_edition)}
        record.origins = {**kept, str(edition): fingerprint.to_json()}
        # Job directories of format version 1 had these file hashes instead of a fingerprint.
        record.files = {}


class RunComparison:
    """A comparison with the recorded run in *directory*; create it before ``make_calls`` runs."""

    def __init__(
        self, directory: JobDirectory, fingerprinter: Fingerprinter, settings: Settings
    ) -> None:
        self._directory = directory
        self._program = fingerprinter.program
        # In a script, an edit of a slave counts only if it may invalidate existing outcomes.  In a
        # notebook, changed_slaves.py never stops the run to ask the user about an edited slave, so
        # every edit counts.
        if self._program is None:
            self._slave_changes = changed_slaves.find_slave_changes(directory, phase=1)
        else:
            self._slave_changes = changed_slaves.find_relevant_slave_changes(directory, phase=1)
        edition = directory.journal.edition
        recorded = recorded_fingerprint(directory)
        # The files that earlier runs have read and changed once they began to handle results.
        self._handler_log = HandlerLog(directory.path, edition)
        self._has_fingerprint = recorded is not None
        self._recorded = recorded or Fingerprint()
        self._current = fingerprinter.take(recorded, edition) if recorded else Fingerprint()
        self._followed_executors_then = _LATER_PHASE in self._recorded.incomparable_sources
        self._follows_executors_now = fingerprinter.follows_executors
        self._program_changes = self._find_program_changes()
        self._initial_random_states = random_states()
        self.program_facts = ProgramFacts(
            asks_for_new_calls=settings.run_new_calls,
            asks_for_recorded_calls=settings.use_old_calls and not self._other_program_exists(),
            has_accepted_before=self._recorded.is_accepted,
            program_changed=bool(self._program_changes),
            slave_changed=bool(self._slave_changes),
            lacks_fingerprint=not self._has_fingerprint,
            reads_incomparable_data=bool(
                self._current.incomparable_sources or self._recorded.incomparable_sources
            ),
            phases_may_have_shifted=self._has_other_make_calls() or self._may_skip_phases(),
        )
        self.why_later_calls_are_outdated = self._check_later_calls()

    def _find_program_changes(self) -> list[str]:
        if self._has_fingerprint:
            return self._recorded.changes(self._current)
        if self._directory.run_record.files:
            return changed_slaves.compare_format_1_hashes(self._directory)
        return [self._unspecific_change()]  # an executor made the recorded calls

    def _unspecific_change(self) -> str:
        """Describe the change for the case that no changed file or argument can be named."""
        if self._follows_executors_now or self._followed_executors_then:
            return "the recorded calls belong to another phase of this program"
        return "the program makes different calls now"

    def _other_program_name(self) -> str | None:
        name = self._recorded.program
        return name if name and name != self._current.program else None

    def _other_program_exists(self) -> bool:
        """Whether a different program made the recorded calls, as opposed to this one renamed."""
        name = self._other_program_name()
        return name is not None and (self._directory.path / name).is_file()

    def _has_other_make_calls(self) -> bool:
        """Whether the same program now passes a ``make_calls`` with a different name."""
        is_same_program = self._recorded.program == self._current.program
        return is_same_program and self._recorded.function not in ("", self._current.function)

    def _may_skip_phases(self) -> bool:
        """Whether the program checks for a file that it saved after a phase in an earlier run.

        For example, it may run its first phase only ``if not os.path.exists("best.txt")``.
        """
        directory = self._directory
        log = self._handler_log
        # `reruns` lists the finished jobs that are to be done again, as after `pyboinc rerun`.
        has_ended_phase = directory.is_handled_up_to(1) or bool(directory.run_record.reruns)
        may_have_more_phases = len(directory.journal.phases) > 1 or not log.has_program_ended()
        return (
            self._has_fingerprint
            and has_ended_phase
            and may_have_more_phases
            and log.was_changed_between_phases(PROGRAM_READS.patterns_looked_for())
        )

    def _check_later_calls(self) -> str | None:
        """Return why handlers or later phases may make different calls now; None if they won't."""
        # The last phase began only after all earlier phases were fully handled.  If one of their
        # outcomes is unhandled now, its job must have been reset since.
        directory = self._directory
        last_phase = max(self._directory.journal.phases)
        if directory.run_record.reruns or not directory.is_handled_up_to(last_phase - 1):
            return _JOBS_REDONE
        old_code = self._recorded.reads[ReadKind.CODE]
        code = self._current.reads[ReadKind.CODE]
        if self._program_changes or not code.items() <= old_code.items():
            return HANDLERS_CHANGED
        reads_changed = self._has_fingerprint and self._handler_log.have_inputs_changed()
        return HANDLERS_CHANGED if reads_changed else None

    def call_facts(self, recorded: CallJobMap) -> CallFacts:
        """Compare the new calls, which are in ``directory.program``, with the *recorded* ones."""
        directory = self._directory
        calls = self._directory.program
        jobs = calls.jobs()
        recorded_jobs = recorded.jobs(0, directory.journal.phases[1])
        succeeded = [outcome.sequence for outcome in directory.outcomes() if outcome.kind == OUTPUT]
        reuses_every_job = self._count_reused_jobs() == len(jobs)
        return CallFacts(
            **asdict(self.program_facts),
            makes_same_calls=jobs == recorded_jobs,
            makes_no_calls=not jobs,
            makes_all_recorded_calls=all(calls.call_of(job) is not None for job in recorded_jobs),
            makes_only_earlier_calls=bool(jobs) and reuses_every_job,
            makes_fewer_calls=len(jobs) < len(recorded_jobs),
            is_other_phase=self._begins_with_other_phase(reuses_every_job),
            looked_for_saved_answers=self._handler_log.was_changed_between_phases(
                PROGRAM_READS.names[ReadKind.MATCHES]
            ),
            reuses_some_result=any(calls.call_of(job) is not None for job in succeeded),
            may_switch_silently=not succeeded or not jobs or self._is_directory_shared(recorded),
        )

    def _begins_with_other_phase(self, reuses_every_job: bool) -> bool:
        """Whether different calls mean a skipped phase, rather than new random inputs.

        Randomness cannot be the cause if no random number was drawn, or if every input is that of
        an earlier job.
        """
        may_be_random = not reuses_every_job and random_states() != self._initial_random_states
        return self._has_other_make_calls() or (self._program is not None and not may_be_random)

    def _is_directory_shared(self, recorded: CallJobMap) -> bool:
        """Whether several notebook cells or executors use this job directory in turn.

        It is then normal for the calls to differ from the recorded ones.
        """
        first_slaves = [self._directory.spool.call(job).slave for job in recorded.jobs(0, 1)]
        was_executor = any(JobKind.of(slave).is_pool for slave in first_slaves)
        return self._program is None or self._followed_executors_then or was_executor

    def _count_reused_jobs(self) -> int:
        earlier_job_count = self._directory.journal.job_count
        return sum(job < earlier_job_count for job in self._directory.program.jobs())

    def format_message(self, template: str, choices: str = "") -> str:
        """Fill in *template*, a message from a decision table, with the details of this run."""
        directory = self._directory
        total = len(directory.program)
        earlier = self._count_reused_jobs()
        new = total - earlier
        changes = list(dict.fromkeys(self._program_changes + self._slave_changes))
        return template.format(
            changes=changed_slaves.join_changes(changes) or self._unspecific_change(),
            total=total,
            earlier=earlier,
            new_jobs="1 is a new job" if new == 1 else f"{new:,} are new jobs",
            fresh_command=command_for_new_batch(master_command(directory), directory.run_record),
            choices=choices,
        )

    def describe_choices(self) -> str:
        """Return the user's options when no earlier result matches the new calls."""
        assert self._program is not None, "no case asks the user of a notebook"
        command = master_command(self._directory, self._program)
        other = self._other_program_name()
        choices = (
            f"  {with_settings(command, {'run_new_calls': True})}\n"
            "      run the new calls, and keep the earlier results for a run that needs them\n"
            f"  {command_for_new_batch(command, self._directory.run_record)}\n"
            "      run the new calls, and set the earlier results aside"
        )
        if self._other_program_exists():
            return (
                f"  put {self._program.name}, and its slave, into a directory of its own\n"
                f"      {other} keeps its results, and both may run at once\n{choices}"
            )
        alternative = "give this program a directory of its own" if other else "run it as before"
        return (
            f"{choices}\n  {command} --use-old-calls\n"
            "      ignore the new calls, and continue with the recorded ones\n"
            f"  or {alternative}: the earlier results are all there"
        )
