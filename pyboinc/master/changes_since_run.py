"""Finds what has changed since the calls of a program were made: its slaves, its text, its data."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from pyboinc.app.bundle import FUNCTION_SUFFIX, pack
from pyboinc.app.program_files import describe_changes_since
from pyboinc.jobdir import JobDirectory, OutcomeFile
from pyboinc.jobdir.compact import jobs_in
from pyboinc.jobdir.run_record import RunRecord
from pyboinc.master.caller import program_arguments
from pyboinc.master.files_to_include import is_safe_relative_path
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.origin import Origin, find_origin
from pyboinc.reuse.read_by_slaves import find_changed_reads
from pyboinc.reuse.slave_versions import Versions

MAX_CHANGES_SHOWN = 3
"""Files that a message names; it counts the others."""


def find_relevant_slave_changes(directory: JobDirectory, phase: int | None = None) -> list[str]:
    """Return a phrase for each file of a slave that differs from what made the results of *phase*.

    This is as :func:`find_slave_changes`, but empty if there is no result that could be lost.
    """
    changes = find_slave_changes(directory, phase)
    return changes if changes and outcomes_in_use(directory) else []


def find_slave_changes(directory: JobDirectory, phase: int | None = None) -> list[str]:
    """Return a phrase for each file of a slave that differs from its archive of *phase*.

    Without a *phase* a file may be as in any phase.  Files that handlers have written don't count.
    Files that slaves have read outside their slots count in each phase.
    Nothing on disk is changed.
    """
    record = directory.run_record
    changes = find_changed_reads(directory)
    if find_changes_since_format_1(directory.path, record) == []:
        return sorted(changes)
    versions = Versions(directory)
    for slave, phases in archives_in_use(directory).items():
        if phase is not None and phase not in phases:
            continue
        name_now = versions.name_now(directory.path, slave, phases[max(phases)])
        if not name_now:
            changes.add(f"{slave} is gone")
            continue
        bundle = pack(directory.path, name_now, record.include)
        versions.add(bundle.digest, bundle.data)
        new_names = {slave: name_now}
        changes_by_phase = [
            {
                change
                for archive in archives
                for change in versions.changes(archive, bundle.digest, new_names)
            }
            for number, archives in sorted(phases.items())
            if phase in (None, number)
        ]
        if all(changes_by_phase):
            changes |= changes_by_phase[-1]
    return sorted(changes - handler_change_phrases(directory)) if changes else []


def outcomes_in_use(directory: JobDirectory) -> list[OutcomeFile]:
    """Return the outcomes that the program calls for and that will not be replaced."""
    withdrawn = set(jobs_in(directory.run_record.withdrawn))
    return [
        outcome
        for outcome in directory.outcomes()
        if outcome.sequence not in withdrawn
        and directory.program.call_of(outcome.sequence) is not None
    ]


def archives_in_use(directory: JobDirectory) -> dict[str, dict[int, dict[str, None]]]:
    """Return the archives of each slave that the program calls now, by the phase of the calls."""
    spool, program = directory.spool, directory.program
    archives_of_slaves = {
        slave: archives
        for slave, archives in spool.archives.items()
        if not slave.endswith(FUNCTION_SUFFIX)
    }
    # If each slave has a single archive, there is no need to read all calls.
    all_are_called = len(archives_of_slaves) == 1 or len(program) == len(spool)
    has_one_phase = len(directory.journal.phases) <= 1
    if all_are_called and has_one_phase and all(len(a) == 1 for a in archives_of_slaves.values()):
        return {slave: {1: archives} for slave, archives in archives_of_slaves.items()}
    in_use: dict[str, dict[int, dict[str, None]]] = {}
    for call in spool.calls(0, len(spool)):
        if call.slave in archives_of_slaves and (phase := program.phase_of(call.sequence)):
            in_use.setdefault(call.slave, {}).setdefault(phase, {})[call.bundle] = None
    return in_use


def find_changes_since_format_1(path: Path, record: RunRecord) -> list[str] | None:
    """Return a phrase for each file of the program that is not as a run of format 1 recorded it.

    Return None if there is no such record; later formats have none.
    """
    if not record.files:
        return None
    recorded = [name for name in (record.program, *record.slaves) if name]
    names = [name for name in recorded if is_safe_relative_path(name) and (path / name).exists()]
    return describe_changes_since(record.files, path, names, record.include)


def origin_of_program(
    directory: JobDirectory, program: Path | None, previous: Origin | None, edition: int
) -> Origin:
    """Return what the calls of *program* depend on now; *previous* is that of *edition*."""
    arguments = () if program is None else program_arguments()
    existed_before = open_handler_log(directory, edition).changes_kept_by_user()
    return find_origin(directory.path, program, arguments, previous, existed_before)


def find_program_changes(directory: JobDirectory, program: Path | None) -> list[str]:
    """Return what has changed that the recorded calls depend on, except for slaves."""
    edition = directory.journal.edition
    previous = Origin.from_data(directory.run_record.origins.get(str(edition)))
    if previous is None or program is None:
        return []
    return previous.changes(origin_of_program(directory, program, previous, edition))


def change_phrases(names: Iterable[str]) -> set[str]:
    """Return the phrases that say that these files were changed."""
    return {f"{name} {change}" for name in names for change in ("changed", "is new")}


def open_handler_log(directory: JobDirectory, edition: int | None = None) -> HandlerLog:
    """Return the log of files that handlers have changed since the calls of this *edition*.

    The default is the current edition.
    """
    edition = directory.journal.edition if edition is None else edition
    return HandlerLog(directory.path, edition)


def handler_change_phrases(directory: JobDirectory) -> set[str]:
    """Return the phrases for files that handlers have written, which slaves may get later."""
    return change_phrases(open_handler_log(directory).existed_before)
