"""Signs code archives with the key that the app version on the client trusts.

An archive, or *bundle*, is a zip file of a *slave* (the user's worker program), named by its
digest.  The project's generated script trusts the project's own key.  An app version from
``pyboinc build`` trusts the key it was built with: the project's key, the key in the
``signing_key`` setting, or another key, in which case ``pyboinc sign`` must sign the archive first.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from pyboinc import disk
from pyboinc.app import signing
from pyboinc.errors import RejectedArchive, RejectedResult
from pyboinc.jobdir import check_archive
from pyboinc.jobdir.archives import read_signed
from pyboinc.printed import shell_quote
from pyboinc.slave.archive import FORMAT, key_id, signed_part


class ArchiveSigner:
    """Signs the archives in the directory *bundles*.

    The project's key pair is in the directory *keys*, and is generated on first use.  *signing_key*
    is the path of the user's private key, if any.
    """

    def __init__(self, bundles: Path, keys: Path, signing_key: Path | None) -> None:
        self._archives_folder = bundles
        self._private_key_path = keys / "archive.pem"
        self._users_key_path = signing_key
        public = keys / "archive.public"
        if not public.exists():
            disk.make_private_directory(keys)
            temporary = keys / f".archive.pem.{os.getpid()}.tmp"
            key = signing.generate()
            signing.save(key, temporary)
            os.rename(temporary, self._private_key_path)
            disk.publish(public, signing.public_key(key).encode())
        self.public_key = public.read_text("ascii", "replace")

    def signed_archive(self, bundle: str, slave: str, trusted_key: str) -> bytes:
        """Return the archive *bundle* of *slave*, signed by the key with the ID *trusted_key*.

        Raises :class:`~pyboinc.errors.RejectedArchive` if the private key is unavailable and
        ``pyboinc sign`` has not already signed the archive with it.
        """
        path = self._archives_folder / f"{bundle}.zip"
        check_archive(path, bundle)
        zipped = path.read_bytes()
        if trusted_key == key_id(self.public_key):
            return signing.sign_archive(zipped, slave, signing.load(self._private_key_path))
        if self._users_key_path is not None:
            private = signing.load(self._users_key_path)
            if key_id(signing.public_key(private)) == trusted_key:
                return signing.sign_archive(zipped, slave, private)
        with suppress(FileNotFoundError, RejectedResult):
            signed = read_signed(path)
            # The signature itself need not be verified here, because volunteers verify it.
            has_key = signed.startswith(f"{FORMAT}\nkey {trusted_key}\n".encode())
            if has_key and signed.endswith(signed_part(zipped, slave)):
                return signed
        sign = shell_quote("pyboinc", "sign", "--key", "FILE", self._archives_folder.parents[1])
        raise RejectedArchive(
            f"the app versions in apps/ run what the key {trusted_key} has signed, and the archive "
            f"of {slave} is not: {sign}, or run again with --signing-key FILE"
        )
