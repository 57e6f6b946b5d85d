"""Chooses small files to send in advance, which saves resending a call that reads one.

No call has asked for these *prefetched* files, and one that is withheld is still sent on request.
So this module withholds a file at the faintest sign of a secret, unlike the scan for credentials.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path, PurePath
from typing import NamedTuple

from pyboinc.errors import ConfigurationError
from pyboinc.executor.remote.file_requests import FileRequests
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.shipping.analysis.job_files import read_to_send
from pyboinc.shipping.archive.credential_guard import CredentialSearch
from pyboinc.slave.calls.files.output_patterns import matches_outputs
from pyboinc.slave.files_left import is_log_file
from pyboinc.slave.stamps import Stamp

MAX_FILE_BYTES = 64_000
_MAX_FILES_IN_JOB = 100
_MAX_BYTES_IN_JOB = 256_000

_MAX_BYTES_IN_RUN = 25_000_000
"""The total for all jobs.  Each job's input has its own copies, which could fill the disk."""

_MAX_ENTRIES = 2_000  # the most directory entries that a search examines

_SECRET_WORDS = (
    "secret|passw|passphrase|pgpass|pwd|cred|token|auth(?!or(?![iy]))|cookie|login|bearer|private"
    "|confiden|netrc|licen[cs]e|wallet|vault|apikey|keyring|keystore|keytab"
    "|keys?(?![a-z])|(?<![a-z])(pass|pw|pin|dsn|cert|session|webhook)s?(?![a-z])"
)
_PRIVATE_NAME_PATTERN = re.compile(
    rf"{_SECRET_WORDS}|history|\.(ipynb|[rq]md|nb|env|ovpn)([./]|$)", re.IGNORECASE
)
_PRIVATE_CONTENT_PATTERN = re.compile(
    "|".join(
        [
            _SECRET_WORDS,
            '"(cell_type|nbformat)"',  # a notebook under another name
            r"://[^\s/@]{1,200}@",  # a URL with a login
            r"^[^:\s]+:([0-9]+|\*):[^:\n]+:[^:\n]+:",  # a line of PostgreSQL's password file
            r"(?<![a-z0-9])(?=[a-z0-9]{20})[0-9]*[a-z]+[0-9]",  # a random text
            "[0-9a-f]{8}(-[0-9a-f]{4}){3}",  # a UUID
        ]
    ).encode(),
    re.IGNORECASE | re.MULTILINE,
)
_COMPRESSED_BEGINNINGS = b"PK\3\4", b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd", b"7z\xbc"


def may_be_private(name: str, content: bytes) -> bool:
    """Whether a file's path *name* or its *content* hints at a secret, or cannot be searched."""
    return bool(
        _PRIVATE_NAME_PATTERN.search(name)
        or content.startswith(_COMPRESSED_BEGINNINGS)
        or _PRIVATE_CONTENT_PATTERN.search(content.replace(b"\0", b""))  # also in UTF-16
    )


def is_hidden_from_others(path: str, top: str) -> bool:
    """Whether other users cannot read *path*, ignoring the modes of *top* and its parents."""
    real = PurePath(os.path.realpath(path))
    directories = set(real.parents) - {PurePath(top), *PurePath(top).parents}
    try:
        is_reachable = all(os.stat(directory).st_mode & stat.S_IXOTH for directory in directories)
        return not (is_reachable and os.stat(real).st_mode & stat.S_IROTH)
    except OSError:
        return True


class SmallFile(NamedTuple):
    stamp: Stamp
    content: bytes | None
    """None if it cannot be read, or may be private.  A call that needs it asks for it."""


@dataclass
class Prefetcher:
    """Reads and hands out the prefetched files of one function, unless it *is_off*."""

    requests: FileRequests
    is_off: bool
    _files: dict[str, SmallFile] = field(default_factory=dict, init=False)  # by name
    _sent_bytes: int = field(default=0, init=False)

    def __post_init__(self) -> None:
        self.program = self.requests.program

    def read(self, requirements: Requirements) -> None:
        """Read as many files as fit into a job, shallowest first, from the program's directories.

        Do not call this during a local test run, which could attribute these reads to its call.
        """
        known = self._files
        self._files = {}
        if self.is_off or self._sent_bytes >= _MAX_BYTES_IN_RUN:
            return
        room = _MAX_BYTES_IN_JOB
        for name, stamp in self._candidates(requirements):
            if stamp.size <= room and self.requests.is_allowed(name):
                is_unchanged = name in known and known[name].stamp == stamp
                self._files[name] = known[name] if is_unchanged else self._read(name, stamp)
                room -= len(self._files[name].content or b"")
                if len(self._files) == _MAX_FILES_IN_JOB:
                    break

    def _candidates(self, requirements: Requirements) -> Iterator[tuple[str, Stamp]]:
        """Yield the small unsent files that look like inputs, and that any user may read."""
        program = self.program
        directories = self.requests.directories
        top = os.path.realpath(program.job_directory)
        for entry in islice(directories.walk(directories.for_inputs()), _MAX_ENTRIES):
            name = program.name_of(entry.path)
            stamp = Stamp.of(entry.path, follow_symlinks=True)
            if (
                stamp is not None
                and 0 < stamp.size <= MAX_FILE_BYTES
                and name.isprintable()
                and not (name in program.sources or name in requirements.paths)
                and not (is_log_file(name) or name.endswith(".env"))
                # A host would return a declared output as if a call had written it.
                and not matches_outputs(entry.path, program.output_roots, requirements.outputs)
                and self.requests.is_available(entry, requirements)
                and not is_hidden_from_others(entry.path, top)
            ):
                yield name, stamp

    def _read(self, name: str, stamp: Stamp) -> SmallFile:
        path = self.program.path_for(name)
        try:
            content = read_to_send(Path(path))
        except ConfigurationError:
            return SmallFile(stamp, None)
        # For a link, both its own name and its target's may hint at a secret.
        both_names = f"{name}/{os.path.basename(os.path.realpath(path))}"
        credentials = CredentialSearch().in_file(name, content)
        is_private = may_be_private(both_names, content) or any(credentials)
        return SmallFile(stamp, None if is_private else content)

    def _is_current(self, name: str) -> bool:
        path = self.program.path_for(name)
        # The stamp of a database does not cover the commits in its WAL file.
        is_whole = not os.path.exists(f"{path}-wal")
        return is_whole and self._files[name].stamp == Stamp.of(path, follow_symlinks=True)

    def for_job(self, names: Container[str]) -> tuple[dict[str, bytes], dict[str, int]]:
        """Return the contents and modification times of the unchanged files among *names*."""
        if self._sent_bytes >= _MAX_BYTES_IN_RUN:
            return {}, {}
        contents = {
            name: file.content
            for name, file in self._files.items()
            if file.content and name in names and self._is_current(name)
        }
        self._sent_bytes += sum(map(len, contents.values()))
        # The times are in whole seconds, which every file system can store.
        return contents, {name: self._files[name].stamp.modified_at // 10**9 for name in contents}
