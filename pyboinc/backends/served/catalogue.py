"""The programs that clients run, and the archives of slaves, as clients download them.

If a client has a file, it never downloads another one with the same name.  So the name of a program
or archive contains its digest.  The URL of the project contains a random word, so that a later
project in the same directory is another one for clients.
"""

from __future__ import annotations

import re
from dataclasses import replace
from hashlib import md5, sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.served.accounts_and_hosts import Registry
from pyboinc.backends.served.app_versions import FILE_NAME, make_script
from pyboinc.backends.served.archive_signing import ArchiveSigner
from pyboinc.backends.served.keys import load_or_make_key
from pyboinc.backends.served.scheduler_reply import AppVersion, DownloadFile
from pyboinc.errors import ConfigurationError
from pyboinc.slave.archive import key_id

OWN_APP = "pyboinc_script"
"""The name of the application whose program this module makes.

The application that ``pyboinc build`` makes has another name.  Otherwise a client that has a
version of one of them would not take the same version of the other.
"""

_FIRST_VERSION = 100
_BUILT_FOLDER = "built"
"""The directory with copies of what ``pyboinc build`` has made.

Clients may have these files, so the copies never change.
"""

_PLATFORMS_WITHOUT_SHELL = re.compile("windows|android")
"""The script starts python3 from a shell, which clients of these platforms can't do."""

_OWN_FILE_NAME = re.compile(
    "(pyb_slave_[0-9a-f]{32}[.]zip|pyboinc_[0-9a-f]{32}([.][a-z0-9_-]{1,64})?)"
)
"""The names of slaves' archives, and of programs that this module makes, or has made earlier."""


class Catalogue:
    """The names, URLs, sizes and signatures of the files in ``local/apps``.

    Their URLs are relative to that of the project.
    """

    def __init__(self, state_folder: Path, signing_key: Path | None) -> None:
        keys = state_folder / "local" / "keys"
        self.code_sign = load_or_make_key(keys / "code_sign")
        self._apps_folder = state_folder / "local" / "apps"
        self._signer = ArchiveSigner(state_folder / "bundles", keys, signing_key)
        self._app_versions: dict[str, AppVersion] = {}
        self._archive_files: dict[tuple[str, str, str], DownloadFile] = {}

    # How files get into the catalogue.

    @property
    def platforms(self) -> tuple[str, ...]:
        """The platforms that have an app version of their own; none if one version is for all."""
        return tuple(filter(None, sorted(self._app_versions)))

    def add_script(self, python: str, registry: Registry) -> None:
        """Offer a shell script, which starts *python*, to clients of all platforms.

        If the script has changed, it gets a new version number, because clients that have the old
        version would keep it otherwise.
        """
        data = make_script(self._signer.public_key, python)
        digest, last_digest = sha256(data).hexdigest(), registry.load_or_store("program", "")
        version = int(registry.load_or_store("version", str(_FIRST_VERSION)))
        if digest != last_digest:
            if last_digest:
                version += 1
            registry.store_value("program", digest)
            registry.store_value("version", str(version))
        file = self._store_file(f"pyboinc_{_digest(data)}", data)
        signature = self.code_sign.sign(data)
        program = replace(file, md5="", signature=signature, executable=True)
        trusted_key = key_id(self._signer.public_key)
        self._app_versions[""] = AppVersion(OWN_APP, version, "", (program,), trusted_key)

    def add_built_version(self, folder: Path, version: AppVersion) -> None:
        """Offer *version*, whose files are in *folder*, to clients of its platform."""
        files = tuple(self._copy_and_sign(folder / file.name, file) for file in version.files)
        self._app_versions[version.platform] = replace(version, files=files)

    def _copy_and_sign(self, path: Path, file: DownloadFile) -> DownloadFile:
        """Copy the built *file* from *path*, so that it never changes, and add its signature.

        The signature is kept in a file beside the copy.  To read and sign a whole Python for each
        platform takes seconds, and each start of a master would have to wait for that.
        """
        copy = self._apps_folder / _BUILT_FOLDER / file.name
        signature_path = copy.with_name(f"{file.name}.signature")
        signer = _digest(self.code_sign.public.encode())
        first_line = f"{file.size} {path.stat().st_mtime_ns} {signer}\n"
        text = ""
        if signature_path.is_file() and copy.is_file():
            text = signature_path.read_text("ascii", "replace")
        if not text.startswith(first_line):  # the file or the key has changed
            text = first_line + self.code_sign.sign(_copy_once(path, copy))
            disk.publish(signature_path, text.encode())
        return replace(file, signature=text.removeprefix(first_line))

    def archive_file(self, bundle: str, slave: str, key: str) -> DownloadFile:
        """Return the archive *bundle* of *slave*, signed by *key*.

        Raises :class:`~pyboinc.errors.RejectedArchive` if it can't be signed.
        """
        archive = bundle, slave, key
        if archive not in self._archive_files:
            data = self._signer.signed_archive(*archive)
            file = self._store_file(f"pyb_slave_{_digest(data)}.zip", data)
            self._archive_files[archive] = replace(file, sticky=True, open_name="slave.zip")
        return self._archive_files[archive]

    def _store_file(self, name: str, data: bytes) -> DownloadFile:
        path = self._apps_folder / name
        if not path.exists():
            disk.make_directory(self._apps_folder)
            disk.publish(path, data)
        digest = md5(data, usedforsecurity=False).hexdigest()
        return DownloadFile(name, f"download/{name}", len(data), digest)

    # What a client gets.

    def version_for(self, platforms: tuple[str, ...]) -> AppVersion | None:
        """Return the app version for the first of *platforms* that has one; None if none has.

        BOINC's ``sched/sched_version.cpp`` does the same with ``prefer_primary_platform``.  Without
        that, it takes the fastest version, but here all have the same estimated speed.
        """
        for platform in platforms:
            version = self._app_versions.get(platform)
            if version is None and not _PLATFORMS_WITHOUT_SHELL.search(platform):
                version = self._app_versions.get("")
            if version is not None:
                return replace(version, platform=platform)
        return None

    def find_file(self, name: str) -> Path | None:
        """Return the path of the program or archive with this name; None if there is none.

        Files of earlier runs are still there, because a client may be downloading one.
        """
        built = self._apps_folder / _BUILT_FOLDER / name
        if FILE_NAME.fullmatch(name) and built.is_file():
            return built
        path = self._apps_folder / name
        return path if _OWN_FILE_NAME.fullmatch(name) and path.is_file() else None


def _copy_once(source: Path, copy: Path) -> bytes:
    """Copy *source* to *copy* and return its bytes; raises if an existing copy has other bytes."""
    data = source.read_bytes()
    if not copy.exists():
        disk.make_directory(copy.parent)
        disk.publish(copy, data)
    elif copy.read_bytes() != data:
        raise ConfigurationError(
            f"{source} has changed: clients may have it as it was, and would never fetch this one; "
            "build it with the next --version"
        )
    return data


def _digest(data: bytes) -> str:
    return sha256(data).hexdigest()[:32]
