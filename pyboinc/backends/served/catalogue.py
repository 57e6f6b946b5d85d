"""The files that BOINC clients download: app versions, and signed archives of the user's code.

A client never downloads a file name twice, so generated programs and archives have their digest in
their name.  The project's URL contains a random word, so that clients don't confuse it with an
earlier project in the same directory.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import replace
from hashlib import md5, sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.served.accounts_and_hosts import Registry
from pyboinc.backends.served.app_versions import FILE_NAME_PATTERN, built_versions, make_script
from pyboinc.backends.served.archive_signing import ArchiveSigner
from pyboinc.backends.served.keys import load_or_make_key
from pyboinc.backends.served.scheduler_reply import AppVersion, DownloadFile
from pyboinc.errors import ConfigurationError
from pyboinc.slave.archive import key_id

OWN_APP = "pyboinc_script"
"""The application name used for the generated script.

It differs from the name used by ``pyboinc build``; otherwise a client holding version N of one
would never download version N of the other.
"""

_FIRST_VERSION = 100
_BUILT_FOLDER = "built"
"""Holds immutable copies of the files from ``pyboinc build``, which clients may have cached."""

_SYSTEMS_WITHOUT_SHELL = ("windows", "android")
"""Systems whose clients can't run the generated shell script."""

_OWN_FILE_NAME_PATTERN = re.compile(
    "(pyb_slave_[0-9a-f]{32}[.]zip|pyboinc_[0-9a-f]{32}([.][a-z0-9_-]{1,64})?)"
)
"""Matches the names of code archives and of generated programs, including older ones."""


class Catalogue:
    """The names, URLs, sizes and signatures of the files in ``local/apps``.

    URLs are relative to the project's URL.
    """

    def __init__(self, state_folder: Path, signing_key: Path | None) -> None:
        keys = state_folder / "local" / "keys"
        self.code_sign = load_or_make_key(keys / "code_sign")
        self._apps_folder = state_folder / "local" / "apps"
        self._signer = ArchiveSigner(state_folder / "bundles", keys, signing_key)
        self._built_versions: dict[str, AppVersion] = {}  # by platform
        self._script_version: AppVersion | None = None
        self._archive_files: dict[tuple[str, str, str], DownloadFile] = {}

    # Adding files.

    @property
    def platforms(self) -> tuple[str, ...]:
        """The platforms with a built app version; empty if the script serves all platforms."""
        return tuple(sorted(self._built_versions))

    def add_script(self, python: str, registry: Registry) -> None:
        """Offer a shell script, which starts *python*, to clients of all platforms.

        A changed script gets a new version number, or clients would keep using the old one.
        """
        data = make_script(self._signer.public_key, python)
        digest = sha256(data).hexdigest()
        last_digest = registry.load_or_store("program", "")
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
        self._script_version = AppVersion(OWN_APP, version, "", (program,), trusted_key)

    def add_built_version(self, folder: Path, version: AppVersion) -> None:
        """Offer *version*, whose files are in *folder*, to clients of its platform."""
        files = tuple(self._copy_and_sign(folder / file.name, file) for file in version.files)
        self._built_versions[version.platform] = replace(version, files=files)

    def _copy_and_sign(self, path: Path, file: DownloadFile) -> DownloadFile:
        """Make an immutable copy of the built file at *path*; return *file* with its signature.

        The signature is cached beside the copy, because reading and signing a whole Python
        distribution per platform would add seconds to every start.
        """
        copy = self._apps_folder / _BUILT_FOLDER / file.name
        signature_path = copy.with_name(f"{file.name}.signature")
        signer = _digest(self.code_sign.public.encode())
        cache_key = f"{file.size} {path.stat().st_mtime_ns} {signer}\n"
        cached = ""
        if signature_path.is_file() and copy.is_file():
            cached = signature_path.read_text("ascii", "replace")
        if not cached.startswith(cache_key):  # the file or the signing key has changed
            cached = cache_key + self.code_sign.sign(_copy_once(path, copy))
            disk.publish(signature_path, cached.encode())
        return replace(file, signature=cached.removeprefix(cache_key))

    def archive_file(self, bundle: str, slave: str, key: str) -> DownloadFile:
        """Return the archive with digest *bundle* of the program *slave*, signed by *key*.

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

    # Lookups for clients.

    def version_for(self, platforms: tuple[str, ...]) -> AppVersion | None:
        """Return the app version for the first of *platforms* that has one; None if none has.

        This matches BOINC's ``prefer_primary_platform`` (``sched/sched_version.cpp``).  BOINC's
        default picks the fastest version, but all our versions have the same estimated speed.
        """
        for platform in platforms:
            version = self._built_versions.get(platform)
            lacks_shell = any(system in platform for system in _SYSTEMS_WITHOUT_SHELL)
            if version is None and not lacks_shell:
                version = self._script_version
            if version is not None:
                return replace(version, platform=platform)
        return None

    def find_file(self, name: str) -> Path | None:
        """Return the path of the program or archive with this name; None if there is none.

        Files from earlier runs remain available, because a client may still be downloading them.
        """
        built = self._apps_folder / _BUILT_FOLDER / name
        if FILE_NAME_PATTERN.fullmatch(name) and built.is_file():
            return built
        path = self._apps_folder / name
        return path if _OWN_FILE_NAME_PATTERN.fullmatch(name) and path.is_file() else None


def link_built_files(state_folder: Path, app: str) -> None:
    """Make hard links in place of the copies of built files, for a caller who never changes them.

    A file that can't be linked, as on another file system, is copied later as usual.
    """
    copies = state_folder / "local" / "apps" / _BUILT_FOLDER
    for folder, version in built_versions(state_folder.parent, app).items():
        disk.make_directory(copies)
        for file in version.files:
            with suppress(OSError):
                os.link(folder / file.name, copies / file.name)


def _copy_once(source: Path, copy: Path) -> bytes:
    """Copy *source* to *copy* and return its bytes; raise if an existing copy differs."""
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
