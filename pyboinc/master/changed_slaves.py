"""Decides what to do when a slave was edited after some of its results arrived, and does it.

A job is created with an *archive*, a packed version of its slave.  Unless the user must be asked
first, the unfinished jobs are switched to the current version.  ``SLAVE_CASES`` in
:mod:`pyboinc.reuse.decisions` lists the possibilities.
"""

from __future__ import annotations

from collections.abc import Container
from pathlib import Path

from pyboinc.config import Settings
from pyboinc.errors import CheckpointMismatch
from pyboinc.jobdir import ERROR, JobDirectory
from pyboinc.jobdir.compact import as_ranges, jobs_in
from pyboinc.master import change_messages
from pyboinc.master.caller import pseudo_file_name
from pyboinc.master.changes_since_run import (
    archives_in_use,
    find_relevant_slave_changes,
    outcomes_in_use,
)
from pyboinc.master.fingerprinter import find_program_changes
from pyboinc.master.slave_archives import SlaveArchives
from pyboinc.reuse.decisions import SLAVE_CASES, Decision, SlaveFacts, decide
from pyboinc.reuse.fingerprint import files_written_by_program
from pyboinc.reuse.read_by_slaves import record_changed_reads
from pyboinc.reuse.slave_versions import SlaveVersions


def update_slaves(
    directory: JobDirectory,
    archives: SlaveArchives,
    settings: Settings,
    program: Path | None,
    phase: int,
) -> str:
    """Switch the unfinished jobs of *phase* to the current slaves; return a note, maybe empty.

    Raises :class:`CheckpointMismatch` if the user must choose what happens to earlier results.
    The caller must save the run record.
    """
    # Files that the program writes for its slaves are no edits.  If their content differs, the
    # program makes its calls again, and those are compared with the earlier jobs.
    generated = files_written_by_program(directory)
    changes = find_relevant_slave_changes(directory, phase, ignored_files=generated)
    outcomes = outcomes_in_use(directory) if changes else []
    output_count = sum(outcome.kind != ERROR for outcome in outcomes)
    facts = SlaveFacts(
        is_notebook=program is None and not pseudo_file_name(),
        accepts_changes=settings.accept_changes,
        changed_since_outcomes=bool(changes),
        has_outputs=output_count > 0,
        has_only_failures=bool(changes) and _has_only_failures(directory),
    )
    case = decide(SLAVE_CASES, facts)
    if case.decision is Decision.ASK:
        directory.save(directory.run_record)  # so that the next command need not repeat the limits
        program_changes = find_program_changes(directory, program) if phase == 1 else []
        raise CheckpointMismatch(
            change_messages.question_about_slave(case, directory, program, changes, program_changes)
        )
    if case.decision is Decision.RETRY_FAILED:
        _retry_all_jobs(directory)
    if case.decision in (Decision.USE_SLAVE, Decision.RETRY_FAILED):
        _use_current_slaves(directory, archives, phase, settings.accept_changes, generated)
    return change_messages.note_about_slave(case, directory, program, changes, output_count)


def _use_current_slaves(
    directory: JobDirectory,
    archives: SlaveArchives,
    phase: int,
    accept: bool,
    generated_files: Container[str],
) -> None:
    """Make the unfinished jobs of *phase* run the current version of their slaves.

    With *accept*, earlier results stay valid for that version, and it also takes over the jobs of
    other phases that ``pyboinc rerun`` has selected.
    """
    record, versions = directory.run_record, SlaveVersions(directory)
    record_changed_reads(directory, accept)
    phases = {phase}
    if accept:
        phases.update(filter(None, map(directory.program.phase_of, record.jobs_to_redo())))
    for slave, archives_by_phase in archives_in_use(directory).items():
        old_versions = {old for number in phases for old in archives_by_phase.get(number, ())}
        if not old_versions or not (directory.path / slave).exists():
            continue  # the jobs of a deleted slave keep running its archive
        current = archives.pack(slave).digest
        for old in sorted(old_versions):
            changes = versions.changes(old, current)
            if changes and accept:
                versions.accept(old, current)
            elif changes and all(change.is_write_to(generated_files) for change in changes):
                continue  # these jobs need the files that were generated for them
            versions.replace(old, current)
    record.packages |= archives.local_packages()


def _has_only_failures(directory: JobDirectory) -> bool:
    """Whether every outcome is a failure, and no handler or later phase has made calls."""
    journal = directory.journal
    return (
        len(journal.phases) <= 1
        and all(outcome.kind == ERROR for outcome in directory.outcomes())
        and not any(outcome.calls_made for outcome in journal.handled)
    )


def _retry_all_jobs(directory: JobDirectory) -> None:
    """Mark the failed jobs as withdrawn; a master reissues every withdrawn job that it needs."""
    record = directory.run_record
    failed = {outcome.sequence for outcome in directory.outcomes()}
    # Update the journal first, so that the next run repeats this step after a crash.
    directory.journal.forget(failed)
    record.withdrawn = as_ranges(sorted(failed.union(jobs_in(record.withdrawn))))
    directory.save(record)
