"""Selects and reads the user's data files for an archive or a job.

Small files are packed.  Large ones are only listed, and hosts download them separately.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from pyboinc.executor.remote.needs import Needs, Selection
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.master.slave_archives import credentials_in_large_files
from pyboinc.shipping.analysis.job_files import (
    MAX_ARCHIVE_BYTES,
    choose_large_files,
    read_to_send,
    size_of,
)
from pyboinc.shipping.analysis.send_policy import RequestedBy, Withheld, reason_not_to_send
from pyboinc.shipping.archive import large_files
from pyboinc.shipping.archive.credential_guard import CredentialSearch, FoundCredential
from pyboinc.slave import calls as layout
from pyboinc.utils.messages.formatting import shorten_list

_MAX_FILES_SHOWN = 5


def withheld_notes(needs: Needs, requirements: Requirements, selection: Selection) -> list[str]:
    withheld = selection.withheld | needs.select_matches(requirements.input_patterns).withheld
    return [describe_withheld(needs.function, withheld)] if withheld else []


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


class FilesToSend(NamedTuple):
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


def split_files(paths: Mapping[str, Path], other_bytes: int, limit: int) -> FilesToSend:
    """Read the files that fit within *limit* bytes; the rest are sent separately as large files."""
    sizes = {name: size_of(path) for name, path in paths.items()}
    large = {name: paths[name] for name in choose_large_files(sizes, other_bytes, limit)}
    small = {name: read_to_send(path) for name, path in paths.items() if name not in large}
    return FilesToSend(small, large)


def read_data_files(function: RemoteFunction, selection: Selection) -> FilesToSend:
    """Read the selected files that fit into the archive; list the others as large."""
    pickles = [pickled.member for pickled in function.pickles().values()]
    other_bytes = sum(map(len, (*function.program.sources.values(), *pickles)))
    return split_files(selection.sent, other_bytes, MAX_ARCHIVE_BYTES)


def describe_large_files(
    function: RemoteFunction, paths: Mapping[str, Path], is_of_call: bool = False
) -> large_files.Sources:
    program = function.program
    members = {
        f"{layout.FILES_DIRECTORY}/{program.archive_path(name)}": paths[name] for name in paths
    }
    return large_files.describe(Path(program.job_directory), members, is_of_call)
