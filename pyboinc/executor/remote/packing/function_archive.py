"""Packs the zip archive that lets hosts call a function of the user's program.

The archive contains the script, the user's imported modules, the variables that the function uses,
the files that its first call read, and the part of PyBOINC that executes calls.  Nothing else
leaves the user's computer.

These terms are used below:

* A ``Bundle`` is the bytes of an archive together with a description of its contents.
* The *summary* is a text that shows the user what is sent.
* The *manifest* is a file in the archive that tells the host how to set up the program.
* *Definitions* are the functions and classes that calls refer to.
* *Shared values* are large arguments that many calls use.  They are stored once in the archive
  instead of in each job's input.
"""

from __future__ import annotations

import glob
import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, fields, replace
from fnmatch import fnmatchcase
from functools import cached_property
from hashlib import sha256
from itertools import filterfalse, islice
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import ZipFile

from pyboinc import codec
from pyboinc.analysis.file_digests import flush_if_not_hashed
from pyboinc.analysis.job_files import (
    MAX_ARCHIVE_BYTES,
    check_size,
    choose_large_files,
    read_to_send,
    size_of,
)
from pyboinc.analysis.send_policy import (
    RequestedBy,
    Withheld,
    may_name_a_secret,
    reason_not_to_send,
)
from pyboinc.app_versions import slave_half
from pyboinc.archive import large_files
from pyboinc.archive.bundle import Bundle
from pyboinc.archive.credential_guard import CredentialGuard, CredentialSearch, FoundCredential
from pyboinc.archive.job_kind import JobKind
from pyboinc.archive.zip_writer import uncompressed_zip
from pyboinc.config.limits import format_size
from pyboinc.credentials import environment, redact
from pyboinc.executor.call_reads import (
    Dependency,
    Reads,
    as_record,
    of_kind,
    reads_in,
    state_of,
    with_kind,
)
from pyboinc.executor.paths_in_text import home_directory
from pyboinc.executor.program_calls import encode_job_input
from pyboinc.executor.remote.outgoing_files import Selection
from pyboinc.executor.remote.packing.summary import describe_variables, format_summary
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.program.remote_function import (
    RemoteCall,
    RemoteFunction,
)
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobdir.archive_store import ArchiveStore, ListedFiles
from pyboinc.jobdir.paths import JobPaths
from pyboinc.master.caller import program_arguments
from pyboinc.master.slave_archives import credentials_in_large_files
from pyboinc.messages.formatting import Remark, pluralize, shell_quote, shorten_list
from pyboinc.messages.log import replace_in_log
from pyboinc.reuse.os_hooks import ALL_VARIABLES
from pyboinc.reuse.record import ReadKind
from pyboinc.slave import calls as layout
from pyboinc.slave.calls.call_runner import FILE_PREFIX, LARGE_FILE_PREFIX
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.output_patterns import JOB_DIRECTORY_ROOT, covers, matches_outputs
from pyboinc.slave.calls.unsent_files import (
    MAX_LOCAL_FILES,
    UNSENT_FILES_ATTACHMENT,
    hash_of_directory,
    hash_of_name,
)
from pyboinc.slave.files_left import is_hidden
from pyboinc.slave.portable_paths import absolute_path, relative_name
from pyboinc.worker.directory_watcher import walk_directories

_MAX_FILES_SHOWN = 5
_MAX_DIRECTORIES = 5_000
_SHARED_PREFIX = f"{layout.SHARED_VALUES_DIRECTORY}/"
_TOO_MANY_FILES = (
    "there are more than {limit:,} files near the script: a call that misses "
    "one on another computer may not be noticed, so name those it needs with include"
)


@dataclass(frozen=True)
class Requirements:
    """What calls of a function need besides the program's code and variables."""

    reads: Reads = field(default_factory=dict)
    """The files and environment variables that the first call read, with digests."""
    included_files: list[str] = field(default_factory=list)
    """The files that the setting ``include`` names."""
    output_folders: list[str] = field(default_factory=list)
    """Directories that must exist because calls write to them."""
    sends_named_files: bool = False
    """Whether calls are known to need the files that their arguments name.

    Hosts get those files in any case, but a sandbox only if this is set.
    """
    sends_arguments: bool = False
    """Whether the program's command-line arguments are sent, because results depend on them."""
    named_variables: list[str] = field(default_factory=list)
    """The environment variables that the setting ``send_env`` names."""
    outputs: list[str] = field(default_factory=list)
    """The patterns of the files that calls return."""
    reads_outputs: bool = False
    """Whether the first call read a file that its arguments name, and that matches ``outputs``.

    Otherwise, such files are treated as outputs of an earlier run, and are not sent.
    """
    returns_any_file: bool = False
    """Whether calls return whatever they write, because the setting ``outputs`` is not given."""
    input_patterns: list[str] = field(default_factory=list)
    """The derived patterns, whose matches are among the *included_files* if there is room."""
    imported_variables: list[str] | None = None
    """The variables that a GPU job computes by importing the script; None for other jobs."""
    home: str = ""
    """The name of the user's home directory, if ``~`` is to lead to its copy on a host."""
    are_hosts_private: bool | None = None
    """Whether the files were selected for private hosts; None in archives of earlier releases."""
    is_tested: bool = False
    """Whether the archive passed a trial, so that a later run may send it again."""
    is_trial_incomplete: bool = False
    """Whether the trial was skipped, or was stopped before its calls finished."""
    awaits_trial: bool = False
    """Whether the archive is provisional: its jobs were sent while the trial was still running."""
    derived: DerivedOutputs = field(default_factory=DerivedOutputs, repr=False)
    """The outputs observed in trials.  Stored separately, because they change after packing."""

    @classmethod
    def from_stored(cls, stored: Mapping[str, Any], derived: DerivedOutputs) -> Requirements:
        return replace(cls(**stored), reads=reads_in(stored["reads"]), derived=derived)

    def as_stored(self) -> dict[str, Any]:
        """Return the form for an archive's manifest."""
        stored = {attribute.name: getattr(self, attribute.name) for attribute in fields(self)}
        del stored["derived"]
        return stored | {"reads": as_record(self.reads)}

    @cached_property
    def paths(self) -> dict[str, str]:
        """The states of the files and directories among the ``reads``, by name."""
        return of_kind(self.reads, ReadKind.PATH)

    def with_files(self, states: Mapping[str, str]) -> Requirements:
        """Return a copy that also reads these files.  Packing recomputes their *states*."""
        return replace(self, reads=self.reads | with_kind(ReadKind.PATH, states))

    def is_output(self, path: str, roots: Sequence[str]) -> bool:
        """Whether calls may return the file *path*; *roots* are those of ``outputs``."""
        if self.returns_any_file and self.derived.patterns:
            return self.derived.covers(relative_name(path, roots[JOB_DIRECTORY_ROOT]))
        return matches_outputs(path, roots, self.outputs)

    @property
    def starts_program(self) -> bool:
        """Whether the first call used the whole environment, as starting a subprocess does."""
        return Dependency(ReadKind.INHERITED_VARIABLE, ALL_VARIABLES) in self.reads

    def sends_named_file(self, path: str, roots: Sequence[str]) -> bool:
        """Whether a file goes with the calls that name it; *roots* are those of ``outputs``."""
        headers = self.derived.headers
        if headers and relative_name(path, roots[JOB_DIRECTORY_ROOT]) in headers:
            return False  # calls only append to it
        is_input = self.reads_outputs or not self.is_output(path, roots)
        return (self.sends_named_files and is_input) or path in RETURNED_PATHS


class PreparedJob(NamedTuple):
    """The *bundle* that a job runs, and its encoded *input*."""

    bundle: Bundle
    input: bytes

    def with_notes(self, notes: Iterable[str]) -> PreparedJob:
        return self._replace(bundle=replace(self.bundle, notes=(*self.bundle.notes, *notes)))


@dataclass(eq=False)
class FunctionArchive:
    """A packed archive for *function*.

    *revision* is that of the function's definitions when the archive was packed.  It grows
    whenever a call refers to a new function or class, which makes this archive out of date.
    """

    function: RemoteFunction
    revision: int
    requirements: Requirements
    bundle: Bundle
    returned_count: int = 0
    """The number of files that calls had returned when the archive was last checked for them."""
    checked_at: int = 0
    """The logical time at which the archive's files were last compared with the user's."""
    added_files: set[str] = field(default_factory=set)
    """The included files that are newer than the archive, and therefore go with each job."""
    inherited: Requirements | None = None
    """The requirements of the first archive that this one replaces.

    Those of later archives are not accumulated, because they would grow without bound.
    """

    def __post_init__(self) -> None:
        directory = self.function.program.job_directory
        self.files = {
            name for name in self.requirements.paths if os.path.isfile(Path(directory, name))
        }

    def add_notes(self, notes: Iterable[str]) -> None:
        """Add messages to show to the user when a job is created from this archive."""
        self.bundle = replace(self.bundle, notes=(*self.bundle.notes, *notes))

    def can_serve(self, shared_values: Set[str]) -> bool:
        """Whether the archive contains the named *shared_values* and all current definitions."""
        is_current = self.revision == self.function.definitions.revision
        return is_current and shared_values <= self.bundle.parts

    def prepare_job(
        self,
        calls: Sequence[RemoteCall],
        guard: CredentialGuard,
        options: JobOptions,
        other_attachments: Mapping[str, bytes],
    ) -> PreparedJob:
        """Return the archive and the input of a job that runs *calls*.

        The input has the values and files that this archive lacks, which *guard* checks for
        credentials.  If those files do not fit, a variant of the archive lists the large ones.
        """
        attachments = {
            name: value.data
            for call in calls
            for name, value in call.large_values.items()
            if name not in self.bundle.parts
        }
        wanted = [*self._names_for(calls), *options.possible_outputs]
        paths = self.function.outgoing.select(wanted, options.is_trial).sent
        files = _split_files(paths, other_bytes=0, limit=codec.DEFAULT.bytes)
        guard.check(files.credentials())

        directory = self.function.program.job_directory
        executable = [name for name in files.small if os.access(Path(directory, name), os.X_OK)]
        attachments |= self._file_attachments(files)
        attachments |= options._replace(executable=sorted(executable) or ()).as_attachments()
        attachments |= other_attachments
        attachments |= self._returned_name_attachments(calls)
        job_input = encode_job_input(self.function.name, calls, attachments)
        return PreparedJob(self._bundle_with(files.large), job_input)

    def _file_attachments(self, files: _FilesToSend) -> dict[str, bytes]:
        """Return the content of each small file, and the recorded state of each large one."""
        program = self.function.program
        attachments = {FILE_PREFIX + name: content for name, content in files.small.items()}
        for path in files.large.values():
            name = program.recorded_name(str(path))
            state = state_of(Dependency(ReadKind.PATH, name), program.job_directory)
            attachments[LARGE_FILE_PREFIX + name] = state.encode()
        return attachments

    def _returned_name_attachments(self, calls: Sequence[RemoteCall]) -> dict[str, bytes]:
        """Return the hashed names of earlier calls' outputs, so a host can detect a missing one."""
        returned = RETURNED_PATHS.latest_of_first(max(call.returned_before for call in calls))
        if not returned:
            return {}
        names = {relative_name(path, self.function.program.job_directory) for path in returned}
        names.difference_update(self.requirements.derived.overwritten)
        return {UNSENT_FILES_ATTACHMENT: b"".join(map(hash_of_name, sorted(names)))}

    def _bundle_with(self, paths: Mapping[str, Path]) -> Bundle:
        """Return the variant of the archive that also lists the large files at *paths*."""
        if not paths:
            return self.bundle
        data = read_bundle(self.function, self.bundle)
        sources = _describe_large_files(self.function, paths, is_of_call=True)
        variant = replace(self.bundle, data=data).with_call_files(sources)
        return replace(variant, large={**self.bundle.large, **sources})

    def named_files(self, calls: Iterable[RemoteCall]) -> set[str]:
        """Return the names of the files that go with *calls*, because their arguments name them."""
        roots = self.function.program.output_roots
        paths = (path for call in calls for path in call.files)
        sent = (path for path in paths if self.requirements.sends_named_file(path, roots))
        return set(map(self.function.program.recorded_name, sent)) - self.requirements.paths.keys()

    def possible_outputs(self, calls: Sequence[RemoteCall]) -> list[str]:
        """Return the files sent with *calls* that may be outputs rather than inputs.

        In ``convert("a.tif", "a.png")``, for example, the second may be left from an earlier run.
        """
        program = self.function.program
        names = set(self._unread_arguments(calls))
        if self.requirements.is_trial_incomplete and self.requirements.are_hosts_private:
            extra = (path for call in calls for path in call.extra_paths)
            paths = map(program.path_for, [*self.named_files(calls), *self.added_files, *extra])
            resembles_input = self.function.derived_inputs.resembles_input
            names.update(filterfalse(resembles_input, map(program.name_of, paths)))
        return sorted(filter(self._is_old_file_outside_archive, names))

    def _unread_arguments(self, calls: Sequence[RemoteCall]) -> Iterator[str]:
        """Yield the files that arguments name, if no trial saw a call read such a file."""
        program = self.function.program
        paths = {path for call in calls for path in call.files}
        if self.requirements.sends_named_files or not paths:
            return
        as_if_read = replace(self.requirements, sends_named_files=True)
        for path in paths:
            file_name = os.path.basename(path)
            is_sensitive = is_hidden(program.name_of(path)) or may_name_a_secret(file_name)
            is_withheld = is_sensitive and not self.requirements.are_hosts_private
            if as_if_read.sends_named_file(path, program.output_roots) and not is_withheld:
                yield program.name_of(path)

    def _is_old_file_outside_archive(self, name: str) -> bool:
        program = self.function.program
        path = program.path_for(name)
        is_in_archive = name in program.sources or program.recorded_name(path) in self.files
        return os.path.isfile(path) and not is_in_archive and path not in RETURNED_PATHS

    def names_sent(self, calls: Sequence[RemoteCall]) -> set[str]:
        """Return the names that the files and directories of a job of *calls* have on a host."""
        program = self.function.program
        extra = (path for call in calls for path in call.extra_paths)
        names = *self.files, *self.added_files, *self.named_files(calls), *extra
        sent = {program.name_of(program.path_for(name)) for name in names}
        return sent | {*program.sources, *self.requirements.output_folders}

    def changed_files(self) -> set[str]:
        """Return the needed files that have changed or appeared since the archive was packed."""
        directory = self.function.program.job_directory
        for name in self.files:
            flush_if_not_hashed(os.path.join(directory, name))
        return {
            name
            for name, state in self.requirements.paths.items()
            if state_of(Dependency(ReadKind.PATH, name), directory) != state
            and Path(directory, name).is_file()
        }

    def _names_for(self, calls: Sequence[RemoteCall]) -> list[str]:
        """Return the files that *calls* name or need, and those that are newer than the archive."""
        extra = {
            self.function.program.recorded_name(path) for call in calls for path in call.extra_paths
        }
        names = self.changed_files() | self.added_files | self.named_files(calls)
        return sorted(names | (extra - self.files))


def read_bundle(function: RemoteFunction, bundle: Bundle) -> bytes:
    """Return the bytes of an archive, which are dropped from memory once they are stored."""
    stored = JobPaths(Path(function.program.job_directory)).archives
    return bundle.data or ArchiveStore(stored).read(bundle.digest)


class _FilesToSend(NamedTuple):
    """Files to send, by name: the content of the *small* ones, and the paths of the *large*."""

    small: dict[str, bytes]
    large: dict[str, Path]

    def sizes(self) -> dict[str, int]:
        sizes = {name: len(content) for name, content in self.small.items()}
        return sizes | {name: size_of(path) for name, path in self.large.items()}

    def credentials(self) -> Iterator[FoundCredential]:
        search = CredentialSearch()
        for name in sorted(self.small):
            yield from search.in_file(name, self.small[name])
        yield from credentials_in_large_files(self.large)


def _split_files(paths: Mapping[str, Path], other_bytes: int, limit: int) -> _FilesToSend:
    """Read the files that fit within *limit* bytes; the rest are sent separately as large files."""
    sizes = {name: size_of(path) for name, path in paths.items()}
    large = {name: paths[name] for name in choose_large_files(sizes, other_bytes, limit)}
    small = {name: read_to_send(path) for name, path in paths.items() if name not in large}
    return _FilesToSend(small, large)


def _describe_large_files(
    function: RemoteFunction, paths: Mapping[str, Path], is_of_call: bool = False
) -> large_files.Sources:
    program = function.program
    members = {
        f"{layout.FILES_DIRECTORY}/{program.archive_path(name)}": paths[name] for name in paths
    }
    return large_files.describe(Path(program.job_directory), members, is_of_call)


def pack_bundle(
    function: RemoteFunction,
    requirements: Requirements,
    shared_values: Mapping[str, bytes],
    destination: str,
    available_files: Iterable[str],
) -> Bundle:
    """Pack the archive for *function*.

    *destination* is how the summary refers to the receivers, such as "the lab's computers".
    They may request the *available_files*.
    """
    selection = files_to_send(function, requirements.paths)
    data_files = _read_data_files(function, selection)
    files = data_files._replace(small=function.program.sources | data_files.small)
    local_files = list(islice(function.program.local_files(), MAX_LOCAL_FILES))

    manifest = _manifest(function, requirements, data_files.small)
    manifest["local_files"] = _hash_local_names(function, local_files)
    manifest["available_files"] = b"".join(map(hash_of_name, available_files))
    manifest["data_files"] = sorted(selection.sent)

    notes = _withheld_notes(function, requirements, selection)
    if len(local_files) == MAX_LOCAL_FILES:
        notes.append(_TOO_MANY_FILES.format(limit=MAX_LOCAL_FILES))
    summary = _summarize(function, requirements, manifest, files.sizes(), destination)

    members = _program_members(function, files.small, manifest, summary)
    _check_member_sizes(function, members)
    members |= _support_members(function, shared_values)
    large = _describe_large_files(function, files.large)
    data = uncompressed_zip(members | large_files.as_members(large))
    bundle = _make_bundle(function, requirements, data, shared_values, Remark(summary), *notes)
    return replace(bundle, large=large)


def _withheld_notes(
    function: RemoteFunction, requirements: Requirements, selection: Selection
) -> list[str]:
    derived = function.derived_inputs.select(requirements.input_patterns)
    withheld = selection.withheld | derived.withheld
    return [describe_withheld(function, withheld)] if withheld else []


def _program_members(
    function: RemoteFunction, files: Mapping[str, bytes], manifest: dict[str, Any], summary: str
) -> dict[str, bytes]:
    """Return the archive members that hold the user's code and data."""
    program = function.program
    return {
        **{f"{layout.FILES_DIRECTORY}/{program.archive_path(name)}": files[name] for name in files},
        layout.MANIFEST_FILE: codec.encode(manifest, "the manifest", codec.Registry({})),
        layout.VARIABLES_FILE: function.pickled_variables,
        layout.DEFINITIONS_FILE: function.definitions.pickled,
        layout.FUNCTION_VERSION_FILE: function.version.encode(),
        layout.SUMMARY_FILE: summary.encode("utf-8", "replace"),
    }


def _check_member_sizes(function: RemoteFunction, members: Mapping[str, bytes]) -> None:
    member_sizes = {name: len(content) for name, content in members.items()}
    variables_label = "the global variables (open a large file inside the function instead)"
    member_sizes[variables_label] = member_sizes.pop(layout.VARIABLES_FILE)
    check_size(f"{function.name}()", member_sizes)


def _support_members(
    function: RemoteFunction, shared_values: Mapping[str, bytes]
) -> dict[str, bytes]:
    """Return the members that are exempt from the archive's size limit.

    These are PyBOINC's host-side code, and the shared values, which have their own limit.
    """
    members = {}
    for name, content in slave_half.source_files().items():
        members[f"{layout.LIBRARY_DIRECTORY}/{name}"] = content
    for name, content in shared_values.items():
        members[_SHARED_PREFIX + name] = content
    members[_entry_script_name(function)] = Path(layout.__file__).with_name("begin.py").read_bytes()
    return members


def _summarize(
    function: RemoteFunction,
    requirements: Requirements,
    manifest: Mapping[str, Any],
    sizes: Mapping[str, int],
    destination: str,
) -> str:
    """Return the summary, and register a version without values for the log file."""
    variables = _describe_sent_variables(function, requirements)
    sections = {
        "files": _describe_files(function, requirements, sizes),
        "variables": [name + description for name, description in variables.items()],
        "arguments": [redact(shell_quote(*manifest["arguments"]))],
        "environment": list(manifest["environment"]),
        "each call": _describe_per_call_files(function, requirements),
        "they need": function.packages(requirements.paths),
    }
    without_values = {
        "variables": list(variables),
        "arguments": ["..."] if manifest["arguments"] else [],
    }
    headline = f"{function.name}() takes this to {destination}"
    summary = format_summary(headline, sections)
    replace_in_log(summary, format_summary(headline, sections | without_values))
    return summary


def _describe_sent_variables(
    function: RemoteFunction, requirements: Requirements
) -> dict[str, str]:
    # Captured values and initializer arguments may be passwords, so only their types are shown.
    bound = function.bound_values()
    descriptions = {name: f" ({type(value).__name__})" for name, value in bound.items()}
    sent = function.sent_variables()
    descriptions |= describe_variables(sent)
    imported_names = requirements.imported_variables or ()
    imported = {name: value for name, value in sent.items() if ".".join(name) in imported_names}
    for name, text in describe_variables(imported).items():
        descriptions[name] = f"{text} (hosts compute their own)"
    return descriptions


def _describe_per_call_files(function: RemoteFunction, requirements: Requirements) -> list[str]:
    entries = []
    has_file_arguments = any(map(os.path.isabs, list(function.encoder.use_counts)))
    if requirements.sends_named_files or has_file_arguments:
        entries.append("the files that it names")
    if not function.derived_inputs.are_sent_in_advance:
        patterns = map(function.program.display_name, requirements.input_patterns)
        entries += [f"what it reads of {pattern}" for pattern in patterns]
    return entries


def _describe_files(
    function: RemoteFunction, requirements: Requirements, sizes: Mapping[str, int]
) -> list[str]:
    """Return an entry of the summary for each derived pattern, and for each other file."""
    entries = {}
    others = dict(sizes)
    for pattern in filter(glob.has_magic, requirements.input_patterns):
        if matches := {name for name in others if covers(pattern, name)}:
            total = sum(sizes[name] for name in matches)
            entries[pattern] = f"{pluralize(len(matches), 'file')}, {format_size(total)}"
            others = {name: size for name, size in others.items() if name not in matches}
    entries |= {name: format_size(size) for name, size in others.items()}
    shown = {function.program.display_name(name): text for name, text in entries.items()}
    return [f"{name} ({shown[name]})" for name in sorted(shown)]


def _hash_local_names(function: RemoteFunction, local_files: Iterable[str]) -> bytes:
    """Return the names of the files and directories near the script, hashed for privacy.

    A host uses them to detect that a call looks for a file that was not sent, and to create a
    directory when a call writes to it.
    """
    paths = islice(walk_directories(function.directories()), _MAX_DIRECTORIES)
    directories = sorted(set(map(function.program.name_of, paths)))
    return b"".join([*map(hash_of_name, local_files), *map(hash_of_directory, directories)])


def find_credentials(
    function: RemoteFunction, requirements: Requirements
) -> Iterator[FoundCredential]:
    """Yield the credentials that the archive for *function* would contain."""
    data_files = _read_data_files(function, files_to_send(function, requirements.paths))
    yield from data_files._replace(small=function.program.sources | data_files.small).credentials()
    yield from function.credentials_in_variables()
    search = CredentialSearch()
    for name, value in environment_of(requirements).items():
        yield from search.in_value(name, f"the environment variable {name}", value, name)
    if requirements.sends_arguments:
        command_line = shell_quote(*program_arguments())
        yield from search.in_value("argv", "the program's command line", command_line)


def variables_matching(patterns: Sequence[str]) -> list[str]:
    """Return the names of the environment variables that match one of the *patterns*."""
    return sorted(
        name for name in environment() if any(fnmatchcase(name, pattern) for pattern in patterns)
    )


def environment_of(requirements: Requirements) -> dict[str, str]:
    """Return the environment variables to send: those that the call read by name, and ``TZ``."""
    names = of_kind(requirements.reads, ReadKind.ENVIRONMENT)
    if "HOME" not in requirements.named_variables:  # a host translates it
        names.pop("HOME", None)
    variables = {name: os.environ[name] for name in names if name in os.environ}
    return variables | {"TZ": os.environ.get("TZ") or _time_zone()}


def load_bundle(function: RemoteFunction, requirements: Requirements, path: Path) -> Bundle | None:
    """Load the archive of an earlier run from *path*; None if its definitions are out of date."""
    with ZipFile(path) as archive:
        if archive.read(layout.DEFINITIONS_FILE) != function.definitions.pickled:
            return None
        shared = [name for name in archive.namelist() if name.startswith(_SHARED_PREFIX)]
    return _make_bundle(function, requirements, path.read_bytes(), map(os.path.basename, shared))


def names_in_archive(function: RemoteFunction, requirements: Requirements, path: Path) -> list[str]:
    """Return those of the needed files that the stored archive at *path* has, or lists as large."""
    with ZipFile(path) as archive:
        members = {*archive.namelist(), *(file.name for file in ListedFiles.of(path).large)}
    in_archive = function.program.archive_path
    return [
        name
        for name in requirements.paths
        if f"{layout.FILES_DIRECTORY}/{in_archive(name)}" in members
    ]


def _make_bundle(
    function: RemoteFunction,
    requirements: Requirements,
    data: bytes,
    shared_values: Iterable[str],
    *notes: str,
) -> Bundle:
    return replace(
        function.local_archive,
        digest=sha256(data).hexdigest(),
        data=data,
        slave=_entry_script_name(function),
        modules=tuple(sorted(function.program.modules)),
        external=tuple(function.packages(requirements.paths)),
        preload=function.program.modules_to_preload(),
        notes=notes,
        parts=frozenset(shared_values),
    )


def _entry_script_name(function: RemoteFunction) -> str:
    """Return the name of the slave, the script in the archive that a host starts."""
    script = Path(function.program.script or "notebook").stem
    return JobKind.REMOTE_CALLS.slave_name(f"{script}.{function.name}")


def _manifest(
    function: RemoteFunction, requirements: Requirements, data_files: Iterable[str]
) -> dict[str, Any]:
    program = function.program
    return program.manifest() | {
        "name": function.name,
        "imports": function.definitions.imports,
        "arguments": program_arguments() if requirements.sends_arguments else [],
        "environment": environment_of(requirements),
        "generator_states": dict(function.live.runner.random_streams.digests),
        # Mainly for later runs, which may reuse the archive.
        "needs": requirements.as_stored(),
        # The variables of installed packages that the program has changed.
        "package_settings": list(function.definitions.package_settings),
        "imported_variables": requirements.imported_variables,
        "result_classes": function.definitions.installed_result_classes(),
        "output_folders": requirements.output_folders,
        "own_entries_of_home": own_entries_of_home(function),
        "executable": [
            program.archive_path(name)
            for name in data_files
            if os.access(absolute_path(name, program.job_directory), os.X_OK)
        ],
    }


def own_entries_of_home(function: RemoteFunction) -> list[str]:
    """Return the hidden entries of the home directory that the program uses, such as ``.data``.

    The list includes "." if the program works in the home directory itself.
    """
    home = home_directory()
    paths = *function.directories(), *(function.named_directories.paths - {home})
    entries = {relative_name(path, home).partition("/")[0] for path in paths}
    return sorted(entry for entry in entries if entry.startswith(".") and entry != os.pardir)


def files_to_send(
    function: RemoteFunction, reads: Iterable[str], is_for_trial: bool = False
) -> Selection:
    """Apply the send policy to the data files in *reads*, ignoring directories and modules."""
    program = function.program
    names = map(program.name_of, map(program.path_for, reads))
    data = (name for name in names if name not in program.sources)
    return function.outgoing.select(data, is_for_trial)


def describe_withheld(function: RemoteFunction, withheld: Mapping[str, Withheld]) -> str:
    """Name the *withheld* files with their reasons, and the setting that sends them anyway."""
    program = function.program
    entries = [f"{name} ({reason})" for name, reason in withheld.items()]
    text = f"not sent: {shorten_list(entries, _MAX_FILES_SHOWN)}"
    names = [
        program.name_for_include(name)
        for name in withheld
        if not reason_not_to_send(name, Path(program.path_for(name)), RequestedBy.NAME)
    ]
    if len(names) > _MAX_FILES_SHOWN:
        return f"{text}; name those that calls need with include=[...]"
    return f"{text}; if calls need that, give the pool include={names!r}" if names else text


def _read_data_files(function: RemoteFunction, selection: Selection) -> _FilesToSend:
    """Read those of the selected files that fit into the archive."""
    pickles = function.pickled_variables, function.definitions.pickled
    other_bytes = sum(map(len, (*function.program.sources.values(), *pickles)))
    return _split_files(selection.sent, other_bytes, MAX_ARCHIVE_BYTES)


def _time_zone() -> str:
    """Return a ``TZ`` value for this computer: the zone's name, or else its standard offset."""
    _, _, name = os.path.realpath("/etc/localtime").partition("zoneinfo/")
    sign = "-" if time.timezone < 0 else "+"
    hours, minutes = divmod(abs(time.timezone) // 60, 60)
    offset = f"{sign}{hours}:{minutes:02}" if minutes else f"{sign}{hours}"
    return name or f"<{time.tzname[0]}>{offset}"
