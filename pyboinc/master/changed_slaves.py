"""Decides what to do when a slave was edited after some of its results arrived.

``changes_since_run.py`` detects the changes, and :mod:`pyboinc.reuse.decisions` lists the possible
decisions.  A *phase* is one call of ``pyboinc_master``; an *archive* is a packed version of a
slave.
"""

from __future__ import annotations

from pathlib import Path

from pyboinc.backends import Backend
from pyboinc.config import Settings
from pyboinc.errors import CheckpointMismatch
from pyboinc.jobdir import ERROR, JobDirectory
from pyboinc.jobdir.compact import as_ranges, jobs_in
from pyboinc.master.caller import pseudo_file_name
from pyboinc.master.calls import Calls
from pyboinc.master.changes_since_run import (
    MAX_CHANGES_SHOWN,
    archives_in_use,
    change_phrases,
    find_program_changes,
    find_relevant_slave_changes,
    handler_change_phrases,
    outcomes_in_use,
)
from pyboinc.master.next_command import (
    command_for_new_batch,
    directory_suffix,
    master_command,
    with_settings,
)
from pyboinc.printed import pluralize, shorten_list
from pyboinc.reuse.decisions import SLAVE_CASES, Decision, SlaveFacts, decide
from pyboinc.reuse.read_by_slaves import record_changed_reads
from pyboinc.reuse.slave_versions import Versions


def check_slaves(
    directory: JobDirectory, calls: Calls, settings: Settings, program: Path | None, phase: int
) -> str:
    """Switch the remaining jobs to the current slaves, or raise; return a note for the user.

    Slaves are compared phase by phase, because the program may write a file that the next phase's
    slaves need.  Files that the program itself writes do not count as changes to a slave;
    ``earlier_calls.py`` compares those.
    """
    record = directory.run_record
    origin = record.origins.get(str(directory.journal.edition), {})
    own_changes = change_phrases(origin.get("written", ())) | handler_change_phrases(directory)
    changes = sorted({*find_relevant_slave_changes(directory, phase)} - own_changes)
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
    changes_text = shorten_list(changes, MAX_CHANGES_SHOWN, "; ")
    command = master_command(directory, program)
    if case.decision is Decision.ASK:
        directory.save(record)  # so that the suggested command need not repeat the limits
        other_changes = find_program_changes(directory, program) if phase == 1 else []
        if other_changes:
            others_text = shorten_list(other_changes, MAX_CHANGES_SHOWN)
            changes_text += f". Inputs may be others, too: {others_text}"
        choices = _describe_choices(directory, command, inputs_may_differ=bool(other_changes))
        raise CheckpointMismatch(case.message.format(changes=changes_text, choices=choices))
    if case.decision is Decision.RETRY_FAILED:
        _retry_failed_jobs(directory)
    if case.decision is not Decision.TREAT_AS_NEW:
        _use_current_slaves(directory, calls, settings.accept_changes, phase, own_changes)
    return case.message.format(
        changes=changes_text,
        results=pluralize(output_count, "result"),
        fresh_command=command_for_new_batch(command, record),
    )


def _use_current_slaves(
    directory: JobDirectory, calls: Calls, accept: bool, phase: int, own_changes: set[str]
) -> None:
    """Make the unfinished jobs of *phase* run the current version of their slaves.

    If *accept* is true, earlier results are kept, and the current slaves also take over the jobs of
    later phases that are marked for rerun.  *own_changes* are ignored: they describe files that the
    program wrote itself.
    """
    record_changed_reads(directory, accept)
    versions = Versions(directory)
    due_phases: set[int | None] = {phase}
    if accept:
        due_phases.update(map(directory.program.phase_of, directory.run_record.jobs_to_redo()))
    for slave, archives_by_phase in archives_in_use(directory).items():
        if not (directory.path / slave).exists():
            continue  # its jobs keep running the archived version
        archives: set[str] = set()
        for due_phase in archives_by_phase.keys() & due_phases:
            archives.update(archives_by_phase[due_phase])
        if not archives:
            continue
        current = calls.pack_slave(slave).digest
        for archive in sorted(archives):
            changes = set(versions.changes(archive, current))
            if accept and changes:
                versions.accept(archive, current)
            # Without *accept*, a real change gets this far only if no result can be lost.
            if accept or not changes or changes - own_changes:
                versions.replace(archive, current)
    directory.run_record.packages |= calls.local_packages()


def _has_only_failures(directory: JobDirectory) -> bool:
    """Whether every outcome is a failure, and no handler or later phase has made calls."""
    journal = directory.journal
    return (
        len(journal.phases) <= 1
        and all(outcome.kind == ERROR for outcome in directory.outcomes())
        and not any(outcome.calls_made for outcome in journal.handled)
    )


def _retry_failed_jobs(directory: JobDirectory) -> None:
    """Mark every finished job for a retry; all of them have failed."""
    record = directory.run_record
    failed = {outcome.sequence for outcome in directory.outcomes()}
    # Update the journal first, so that the next run repeats this step after a crash.
    directory.journal.forget(failed)
    record.withdrawn = as_ranges(sorted(failed.union(jobs_in(record.withdrawn))))
    directory.save(record)


def _describe_choices(directory: JobDirectory, command: str, inputs_may_differ: bool) -> str:
    """Return the commands that the user can choose from after changing a slave."""
    settings = {"accept_changes": True}
    effect = "keep the results that are here; the changed slave does what is not done yet"
    if inputs_may_differ:
        settings["keep_results"] = True
        effect = "keep the results of inputs that are the same; the changed slave does all others"
    return (
        f"{_advice_on_failed(directory)}"
        f"  {with_settings(command, settings)}\n"
        f"      {effect}\n"
        f"  {command_for_new_batch(command, directory.run_record)}\n"
        "      set all results aside; the changed slave does every job\n"
        "  or put the files back as they were, and run the same command"
    )


def _advice_on_failed(directory: JobDirectory) -> str:
    """Return advice on rerunning only the failed jobs, or "" if none failed."""
    count = sum(outcome.kind == ERROR for outcome in outcomes_in_use(directory))
    if not count:
        return ""
    jobs = "the job that has failed" if count == 1 else f"the {count} jobs that have failed"
    return (
        f"  pyboinc rerun --failed{directory_suffix(directory.path)}\n"
        f"      have {jobs} done by the changed slave, and keep the other results:\n"
        "      it says what to type then\n"
    )


def apply_replacements(directory: JobDirectory, backend: Backend) -> None:
    """Save which archives replace the jobs' original ones, and inform the backend.

    Every run informs the backend, because the run that chose them may have been killed first.
    """
    record = directory.run_record
    directory.save(record)
    backend.use_archives(record.replacement_archives())
