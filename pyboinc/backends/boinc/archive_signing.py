"""Provides a signed copy of an archive (a zip file of the user's code) for a BOINC project.

Volunteers' computers run only archives that are signed with the project's key.  The signed copy is
kept beside the archive in the job directory, so `pyboinc sign` can also create it on another
computer that holds the private key.
"""

from __future__ import annotations

from pathlib import Path

from pyboinc import disk
from pyboinc.app import signing
from pyboinc.backends.boinc.project import Project
from pyboinc.errors import BackendError, ConfigurationError, RejectedArchive, RejectedResult
from pyboinc.jobdir import JobDirectory, check_archive
from pyboinc.jobdir.archives import read_signed
from pyboinc.printed import shell_quote
from pyboinc.slave.archive import open_archive


class NotSigned(BackendError):
    """An archive has no valid signature, and there is no key to sign it with."""


def read_or_sign(
    directory: JobDirectory, project: Project, script: str, digest: str, key_file: Path | None
) -> bytes:
    """Return the archive with this *digest*, signed to run *script*; sign it if necessary."""
    public_key = _read_public_key(project)
    path = directory.bundle_path(digest)
    try:
        signed = read_signed(path)
        fields, _ = open_archive(signed, public_key)
        if fields["slave"] == script:
            return signed
        reason = f"{path.with_suffix('.signed').name} is signed for {fields['slave']}"
    except FileNotFoundError:
        reason = "it is not signed yet"
    except (RejectedArchive, RejectedResult) as error:
        reason = str(error)
    if key_file is None:
        command = shell_quote("pyboinc", "sign", "--key", "FILE", directory.path)
        raise NotSigned(
            f"volunteers would refuse the archive of {script} ({reason}); run {command} on the "
            "computer that has the project's private key, or pass the key with --signing-key; then "
            "run the same command again"
        )
    key = signing.load(key_file)
    if signing.public_key(key) != public_key:
        raise ConfigurationError(
            f"the key {key_file} is not the project's: its volunteers trust the one in "
            f"{project.pyboinc_folder / 'public_key'}"
        )
    check_archive(path, digest)
    signed = signing.sign_archive(path.read_bytes(), script, key)
    disk.publish(path.with_suffix(".signed"), signed)
    return signed


def _read_public_key(project: Project) -> str:
    try:
        return signing.read_public_key(project.pyboinc_folder / "public_key")
    except (FileNotFoundError, RejectedArchive) as error:
        raise ConfigurationError(
            f"the project has no public key ({error}); its owner must run: {project.setup_command}"
        ) from None
