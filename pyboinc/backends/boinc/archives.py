"""Offers archives of the user's code for download, and removes them when no batch needs them.

All jobs with the same code share one signed zip archive, even across batches, so BOINC's file
deleter must not remove it.  Instead, the *usage file* ``<project>/pyboinc/archives/<batch>`` lists
the archives that a batch uses, and the last batch to end removes the archive.
"""

from __future__ import annotations

import fcntl
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.boinc.archive_signing import read_or_sign
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.staging import is_staged, stage_file, unstage_file, write_shared_file
from pyboinc.errors import RejectedResult
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.spool import SpooledCall

ARCHIVE_NAME_PATTERN = re.compile(r"pyb_slave_[0-9a-f]{32}\.zip")

_MAX_USAGE_FILE_BYTES = 1 << 20


class Archives:
    """The archives that one batch uses.

    If the user has edited the code since a job was requested, *replacements* maps the digest of the
    old archive to that of the new one.
    """

    def __init__(
        self,
        directory: JobDirectory,
        project: Project,
        batch_id: int,
        key_file: Path | None,
        replacements: Mapping[str, str],
    ) -> None:
        self._directory = directory
        self._project = project
        self._key_file = key_file
        self._replacements = replacements
        self._usage_file = project.pyboinc_folder / "archives" / str(batch_id)
        self._staged_names: dict[tuple[str, str], str] = {}  # (script, digest) -> file name
        self._importers: dict[str, str] = {}

    def stage(self, call: SpooledCall) -> str:
        """Put the archive that *call* needs into the download directory; return its file name."""
        script, digest = call.slave, self._replacements.get(call.bundle, call.bundle)
        if (script, digest) not in self._staged_names:
            signed = read_or_sign(self._directory, self._project, script, digest, self._key_file)
            name = f"pyb_slave_{sha256(signed).hexdigest()[:32]}.zip"
            with self._lock():
                self._record_use(name)
                if not is_staged(self._project, name, len(signed)):
                    stage_file(self._project, name, signed)
            self._staged_names[script, digest] = name
            for module in self._directory.archives.imports_of(digest):
                self._importers.setdefault(module, script)
        return self._staged_names[script, digest]

    def find_importers(self) -> dict[str, str]:
        """Map each third-party module that the staged archives need to a script that imports it."""
        return dict(self._importers)

    def release(self) -> None:
        """Remove the archives of this batch, which has ended, unless another batch needs them."""
        usage_directory = self._usage_file.parent
        with self._lock():
            # If a usage file is damaged, any archive may still be in use, so keep them all.
            with suppress(RejectedResult):
                unused = _read_usage(self._usage_file)
                for batch in disk.listing(usage_directory):
                    if batch.isdecimal() and batch != self._usage_file.name:
                        unused -= _read_usage(usage_directory / batch)
                for name in sorted(unused):
                    unstage_file(self._project, name)
            disk.remove(self._usage_file)

    def _record_use(self, name: str) -> None:
        try:
            names = _read_usage(self._usage_file)
        except RejectedResult:
            names = set()  # the file is rebuilt as the archives of unfinished jobs are staged again
        if name not in names:
            text = "".join(f"{archive}\n" for archive in sorted({*names, name}))
            disk.crash_point("note archive", name)
            with disk.wrap_os_errors("write", self._usage_file):
                write_shared_file(self._usage_file, text.encode())

    @contextmanager
    def _lock(self) -> Iterator[None]:
        """Prevent other programs from staging or removing archives at this project."""
        path = self._usage_file.with_name("lock")
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o664)
        try:
            if os.fstat(lock).st_uid == os.geteuid():
                os.fchmod(lock, 0o664)
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield
        finally:
            disk.close(lock)


def _read_usage(path: Path) -> set[str]:
    """Return the names in a usage file; raise :class:`RejectedResult` if it is damaged."""
    try:
        data = disk.read_bounded(path, _MAX_USAGE_FILE_BYTES)
    except FileNotFoundError:
        return set()
    names = set(data.decode("ascii", "replace").split())
    if not all(map(ARCHIVE_NAME_PATTERN.fullmatch, names)):
        raise RejectedResult(f"{path} is damaged")
    return names
