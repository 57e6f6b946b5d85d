"""Detects how a program's slaves have changed since their jobs were created.

Each job names the *archive* that its slave was packed into.  Here the slave is packed again and
compared with those archives.  That is done per *phase* (call of ``pyboinc_master``), because the
program may write a file in between that the next phase's slaves need.  Nothing is written to disk.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container

from pyboinc.app.bundle import FUNCTION_SUFFIX, pack
from pyboinc.app.program_files import describe_changes_since
from pyboinc.jobdir import JobDirectory, OutcomeFile
from pyboinc.jobdir.compact import jobs_in
from pyboinc.master.failure_advice import is_safe_relative_path
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.package_versions import describe_version_changes, installed_versions
from pyboinc.reuse.read_by_slaves import find_changed_reads
from pyboinc.reuse.slave_versions import Change, SlaveVersions

ArchivesByPhase = dict[int, set[str]]
"""The digests of the archives with which each phase called a slave."""


def find_relevant_slave_changes(
    directory: JobDirectory, phase: int | None = None, ignored_files: Container[str] = ()
) -> list[str]:
    """Like :func:`find_slave_changes`, but return nothing if there is no outcome to invalidate."""
    changes = find_slave_changes(directory, phase, ignored_files)
    return changes if changes and outcomes_in_use(directory) else []


def find_slave_changes(
    directory: JobDirectory, phase: int | None = None, ignored_files: Container[str] = ()
) -> list[str]:
    """Return a phrase, such as "app_slave.py changed", for each change to the slaves of *phase*.

    If *phase* is None, a slave counts as unchanged if it matches any phase.  Writes to
    *ignored_files*, and those by the program's result handlers, do not count.
    """
    record = directory.run_record
    changes, phrases = find_changed_reads(directory), set()
    # Storage format 1 packed slaves differently, so trust its own list of hashes first.
    if not record.files or find_changes_since_format_1(directory):
        versions = SlaveVersions(directory)
        for slave, archives in archives_in_use(directory).items():
            if phase is not None and phase not in archives:
                continue
            name = versions.current_name(slave, archives[max(archives)])
            if name is None:
                changes.append(Change(slave, "is gone"))
                continue
            packed = pack(directory.path, name, record.include)
            if record.packages:
                installed = installed_versions(packed.external)
                phrases.update(describe_version_changes(record.packages, installed))
            versions.add(packed.digest, packed.data)
            compared = archives if phase is None else {phase: archives[phase]}
            changes += _changes_unless_a_phase_matches(
                versions, compared, packed.digest, renames={slave: name}
            )
    if changes:
        by_handlers = HandlerLog(directory.path, directory.journal.edition).changed_files
        for change in changes:
            if not (change.is_write_to(by_handlers) or change.is_write_to(ignored_files)):
                phrases.add(str(change))
    return sorted(phrases)


def _changes_unless_a_phase_matches(
    versions: SlaveVersions, archives: ArchivesByPhase, current: str, renames: dict[str, str]
) -> list[Change]:
    """Return the changes since the last phase, or nothing if some phase used *current*."""
    changes: list[Change] = []
    for phase in sorted(archives):
        changes = []
        for archive in archives[phase]:
            changes += versions.changes(archive, current, renames)
        if not changes:
            break
    return changes


def outcomes_in_use(directory: JobDirectory) -> list[OutcomeFile]:
    """Return the outputs and failure reports that the program still needs."""
    withdrawn = set(jobs_in(directory.run_record.withdrawn))
    return [
        outcome
        for outcome in directory.outcomes()
        if outcome.sequence not in withdrawn
        and directory.program.call_of(outcome.sequence) is not None
    ]


def archives_in_use(directory: JobDirectory) -> dict[str, ArchivesByPhase]:
    """Return the archives of each slave that the program still calls; not those of executors."""
    spool, called_jobs = directory.spool, directory.program
    slaves = {
        slave: set(archives)
        for slave, archives in spool.archives.items()
        if not slave.endswith(FUNCTION_SUFFIX)
    }
    # In the common case, the answer is known without reading a million jobs.
    is_every_slave_called = len(slaves) == 1 or len(called_jobs) == len(spool)
    has_one_archive_each = all(len(archives) == 1 for archives in slaves.values())
    if is_every_slave_called and has_one_archive_each and len(directory.journal.phases) <= 1:
        return {slave: {1: archives} for slave, archives in slaves.items()}
    in_use: dict[str, ArchivesByPhase] = defaultdict(dict)
    for job in spool.calls(0, len(spool)):
        phase = called_jobs.phase_of(job.sequence)
        if phase and job.slave in slaves:
            in_use[job.slave].setdefault(phase, set()).add(job.bundle)
    return in_use


def find_changes_since_format_1(directory: JobDirectory) -> list[str]:
    """Return the changed files of a batch in storage format 1, which lists each file's hash."""
    path, record = directory.path, directory.run_record
    recorded = [name for name in (record.program, *record.slaves) if name]
    names = [name for name in recorded if is_safe_relative_path(name) and (path / name).exists()]
    return describe_changes_since(record.files, path, names, record.include)
