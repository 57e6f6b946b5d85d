"""Builds the zip archive that lets volunteers' computers call a function of the user's program.

The archive contains the script, the user's imported modules, the variables that the function uses,
the files that its first call read, and the part of PyBOINC that executes calls (the *slave half*).
Nothing else leaves the user's computer.  The *manifest* tells the volunteer's side how to set up
the program.  *Shared values* are large arguments used by many calls, stored here only once.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any
from zipfile import ZipFile

from pyboinc import codec
from pyboinc.app.archive_size import check_size
from pyboinc.app.bundle import FUNCTION_SUFFIX, Bundle
from pyboinc.app.send_policy import RequestedBy, reason_not_to_send
from pyboinc.app.versions import slave_half
from pyboinc.app.zip_writer import uncompressed_zip
from pyboinc.executor import what_travels
from pyboinc.executor.function_for_volunteers import FunctionForVolunteers
from pyboinc.executor.program_files import ProgramFiles
from pyboinc.master.caller import program_arguments
from pyboinc.printed import shorten_list
from pyboinc.reuse.call_recorder import Reads
from pyboinc.slave import calls as layout
from pyboinc.slave.calls.portable_paths import absolute_path, relative_name

_MAX_FILES_SHOWN = 5


@dataclass
class Needs:
    """What calls of a function need besides the program's code and variables."""

    reads: Reads = field(default_factory=dict)
    """The files and environment variables (``$NAME``) that the first call read, with digests."""
    included_files: list[str] = field(default_factory=list)
    """Files that the user asked to send, with the ``include`` setting."""
    output_folders: list[str] = field(default_factory=list)
    """Folders that must exist because calls write to them."""
    sends_named_files: bool = False
    """Whether each call is sent with the files that its arguments name."""
    sends_arguments: bool = False
    """Whether the program's command-line arguments are sent, because results depend on them."""


def pack_archive(
    function: FunctionForVolunteers, needs: Needs, shared_values: Mapping[str, bytes]
) -> Bundle:
    """Build the archive for *function*; *shared_values* maps names to encoded values."""
    program = function.program
    data_files, notes = _data_files(program, needs)
    manifest = program.manifest() | _manifest(function, needs, data_files)
    contents = program.sources | data_files
    summary = _summary(function, manifest, contents)
    members = {
        f"{layout.FILES_DIRECTORY}/{program.archive_path(name)}": content
        for name, content in contents.items()
    }
    members |= {
        layout.MANIFEST_FILE: codec.encode(manifest, "the manifest", codec.Registry({})),
        layout.VARIABLES_FILE: function.pickled_variables,
        layout.DEFINITIONS_FILE: function.pickled_definitions,
        layout.EDITION_FILE: function.edition.encode(),
        layout.SUMMARY_FILE: summary.encode("utf-8", "replace"),
    }
    check_size(f"{function.name}()", {name: len(content) for name, content in members.items()})
    library, shared = layout.LIBRARY_DIRECTORY, layout.SHARED_VALUES_DIRECTORY
    members |= {f"{library}/{name}": content for name, content in slave_half.files().items()}
    members |= {f"{shared}/{name}": content for name, content in shared_values.items()}
    members[_slave_name(function)] = Path(layout.__file__).with_name("begin.py").read_bytes()
    return _bundle(function, uncompressed_zip(members), shared_values, (summary, *notes))


def reuse_archive(path: Path, function: FunctionForVolunteers) -> Bundle | None:
    """Load the archive of an earlier run from *path*; None if its definitions are out of date."""
    folder = f"{layout.SHARED_VALUES_DIRECTORY}/"
    with ZipFile(path) as archive:
        if archive.read(layout.DEFINITIONS_FILE) != function.pickled_definitions:
            return None
        shared_values = [name.removeprefix(folder) for name in archive.namelist() if folder in name]
    return _bundle(function, path.read_bytes(), shared_values, ())


def _slave_name(function: FunctionForVolunteers) -> str:
    return f"{Path(function.program.script or 'notebook').stem}.{function.name}{FUNCTION_SUFFIX}"


def _bundle(
    function: FunctionForVolunteers,
    archive: bytes,
    shared_values: Iterable[str],
    notes: tuple[str, ...],
) -> Bundle:
    return replace(
        function.archive,
        digest=sha256(archive).hexdigest(),
        data=archive,
        slave=_slave_name(function),
        modules=tuple(sorted(function.program.modules)),
        external=tuple(function.packages()),
        preload=function.program.modules_to_preload(),
        notes=notes,
        parts=frozenset(shared_values),
    )


def _manifest(
    function: FunctionForVolunteers, needs: Needs, data_files: Iterable[str]
) -> dict[str, Any]:
    """Return the manifest entries that describe *function* and its *data_files*."""
    program = function.program
    return {
        "name": function.name,
        "arguments": program_arguments() if needs.sends_arguments else [],
        "environment": _environment(needs.reads),
        "generator_states": dict(function.runner.streams.digests),
        "needs": asdict(needs),
        "package_settings": list(function.package_settings),
        "output_folders": needs.output_folders,
        "executable": [
            program.archive_path(name)
            for name in data_files
            if os.access(absolute_path(name, program.job_directory), os.X_OK)
        ],
    }


def _summary(
    function: FunctionForVolunteers, manifest: Mapping[str, Any], contents: Mapping[str, bytes]
) -> str:
    """Return a listing of the archive's contents for the user."""
    program = function.program
    environment = manifest["environment"]
    sends_named_files = manifest["needs"]["sends_named_files"]
    return what_travels.summary(
        f"{function.name}() takes this to {function.computers}",
        {
            "files": what_travels.files(
                {program.display_name(name): content for name, content in contents.items()}
            ),
            "variables": what_travels.variables(function.sent_variables()),
            "arguments": [" ".join(manifest["arguments"])],
            "environment": [f"{name}={value}" for name, value in environment.items()],
            "each call": ["the files that it names"] if sends_named_files else [],
            "they need": function.packages(),
        },
    )


def _data_files(program: ProgramFiles, needs: Needs) -> tuple[dict[str, bytes], list[str]]:
    """Return the data files to send, and notes for the user about files that are withheld."""
    files: dict[str, bytes] = {}
    refused = []
    for read in needs.reads:
        path = Path(program.job_directory, read)
        name = relative_name(str(path), program.job_directory)
        if read.startswith("$") or name in program.sources or not path.is_file():
            continue
        reason = reason_not_to_send(name, path, RequestedBy.SOURCE | RequestedBy.PATTERN)
        if reason and read not in needs.included_files:
            refused.append(f"{name} ({reason})")
        else:
            files[name] = path.read_bytes()
    notes = [f"not sent: {shorten_list(refused, _MAX_FILES_SHOWN)}"] if refused else []
    return files, notes


def _environment(reads: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that the first call read, plus the time zone."""
    names = [name[1:] for name in reads if name.startswith("$")]
    variables = {name: os.environ[name] for name in names if name in os.environ}
    return variables | {"TZ": os.environ.get("TZ") or _time_zone()}


def _time_zone() -> str:
    """Return the name of this computer's time zone."""
    _, _, name = os.path.realpath("/etc/localtime").partition("zoneinfo/")
    hours_west = time.timezone // 3600
    return name or f"<{time.tzname[0]}>{hours_west:+d}"
