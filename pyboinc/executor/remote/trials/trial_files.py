"""Extracts from test runs which files the calls read and wrote.

A missing input often causes no exception: a ``glob`` or a shell command simply finds nothing.
Comparing return values is therefore not enough, and file accesses are compared too.

Most of a local trial's writes are *private*: they go to an overlay, and are recorded as a
``Change``.  The others are *real*.

In this module, a *path* is absolute and a *name* is relative to the job directory.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import chain, filterfalse, zip_longest
from tempfile import gettempdir
from typing import NamedTuple

from pyboinc.codec.output_files import problem_with_name
from pyboinc.executor.call_reads import EXAMINED, MISSING, Dependency, Reads, as_record, of_kind
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.own_files import Change, content_hash, hash_start
from pyboinc.executor.paths_in_text import home_directory
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.archive_contents import own_entries_of_home
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.program.remote_function import RemoteCall, RemoteFunction
from pyboinc.executor.remote.trials.launcher import Trial, TrialPair
from pyboinc.reuse.record import EXISTS, ReadKind
from pyboinc.shipping.analysis.missed_files import find_missed_files, with_directories
from pyboinc.shipping.analysis.send_policy import RequestedBy, is_program
from pyboinc.shipping.archive.declared_programs import is_conda_command
from pyboinc.slave.call_format import APPENDED, BEGUN
from pyboinc.slave.calls.files.output_patterns import covers, matches_outputs, split_parents
from pyboinc.slave.calls.home import is_left_on_host
from pyboinc.slave.files import chunks_of
from pyboinc.slave.files_left import is_idle_database_file
from pyboinc.slave.host_paths import restore_in_bytes
from pyboinc.slave.portable_paths import relative_name
from pyboinc.utils.introspection.user_code import is_users_file

_VARIABLE_KINDS = (ReadKind.ENVIRONMENT, ReadKind.INHERITED_VARIABLE)

_SENT_KINDS = (
    *_VARIABLE_KINDS,
    ReadKind.PATH,
    ReadKind.MATCHES,
    ReadKind.LINK_TARGET,
    ReadKind.COMMAND_DIRECTORY,
    ReadKind.ARGUMENTS,
    ReadKind.WORKING_DIRECTORY,
)
"""The kinds of local dependencies that also apply to results computed on a host."""

Digests = dict[str, str | None]
"""The digest of each file by its absolute path; None if the content is unknown."""


class FileDifferences(NamedTuple):
    """The output files of one trial that are missing or different in another."""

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


class MissingFiles(NamedTuple):
    """The names of the user's files and directories that were missing in the sandbox, per call."""

    by_call: Sequence[Set[str]]
    listed: Set[str]
    """The names that are not known to be needed, such as files that only matched a glob."""

    @classmethod
    def none(cls) -> MissingFiles:
        return cls([], frozenset())

    @property
    def names(self) -> set[str]:
        return set(chain.from_iterable(self.by_call))

    def joined(self, other: MissingFiles) -> MissingFiles:
        pairs = zip_longest(self.by_call, other.by_call, fillvalue=frozenset[str]())
        by_call = [{*left, *right} for left, right in pairs]
        return MissingFiles(by_call, {*self.listed, *other.listed})


# Files written by a local trial.


def _changes(trial: Trial, kind: str = "file") -> Iterator[tuple[str, Change]]:
    """Yield the path and the record of each change; all belong to the trial's last call."""
    for change in trial.output.file_changes:
        if change.kind == kind:
            yield os.path.join(trial.roots[change.root], change.name), change


def _real_writes(function: RemoteFunction, trial: Trial) -> dict[str, str]:
    """Return the state of each path that the trial wrote outside its overlays."""
    return {
        function.program.path_for(name): state
        for record in trial.output.records
        for name, state in record.writes.items()
    }


def _lasting_writes(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the paths of the real files and directories that a local trial left changed."""
    real = _real_writes(function, trial)
    files = {path for path in real if real[path] != EXISTS} - {path for path, _ in _changes(trial)}
    new_directories = real.keys() & {path for path, _ in _changes(trial, "folder")}
    return set(filter(os.path.exists, files | new_directories))


def written_locally(function: RemoteFunction, requirements: Requirements, trial: Trial) -> Digests:
    """Return the files that a local *trial*'s first call wrote, and a host would return."""
    digests: Digests = {}
    for name in trial.output.real_writes(0):
        path = function.program.path_for(name)
        if os.path.isfile(path):
            digests[path] = hash_start(path, os.path.getsize(path))
    if len(trial.output.results) == 1:  # changes are only recorded for the last call
        for path, change in _changes(trial):
            digests.pop(path, None)
            if _appends_to_existing(change, path):  # a host returns only the appended part
                digests[path] = None
            elif (digest := _digest_after(change, path)) != change.base_digest:
                digests[path] = digest  # a host does not return unchanged files
    return {path: digests[path] for path in digests if _is_returned(function, requirements, path)}


def _is_returned(function: RemoteFunction, requirements: Requirements, path: str) -> bool:
    """Whether a host would return the file *path*, if a call wrote it."""
    _, name = split_parents(function.program.name_of(path))
    if problem_with_name(name) or is_idle_database_file(name, size=0):
        return False
    if not requirements.returns_any_file:
        return matches_outputs(path, function.program.output_roots, requirements.outputs)
    return _is_user_location(function, path)


def _is_user_location(function: RemoteFunction, path: str) -> bool:
    """Whether *path* is neither a temporary file nor in a library's cache, such as ``~/.cache``."""
    if f"{path}/".startswith(tuple(f"{directory}/" for directory in function.directories())):
        return True
    temporary = f"{gettempdir()}/", f"{os.path.realpath(gettempdir())}/"
    return is_users_file(path) and not (f"{path}/".startswith(temporary) or "/." in path)


def _digest_after(change: Change, path: str) -> str:
    """Return the digest that the real file *path* would have after a private *change*."""
    if change.offset <= 0:
        return change.content_digest()
    digest = content_hash()
    # Large content is stored in a file, and `content` is then that file's path.
    added = chunks_of(change.content) if isinstance(change.content, str) else [change.content]
    with suppress(FileNotFoundError):  # the program has just removed it
        for chunk in chain(chunks_of(path), added):
            digest.update(chunk)
    return digest.hexdigest()


def removed_locally(function: RemoteFunction, trial: Trial) -> list[str]:
    """Return the names of the user's files that a local *trial* removed."""
    paths = (path for path, _ in _changes(trial, "removed") if _is_user_location(function, path))
    # SQLite removes these two files when it closes a database.
    removed = (path for path in paths if not path.endswith(("-wal", "-shm")))
    return sorted(map(function.program.name_of, removed))


def _appended_locally(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the names of the files to which the Python code of a local *trial* appended."""
    appends = (path for path, change in _changes(trial) if _is_append_by_python(change))
    return set(map(function.program.name_of, appends))


def changed_existing(function: RemoteFunction, trial: Trial) -> dict[str, bool]:
    """Map each existing file that a local *trial* wrote to whether the write was an append."""
    return {
        function.program.name_of(path): _appends_to_existing(change, path)
        for path, change in _changes(trial)
        if os.path.isfile(path)
    }


def _appends_to_existing(change: Change, path: str) -> bool:
    """Whether *change* appends to the existing file at *path*.

    Offset 0 counts only for an empty file, since a deleted and recreated file has that offset too.
    """
    is_empty = os.path.isfile(path) and not os.path.getsize(path)
    return _is_append_by_python(change) and (change.offset > 0 or is_empty)


def _is_append_by_python(change: Change) -> bool:
    # A change with a digest of the old content only looks like an append, and may be a rewrite.
    return change.is_append and not change.base_digest


def updated_locally(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the names of the user's files that a local *trial* read, and then rewrote."""
    return {
        function.program.name_of(path)
        for path, change in _changes(trial)
        if change.basis == "read"
        and not change.is_append
        and os.path.isfile(path)
        and change.content_digest() != change.base_digest
    }


def written_unread(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the files that a local trial appended to, or overwrote without reading them first.

    They can still appear among its reads: Pillow, for example, checks whether a file exists before
    saving, and a call may read what its subprocess just wrote.
    """
    overwritten = (path for path, change in _changes(trial) if _is_written_unread(change))
    return {*map(function.program.name_of, overwritten), *_appended_locally(function, trial)}


def _is_written_unread(change: Change) -> bool:
    # The basis of a change is what the call is known to have seen of the file before.
    if change.basis == "unobserved":
        return not change.is_append
    return change.basis != "read"


def paths_written(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the files that a local *trial* wrote, and the directories it created."""
    real = {path for path, state in _real_writes(function, trial).items() if state != EXISTS}
    return real | {path for kind in ("file", "folder") for path, _ in _changes(trial, kind)}


def hidden_home_files_written(function: RemoteFunction, trial: Trial) -> list[str]:
    """Return a local *trial*'s files in hidden parts of the home directory, which hosts keep."""
    home = home_directory()
    own = own_entries_of_home(function)
    files = filter(os.path.isfile, paths_written(function, trial))
    names = (relative_name(path, home) for path in files)
    return sorted(
        f"~/{name}"
        for name in names
        if is_left_on_host(name, own) and not name.startswith((".cache/", ".config/"))
    )


def directories_written_to(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the user's directories that a local *trial* wrote to, but did not create."""
    written = paths_written(function, trial)
    existing = {os.path.dirname(path) for path in written} - written
    return {path for path in existing if os.path.isdir(path) and _is_user_location(function, path)}


def without_own_outputs(
    function: RemoteFunction, requirements: Requirements, trial: Trial
) -> Reads:
    """Return the first call's reads, excluding accesses to its own output files.

    Treating those as inputs would send an earlier run's outputs to hosts, or invalidate the cached
    result as soon as its files arrive.
    """
    program = function.program
    written = set(map(program.name_of, paths_written(function, trial)))
    unread = written_unread(function, trial)

    def is_own_output(dependency: Dependency) -> bool:
        kind, subject = dependency
        if kind not in (ReadKind.PATH, ReadKind.MATCHES):
            return False
        path = program.path_for(subject)
        name = program.name_of(path)
        if kind is ReadKind.MATCHES:
            is_empty = next(glob.iglob(subject, root_dir=program.job_directory), None) is None
            return is_empty and any(covers(name, output) for output in written)
        is_declared = matches_outputs(path, program.output_roots, requirements.outputs)
        is_returned = requirements.returns_any_file or is_declared
        return (name in unread and is_returned) or (name in written and not os.path.exists(path))

    reads = trial.output.records[0].reads if trial.output.records else {}
    if trial.was_cut_short:
        # The call might have created the missing files later.  If not, a host reports them.
        reads = {read: reads[read] for read in reads if reads[read] != MISSING}
    return {
        read: state
        for read, state in reads.items()
        if read.kind in _SENT_KINDS and not is_own_output(read)
    }


# Files read by a local trial.


def names_read(trial: Trial) -> set[str]:
    """Return the recorded names of the files and directories that a local *trial* looked at."""
    records = trial.output.records
    return {name for record in records for name in of_kind(record.reads, ReadKind.PATH)}


def names_found(trial: Trial) -> set[str]:
    """Like :func:`names_read`, without those that were missing."""
    states = (of_kind(record.reads, ReadKind.PATH) for record in trial.output.records)
    return {name for of_call in states for name in of_call if not of_call[name].startswith(MISSING)}


def observe_local_run(
    needs: Needs, trial: Trial, can_be_requested: Callable[[str], bool]
) -> tuple[Trial, Observation]:
    """Return a local *trial* without its doubtful reads, and an observation of its files.

    A file that was only examined, as with ``is_file()``, may not be needed, and stays a guess.  If
    the send policy withholds it, it is dropped, and the sandbox shows whether it matters.
    *can_be_requested* tells whether a host could get a file by asking for it.
    """
    function = needs.function
    records = []
    read: set[str] = set()
    for record in trial.output.records:
        reads = record.reads
        _relabel_conda_programs(function, reads)
        if trial.was_cut_short and needs.rules.grants_requests:
            # These may be old outputs, which the call would have replaced.  In the archive they
            # would count as inputs, so each call that needs one requests it instead.
            for name in filter(can_be_requested, _unopened_files(reads)):
                del reads[Dependency(ReadKind.PATH, name)]

        states = of_kind(reads, ReadKind.PATH)
        guesses = {name for name in states if states[name].startswith(EXAMINED)}
        if needs.rules.grants_requests:  # hosts get whatever a call asks for by name
            guesses = _found_by_searches(function, reads, guesses)
        read |= states.keys() - guesses
        for name in guesses - read:
            if needs.select_data([name]).withheld:
                del reads[Dependency(ReadKind.PATH, name)]
        records.append(record._replace(dependencies=as_record(reads)))

    observation = Observation(
        file_reasons=dict.fromkeys(map(function.program.path_for, read), RequestedBy.CALL),
        written_by_trials=_lasting_writes(function, trial),
    )
    return trial._replace(output=trial.output._replace(records=records)), observation


def _relabel_conda_programs(function: RemoteFunction, reads: Reads) -> None:
    """Relabel the conda commands among the *reads* as installed programs, which are not sent."""
    for name in of_kind(reads, ReadKind.PATH):
        if is_conda_command(function.program.path_for(name)):
            state = reads.pop(Dependency(ReadKind.PATH, name))
            reads.pop(Dependency(ReadKind.OPENED, name), None)
            reads[Dependency(ReadKind.PROGRAM, os.path.basename(name))] = state


def _unopened_files(reads: Reads) -> list[str]:
    """Return the files that a call only examined, or only named in a command."""
    named = of_kind(reads, ReadKind.UNOPENED)
    states = of_kind(reads, ReadKind.PATH)
    return [name for name, state in states.items() if name in named or state.startswith(EXAMINED)]


def _found_by_searches(function: RemoteFunction, reads: Reads, names: Set[str]) -> set[str]:
    """Return those *names* that a listing or a glob pattern among the *reads* covers."""
    path_for = function.program.path_for
    listed = set(map(path_for, of_kind(reads, ReadKind.PATH)))
    patterns = of_kind(reads, ReadKind.MATCHES)
    globs = [path_for(pattern).replace("**/", "*") for pattern in patterns]

    def is_found(path: str) -> bool:
        is_listed = os.path.dirname(path) in listed
        return is_listed or any(fnmatchcase(path, pattern) for pattern in globs)

    return {name for name in names if is_found(path_for(name))}


def data_files_read(needs: Needs, trial: Trial, position: int) -> set[str]:
    """Return the names of the files that a local call read, and that may be sent."""
    records = trial.output.records[position : position + 1]
    reads = (name for record in records for name in of_kind(record.reads, ReadKind.PATH))
    return set(needs.select_data(reads).sent)


def paths_used(function: RemoteFunction, trial: Trial) -> set[str]:
    """Return the paths that a local *trial* read or wrote, with their directories."""
    reads = (read for record in trial.output.records for read in record.reads)
    paths = {
        function.program.path_for(name)
        for kind, name in reads
        if name and kind not in _VARIABLE_KINDS
    }
    return with_directories(paths | paths_written(function, trial))


def uses_files(function: RemoteFunction, trial: Trial) -> bool:
    """Whether the first call of a local *trial* wrote files, or looked for any."""
    kinds = ReadKind.PATH, ReadKind.MATCHES
    reads = (read for record in trial.output.records[:1] for read in record.reads)
    looks = any(kind in kinds and not subject.endswith(".py") for kind, subject in reads)
    return looks or bool(paths_written(function, trial))


def unobserved_inputs(archive: FunctionArchive, call: RemoteCall, trial: Trial) -> set[str]:
    """Return the data files that only C code or a subprocess read in a trial's first *call*.

    Files that the user has named, in the arguments of *call* or in ``include``, are left out.
    """
    function = archive.function
    reads = (read for record in trial.output.records[:1] for read in record.reads)
    opened = {subject for kind, subject in reads if kind is ReadKind.OPENED}
    named = {*archive.requirements.included_files, *map(function.program.recorded_name, call.files)}
    named -= {function.program.recorded_name(path) for path in call.extra_paths}
    paths = archive.needs.select_data(opened - named).sent
    return {name for name, path in paths.items() if not is_program(path)}


# Files used in a sandbox.


def returned_by_host(function: RemoteFunction, output: JobOutput) -> Digests:
    """Return the files that the first call in a sandbox's *output* returned."""
    program = function.program
    return {
        program.path_for(name): (
            None
            if kind in (APPENDED, BEGUN)
            else content_hash(restore_in_bytes(content, program.job_directory)).hexdigest()
        )
        for kind, name, content in output.returned_files.get(0, ())
    }


def replaced_unsent(archive: FunctionArchive, call: RemoteCall, trials: TrialPair) -> set[str]:
    """Return the existing files that *call* may update locally but recreated in the sandbox."""
    function = archive.function
    paths = filter(os.path.isfile, returned_by_host(function, trials.remote.output))
    names = set(map(function.program.name_of, paths))
    return names - archive.names_sent([call]) - written_unread(function, trials.local)


def observe_lookups(needs: Needs, sandbox: Trial, call_count: int, sent: Set[str]) -> Observation:
    """Return the files besides those *sent* that a *sandbox* has looked up by their exact names.

    For public hosts, a file counts only if it is the one that a call has failed to open.
    """
    output = sandbox.output
    wanted: list[str] = []
    for position in range(call_count):
        exact = filterfalse(glob.has_magic, output.report(position).looked_for)
        names = _find_unsent(needs, exact, sent)
        failed_to_open = isinstance(output.exceptions.get(position), FileNotFoundError)
        if needs.rules.grants_requests or (failed_to_open and len(names) == 1):
            wanted += names
    return Observation.of_reason(map(needs.program.path_for, wanted), RequestedBy.CALL)


def find_missing_files(
    archive: FunctionArchive, calls: Sequence[RemoteCall], trials: TrialPair, sent: Set[str]
) -> MissingFiles:
    """Return the files besides those *sent* that *calls* read locally or sought in the sandbox."""
    needs = archive.needs
    remote = trials.remote.output
    outputs = written_unread(archive.function, trials.local)

    by_call = []
    needed: set[str] = set()
    for position, call in enumerate(calls):
        patterns = remote.report(position).looked_for
        names = _allowed_in_sandbox(needs, filterfalse(glob.has_magic, patterns), sent)
        names |= data_files_read(needs, trials.local, position) - sent
        needed |= names - needs.select_data(names).withheld.keys()

        names |= _allowed_in_sandbox(needs, filter(glob.has_magic, patterns), sent)
        if position not in remote.exceptions:
            names -= outputs
        if len(calls) == 1 and not archive.requirements.sends_named_files:
            # Whether these are sent is decided by `sends_named_files`, which is tried separately.
            names -= set(map(archive.program.name_of, call.files))
        by_call.append(names)
    return MissingFiles(by_call, listed=set(chain.from_iterable(by_call)) - needed)


def _find_unsent(needs: Needs, patterns: Iterable[str], sent: Set[str]) -> list[str]:
    return find_missed_files((needs.program.job_directory, os.sep), patterns, sent, is_users_file)


def _allowed_in_sandbox(needs: Needs, patterns: Iterable[str], sent: Set[str]) -> set[str]:
    """Return the unsent matches of *patterns*: directories, and files that a trial may get."""
    names = _find_unsent(needs, patterns, sent)
    allowed = needs.select_data(names, is_for_trial=True).sent
    path_for = needs.program.path_for
    return {name for name in names if name in allowed or os.path.isdir(path_for(name))}
