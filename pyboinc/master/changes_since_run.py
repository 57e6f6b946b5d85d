"""Detects changes to a program's slaves, source and data since its calls were recorded.

Each change is described by a phrase for the user, such as "app_slave.py changed".  A *phase* is one
call of ``pyboinc_master``; an *edition* is the set of calls made by one version of the program.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from pyboinc.app.bundle import FUNCTION_SUFFIX, pack
from pyboinc.app.file_changes import describe_changes_since
from pyboinc.jobdir import JobDirectory, OutcomeFile
from pyboinc.jobdir.compact import jobs_in
from pyboinc.jobdir.run_record import RunRecord
from pyboinc.master.caller import program_arguments
from pyboinc.master.files_to_include import is_safe_relative_path
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.origin import Origin, find_origin
from pyboinc.reuse.package_versions import describe_upgrades, installed_versions
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.read_by_slaves import find_changed_reads
from pyboinc.reuse.slave_versions import Versions

MAX_CHANGES_SHOWN = 3
"""The number of files that a message lists by name; the rest are only counted."""


def find_relevant_slave_changes(directory: JobDirectory, phase: int | None = None) -> list[str]:
    """Like :func:`find_slave_changes`, but return no changes if no result is at stake."""
    changes = find_slave_changes(directory, phase)
    return changes if changes and outcomes_in_use(directory) else []


def find_slave_changes(directory: JobDirectory, phase: int | None = None) -> list[str]:
    """Return a phrase for each file of a slave that differs from its archive for *phase*.

    If *phase* is None, matching any phase is enough.  Files written by handlers are ignored. Files
    that slaves read from outside their working directories count in every phase. Nothing is written
    to disk.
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
        if record.packages:
            changes.update(describe_upgrades(record.packages, installed_versions(bundle.external)))
        versions.add(bundle.digest, bundle.data)
        changes_by_phase = []
        compared_phases = sorted(phases) if phase is None else [phase]
        for number in compared_phases:
            phrases: set[str] = set()
            for archive in phases[number]:
                phrases.update(versions.changes(archive, bundle.digest, {slave: name_now}))
            changes_by_phase.append(phrases)
        if all(changes_by_phase):
            changes |= changes_by_phase[-1]
    return sorted(changes - handler_change_phrases(directory)) if changes else []


def outcomes_in_use(directory: JobDirectory) -> list[OutcomeFile]:
    """Return the outcomes that the program still needs, except those of withdrawn jobs."""
    withdrawn = set(jobs_in(directory.run_record.withdrawn))
    return [
        outcome
        for outcome in directory.outcomes()
        if outcome.sequence not in withdrawn
        and directory.program.call_of(outcome.sequence) is not None
    ]


def archives_in_use(directory: JobDirectory) -> dict[str, dict[int, dict[str, None]]]:
    """Map each slave still in use to its phases, and each phase to its archives' digests."""
    spool, program = directory.spool, directory.program
    archives_of_slaves = {
        slave: archives
        for slave, archives in spool.archives.items()
        if not slave.endswith(FUNCTION_SUFFIX)
    }
    # In the common case of one archive per slave, avoid reading every call.
    all_are_called = len(archives_of_slaves) == 1 or len(program) == len(spool)
    has_one_phase = len(directory.journal.phases) <= 1
    have_one_archive = all(len(archives) == 1 for archives in archives_of_slaves.values())
    if all_are_called and has_one_phase and have_one_archive:
        return {slave: {1: archives} for slave, archives in archives_of_slaves.items()}
    in_use: dict[str, dict[int, dict[str, None]]] = {}
    for call in spool.calls(0, len(spool)):
        phase = program.phase_of(call.sequence)
        if phase and call.slave in archives_of_slaves:
            in_use.setdefault(call.slave, {}).setdefault(phase, {})[call.bundle] = None
    return in_use


def find_changes_since_format_1(path: Path, record: RunRecord) -> list[str] | None:
    """Return a phrase for each program file that changed since a run in storage format 1.

    Return None for later formats, which do not fill ``record.files``.
    """
    if not record.files:
        return None
    recorded = [name for name in (record.program, *record.slaves) if name]
    names = [name for name in recorded if is_safe_relative_path(name) and (path / name).exists()]
    return describe_changes_since(record.files, path, names, record.include)


def origin_of_program(
    directory: JobDirectory, program: Path | None, previous: Origin | None, edition: int
) -> Origin:
    """Return what the calls of *program* depend on now; *previous* is the origin of *edition*."""
    arguments = () if program is None else program_arguments()
    existed_before = open_handler_log(directory, edition).changes_kept_by_user(
        PROGRAM_READS.new_databases
    )
    return find_origin(directory.path, program, arguments, previous, existed_before)


def find_program_changes(directory: JobDirectory, program: Path | None) -> list[str]:
    """Return the changes, other than to slaves, that affect the recorded calls."""
    edition = directory.journal.edition
    previous = Origin.from_data(directory.run_record.origins.get(str(edition)))
    if previous is None or program is None:
        return []
    return previous.changes(origin_of_program(directory, program, previous, edition))


def change_phrases(names: Iterable[str]) -> set[str]:
    """Return every phrase that could report these files as changed or new."""
    return {f"{name} {change}" for name in names for change in ("changed", "is new")}


def open_handler_log(directory: JobDirectory, edition: int | None = None) -> HandlerLog:
    """Return the log of files changed by handlers in *edition* (default: the current one)."""
    edition = directory.journal.edition if edition is None else edition
    return HandlerLog(directory.path, edition)


def handler_change_phrases(directory: JobDirectory) -> set[str]:
    """Return the change phrases for files that handlers wrote, which slaves may receive later."""
    return change_phrases(open_handler_log(directory).existed_before)
