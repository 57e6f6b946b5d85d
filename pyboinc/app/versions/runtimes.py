"""Fetches the Pythons that volunteers get, and reads their files.

They come from python-build-standalone, as those of uv do: builds of CPython for each platform that
run from any directory.  ``pythons.sha256`` names one archive for each platform and version of
Python, with its digest.  It has the format of that project's SHA256SUMS.  No other archive is
unpacked.
"""

from __future__ import annotations

import io
import os
import re
import sys
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote, urlsplit
from urllib.request import url2pathname, urlopen

from pyboinc import disk
from pyboinc.errors import ConfigurationError
from pyboinc.log import say

RELEASES = "https://github.com/astral-sh/python-build-standalone/releases/download"
"""The address of all releases; each has a folder with its date as the name."""

TARGETS = {
    "windows_x86_64": "x86_64-pc-windows-msvc",
    "x86_64-pc-linux-gnu": "x86_64-unknown-linux-gnu",
    "aarch64-unknown-linux-gnu": "aarch64-unknown-linux-gnu",
    "arm64-apple-darwin": "aarch64-apple-darwin",
    "x86_64-apple-darwin": "x86_64-apple-darwin",
}
"""BOINC's platforms for which there is a Python, with their names in python-build-standalone."""

PYTHON_HERE = f"{sys.version_info.major}.{sys.version_info.minor}"
"""The version of this Python.  Volunteers get the same, because slaves were tested with it."""

UNUSED_MODULES = frozenset(
    {
        "__pycache__",
        "_ctypes_test",
        "_curses",
        "_curses_panel",
        "_tkinter",
        "antigravity",
        "curses",
        "ensurepip",
        "idlelib",
        "lib2to3",
        "nis",
        "pydoc_data",
        "readline",
        "site-packages",
        "test",
        "this",
        "tkinter",
        "turtle",
        "turtledemo",
        "venv",
    }
)
"""Modules of the standard library for screens and developers, which no slave needs."""

SUMS = "SHA256SUMS"
_PINNED = Path(__file__).with_name("pythons.sha256")
_LINE = re.compile(
    r"(?P<digest>[0-9a-f]{64}) [ *]?"
    r"(?P<name>cpython-(?P<version>(?P<python>[0-9]+\.[0-9]+)\.[0-9]+)\+(?P<release>[0-9]{8})-(?P<target>[a-z0-9_-]+)-install_only_stripped\.tar\.gz)",
    re.ASCII,
)
_TIMEOUT_SECONDS = 60
"""A download ends with an error if no byte arrives for so long."""


class DownloadFailed(ConfigurationError):
    """The archive of a Python can not be downloaded."""


@dataclass(frozen=True, slots=True)
class Archive:
    """An archive with a Python for one platform."""

    name: str
    digest: str
    #: the version of Python, as 3.12.14
    version: str
    #: the date of the release, as 20260814
    release: str


def _parse_checksums(sums: str) -> dict[tuple[str, str], Archive]:
    """Return the archives that the text of a SHA256SUMS names, by Python (3.12) and target."""
    return {
        (line["python"], line["target"]): Archive(
            line["name"], line["digest"], line["version"], line["release"]
        )
        for line in map(_LINE.fullmatch, sums.splitlines())
        if line
    }


class Runtimes:
    """Fetches Pythons for volunteers into the user's cache, maybe from a *mirror*.

    A mirror is an address to use in the place of :data:`RELEASES`, or a folder with the archives.
    Such a folder may have its own SHA256SUMS, for Pythons that somebody else has built.
    """

    def __init__(self, mirror: str = "") -> None:
        self._folder = _mirror_folder(mirror)
        self._address = (mirror or RELEASES).rstrip("/")
        cache = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
        self._cache = Path(cache).expanduser() / "pyboinc" / "pythons"
        self._sums = _PINNED
        if self._folder is not None and (self._folder / SUMS).is_file():
            self._sums = self._folder / SUMS
        self._archives = _parse_checksums(self._sums.read_text("utf-8", "replace"))

    def archive(self, platform: str) -> Archive:
        """Return the archive for BOINC's *platform* with the same version of Python as here."""
        archive = self._archives.get((PYTHON_HERE, TARGETS[platform]))
        if archive is None:
            others = [python for python, target in self._archives if target == TARGETS[platform]]
            raise ConfigurationError(
                f"{self._sums} names no Python {PYTHON_HERE} for {platform}"
                + (f"; it has {', '.join(others)}: run pyboinc with one of them" if others else "")
            )
        return archive

    def fetch(self, archive: Archive) -> None:
        """Download *archive* unless it is in the cache; raise :class:`DownloadFailed`."""
        cached = self._local_path(archive)
        if self._folder is not None or (
            cached.is_file() and _file_digest(cached) == archive.digest
        ):
            return
        say(f"fetching {archive.name}")
        address = f"{self._address}/{archive.release}/{quote(archive.name)}"
        try:
            with urlopen(address, timeout=_TIMEOUT_SECONDS) as response:
                data = response.read()
        except (OSError, HTTPException, ValueError) as error:
            raise DownloadFailed(
                f"{address} can not be fetched ({_describe_error(error)})"
            ) from None
        _check_digest(archive, data, address)
        disk.make_directory(cached.parent)
        disk.publish(cached, data)

    def files(self, archive: Archive) -> dict[str, bytes]:
        """Return the files in a fetched *archive*, by their paths without the first folder."""
        path = self._local_path(archive)
        try:
            data = path.read_bytes()
        except OSError as error:
            raise ConfigurationError(
                f"{path} can not be read: {error.strerror}; python-build-standalone's release "
                f"{archive.release} has this file"
            ) from None
        _check_digest(archive, data, path)
        return dict(_members(data))

    def _local_path(self, archive: Archive) -> Path:
        """Return the path of *archive* on this computer, where it is or will be.

        A folder that is a mirror may have a folder for each release.
        """
        if self._folder is None:
            return self._cache / archive.name
        in_release = self._folder / archive.release / archive.name
        return in_release if in_release.is_file() else self._folder / archive.name


def _file_digest(path: Path) -> str:
    return sha256(path.read_bytes()).hexdigest()


def _describe_error(error: Exception) -> str:
    """Return what went wrong with a connection, in words."""
    if isinstance(error, HTTPError):
        return f"HTTP {error.code}"
    reason = getattr(error, "reason", None) or error
    return str(getattr(reason, "strerror", None) or reason)


def _mirror_folder(mirror: str) -> Path | None:
    """Return the folder that *mirror* names; None if it is an address on the web."""
    parts = urlsplit(mirror)
    if not mirror or parts.scheme in ("http", "https"):
        return None
    path = Path(url2pathname(parts.path) if parts.scheme == "file" else mirror).expanduser()
    if path.is_file():  # one archive that somebody has fetched
        path = path.parent
    if not path.is_dir():
        raise ConfigurationError(
            f"the mirror {mirror} is neither a folder nor an address that begins with https://"
        )
    return path


def _check_digest(archive: Archive, data: bytes, source: object) -> None:
    """Raise ``ConfigurationError`` if *data*, which came from *source*, is not *archive*."""
    if sha256(data).hexdigest() != archive.digest:
        raise ConfigurationError(
            f"{source} is not the file that was published (its {len(data):,} bytes have another "
            "sha256), and nothing of it was used: fetch it again, or take another mirror"
        )


def _members(archive: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield path and content of each file; links are left out, because they are only names."""
    with tarfile.open(fileobj=io.BytesIO(archive), mode="r:gz") as unpacked:
        for member in unpacked:
            content = unpacked.extractfile(member) if member.isreg() else None
            if content is not None:
                yield member.name.partition("/")[2], content.read()
