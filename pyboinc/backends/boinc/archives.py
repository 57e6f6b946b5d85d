"""Signs slave archives, stages them for download, and removes them when no batch needs them.

A slave is the user's code for a job; hosts download it as a signed zip archive.  All jobs with the
same slave share one archive, even across batches, so BOINC's file deleter must not remove it.
Instead, ``<project>/pyboinc/archives/<batch>`` lists the archives that a batch uses, and the last
batch to end removes the archive.  A lock keeps staging and removal from running concurrently.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from pyboinc import disk
from pyboinc.app import signing
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.staging import is_staged, stage_file, unstage_file, write_shared_file
from pyboinc.backends.boinc.workunit_names import archive_name
from pyboinc.errors import BackendError, ConfigurationError, RejectedArchive, RejectedResult
from pyboinc.jobdir import JobDirectory, check_archive
from pyboinc.jobdir.archives import read_signed
from pyboinc.printed import shell_quote
from pyboinc.slave import archive as slave_archive

_MAX_USAGE_FILE_BYTES = 1 << 20


class NotSigned(BackendError):
    """A slave's archive is not signed, so volunteers would refuse it."""


class Archives:
    """The slave archives that one batch uses."""

    def __init__(self, directory: JobDirectory, project: Project, key_file: Path | None) -> None:
        self._directory = directory
        self._project = project
        self._key_file = key_file
        self._staged_names: dict[tuple[str, str], str] = {}  # (slave, digest) -> file name
        #: third-party module -> name of a staged slave that imports it
        self.imports: dict[str, str] = {}
        #: digest of a requested archive -> digest of the archive to stage instead
        self.replacements: Mapping[str, str] = {}
        self._usage_folder = project.pyboinc_folder / "archives"

    def stage(self, batch: int, slave: str, digest: str) -> str:
        """Stage the archive of *slave* with this *digest* if necessary; return its file name."""
        digest = self.replacements.get(digest, digest)
        name = self._staged_names.get((slave, digest))
        if name is None:
            signed = self._read_or_sign(slave, digest)
            name = archive_name(signed)
            with self._lock():
                self._record_use(batch, name)
                if not is_staged(self._project, name, len(signed)):
                    stage_file(self._project, name, signed)
            self._staged_names[slave, digest] = name
            for module in self._directory.archives.imports_of(digest):
                self.imports.setdefault(module, slave)
        return name

    def release(self, batch: int) -> None:
        """Remove the archives of *batch*, which has ended, unless another batch needs them."""
        with self._lock():
            batches = {name for name in disk.listing(self._usage_folder) if name.isdecimal()}
            unused = self._read_usage(str(batch))
            for other_batch in batches - {str(batch)}:
                unused -= self._read_usage(other_batch)
            for name in sorted(unused):
                unstage_file(self._project, name)
            disk.remove(self._usage_folder / str(batch))
        self._staged_names.clear()

    def _record_use(self, batch: int, name: str) -> None:
        """Add the archive *name* to the usage file of *batch*."""
        path = self._usage_folder / str(batch)
        names = self._read_usage(str(batch))
        if name not in names:
            text = "".join(f"{archive}\n" for archive in sorted({*names, name}))
            disk.crash_point("note archive", name)
            with disk.wrap_os_errors("write", path):
                write_shared_file(path, text.encode())

    def _read_usage(self, batch: str) -> set[str]:
        """Return the names of the archives that *batch* needs."""
        path = self._usage_folder / batch
        try:
            return set(disk.read_bounded(path, _MAX_USAGE_FILE_BYTES).decode().split())
        except (FileNotFoundError, RejectedResult, UnicodeDecodeError):
            return set()

    @contextmanager
    def _lock(self) -> Iterator[None]:
        """Prevent other masters from staging or removing archives at this project."""
        lock = os.open(self._usage_folder / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o664)
        try:
            if os.fstat(lock).st_uid == os.geteuid():
                os.fchmod(lock, 0o664)
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield
        finally:
            disk.close(lock)

    # Signing.

    def _read_or_sign(self, slave: str, digest: str) -> bytes:
        """Return the signed archive of *slave*.  Sign it if it has no valid signature yet."""
        public_key = self._read_public_key()
        path = self._directory.bundle_path(digest)
        try:
            signed = read_signed(path)
            fields, _ = slave_archive.open_archive(signed, public_key)
            if fields["slave"] == slave:
                return signed
            reason = f"{path.with_suffix('.signed').name} is signed for {fields['slave']}"
        except FileNotFoundError:
            reason = "it is not signed yet"
        except (RejectedArchive, RejectedResult) as error:
            reason = str(error)
        return self._sign(slave, digest, public_key, reason)

    def _sign(self, slave: str, digest: str, public_key: str, reason: str) -> bytes:
        """Sign an archive and return it; *reason* explains why it lacks a valid signature."""
        if self._key_file is None:
            command = shell_quote("pyboinc", "sign", "--key", "FILE", self._directory.path)
            raise NotSigned(
                f"volunteers run nothing that is not signed, and the archive of {slave} is not "
                f"({reason}): where the project's private key is, type {command}, or name the key "
                "with --signing-key; then run the same command"
            )
        key = signing.load(self._key_file)
        if signing.public_key(key) != public_key:
            raise ConfigurationError(
                f"the key {self._key_file} is not the project's: its volunteers trust the one in "
                f"{self._project.pyboinc_folder / 'public_key'}"
            )
        archive = self._directory.bundle_path(digest)
        check_archive(archive, digest)
        signed = signing.sign_archive(archive.read_bytes(), slave, key)
        disk.publish(archive.with_suffix(".signed"), signed)
        return signed

    def _read_public_key(self) -> str:
        path = self._project.pyboinc_folder / "public_key"
        try:
            return signing.read_public_key(path)
        except (FileNotFoundError, RejectedArchive) as error:
            raise ConfigurationError(
                f"the project has no public key ({error}); its owner types: "
                f"{self._project.setup_command}"
            ) from None
