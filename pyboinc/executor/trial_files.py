"""Compares the files of a pool's trials, for a function whose files are its results.

A call that lacks an input often fails without a sign, as when a shell command or a ``glob`` finds
nothing.  Its returned value is then no evidence, but its files and its reads are.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from typing import NamedTuple

from pyboinc.analysis.send_policy import is_program
from pyboinc.codec.output_files import problem_with_name
from pyboinc.executor.archive_for_volunteers import (
    VolunteerArchive,
    files_to_send,
    output_roots,
)
from pyboinc.executor.call_reads import DependencyKind, dependency_of, inputs_to_send, split_writes
from pyboinc.executor.function_for_volunteers import FunctionForVolunteers, VolunteerCall
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.private_files.own_files import Change, content_hash, hash_start
from pyboinc.slave.calls.call_files import matches_outputs
from pyboinc.slave.calls.portable_paths import relative_name
from pyboinc.slave.files import chunks_of
from pyboinc.slave.files_left import is_log_file

Digests = dict[str, str | None]
"""The digest of each file by its absolute path; None if the content is unknown."""


class FileDifferences(NamedTuple):
    """The names of the files that one trial has written, and another has not or not alike."""

    missing: list[str]
    different: list[str]

    @classmethod
    def between(cls, expected: Digests, actual: Digests, directory: str) -> FileDifferences:
        differences = cls([], [])
        for path, digest in sorted(expected.items()):
            if path not in actual:
                differences.missing.append(relative_name(path, directory))
            elif digest and actual[path] and digest != actual[path]:
                differences.different.append(relative_name(path, directory))
        return differences


def written_locally(
    function: FunctionForVolunteers, output: JobOutput, outputs: Sequence[str]
) -> Digests:
    """Return the files that the first call in a local *output* has written for *outputs*."""
    digests: Digests = {}
    for name in output.real_writes(0):
        path = os.path.join(function.program.job_directory, dependency_of(name).subject)
        if os.path.isfile(path):
            digests[path] = hash_start(path, os.path.getsize(path))
    overlaid = function.live.runner.writable_directories
    for change in output.private_writes(0):
        path = os.path.join(overlaid[change.root], change.name)
        # A host does not return a sent file that a copy has left as it was.
        if change.kind == "file" and (digest := _digest_after(change, path)) != change.base_digest:
            digests[path] = None if change.is_append and is_log_file(change.name) else digest
    roots = output_roots(function)
    return {
        path: digest
        for path, digest in digests.items()
        if matches_outputs(path, roots, outputs) and _may_be_returned(path, roots)
    }


def _digest_after(change: Change, path: str) -> str:
    """Return the digest that the real file *path* would have after a private *change*."""
    if change.offset <= 0:
        return change.content_digest()
    digest = content_hash()
    added = chunks_of(change.content) if isinstance(change.content, str) else [change.content]
    with suppress(FileNotFoundError):  # the program has just removed it
        for chunk in chain(chunks_of(path), added):
            digest.update(chunk)
    return digest.hexdigest()


def removed_locally(function: FunctionForVolunteers, output: JobOutput) -> list[str]:
    """Return the names of the user's files that the first call in a local *output* has removed."""
    directory = function.program.job_directory
    overlaid = function.live.runner.writable_directories
    changes = (change for change in output.private_writes(0) if change.kind == "removed")
    paths = {os.path.join(overlaid[change.root], change.name) for change in changes}
    # SQLite removes these two files when it closes a database.
    removed = (path for path in paths if not path.endswith(("-wal", "-shm")))
    return sorted(relative_name(path, directory) for path in removed)


def _may_be_returned(path: str, roots: Sequence[str]) -> bool:
    return any(problem_with_name(relative_name(path, root)) is None for root in roots)


def returned_by_host(function: FunctionForVolunteers, output: JobOutput) -> Digests:
    """Return the files that the first call in a host's *output* has returned."""
    roots = output_roots(function)
    return {
        os.path.join(roots[root], name): content_hash(content).hexdigest()
        for root, name, content in output.returned_files.get(0, ())
    }


def replaced_unsent(archive: VolunteerArchive, call: VolunteerCall, output: JobOutput) -> set[str]:
    """Return the user's files that *call* has written in a host's *output* without getting them."""
    function = archive.function
    paths = filter(os.path.isfile, returned_by_host(function, output))
    names = set(map(function.program.recorded_name, paths))
    return names - archive.files - archive.named_files([call])


def overwritten_unread(function: FunctionForVolunteers, output: JobOutput) -> set[str]:
    """Return the files that a local trial has written without reading them.

    They may be among its reads all the same: a library such as Pillow looks whether they exist,
    and a call may read what its subprocess has just written.
    """
    overlaid = function.live.runner.writable_directories
    return {
        function.program.recorded_name(os.path.join(overlaid[change.root], change.name))
        for change in output.file_changes
        if change.kind == "file" and _is_written_unread(change)
    }


def _is_written_unread(change: Change) -> bool:
    if change.basis == "unobserved":
        return not change.is_append
    return change.basis != "read"


def real_writes(output: JobOutput) -> set[str]:
    """Return the names of the real files and directories that a local trial has written."""
    return {
        dependency_of(name).subject
        for record in output.records
        for name in split_writes(record.reads)[1]
    }


def unsent_inputs(
    archive: VolunteerArchive, calls: Sequence[VolunteerCall], output: JobOutput
) -> list[str]:
    """Return the files that *calls* have read for their local *output*, but would not get."""
    function = archive.function
    reads: set[str] = set()
    for record in output.records:
        reads.update(inputs_to_send(split_writes(record.reads)[0]))
    unsent = reads - archive.needs.reads.keys() - archive.named_files(calls)
    # Without private files, a trial leaves its own files behind.
    written = real_writes(output) | overwritten_unread(function, output)
    paths, _refused = files_to_send(function, unsent - written, included=())
    return sorted(paths)


def unobserved_inputs(
    archive: VolunteerArchive, call: VolunteerCall, output: JobOutput
) -> set[str]:
    """Return the data files that only C code or a subprocess has read in a trial's first *call*.

    Files that the user has named, in the arguments of *call* or in ``include``, are left out.
    """
    function = archive.function
    reads = (dependency_of(name) for record in output.records[:1] for name in record.reads)
    opened = {subject for kind, subject in reads if kind is DependencyKind.OPENED}
    named = {*archive.needs.included_files, *map(function.program.recorded_name, call.files)}
    paths, _refused = files_to_send(function, opened - named, included=())
    return {name for name, path in paths.items() if not is_program(path)}
