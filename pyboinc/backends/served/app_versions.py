"""The app versions that clients get: those that ``pyboinc build`` has made, or a script.

    apps/pyboinc/1.0/x86_64-pc-linux-gnu/version.xml    describes the files beside it

They are read in the same way as by BOINC's ``bin/update_versions``: version 1.10 has the number
110.  Either ``version.xml`` or the beginning of the main program says which key the version trusts.
"""

from __future__ import annotations

import os
import re
import shlex
import xml.etree.ElementTree as ElementTree
from pathlib import Path

from pyboinc.app.bundle import uncompressed_zip
from pyboinc.app.versions import Version, key_in, slave_half, versions_in
from pyboinc.backends.served.scheduler_reply import AppVersion, DownloadFile
from pyboinc.errors import ConfigurationError

_PLATFORM = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}", re.ASCII)
FILE_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.+-]{0,199}", re.ASCII)
"""The names that files of an app version may have."""

_MAX_KEY_OFFSET = 4096
"""A file names the key that it trusts within so many bytes from its beginning."""


def make_script(public_key: str, python: str) -> bytes:
    """Return a program that runs slaves which the holder of *public_key* has signed.

    It is a shell script with a zip file behind it.  The script runs the zip file with *python*, or
    with ``python3`` if that is not possible: Debian's client, for example, runs as a user who can't
    enter home directories.
    """
    arguments = '-I "$0" "$@"\n'
    quoted = shlex.quote(python)
    try_python = f"test -x {quoted} && exec {quoted} {arguments}" if python else ""
    lines = f"#!/bin/sh\n{try_python}exec python3 {arguments}"
    return lines.encode() + uncompressed_zip(slave_half.program(public_key))


def built_versions(directory: Path, app: str) -> dict[Path, AppVersion]:
    """Return the newest version of *app* for each platform, by the folder with its files.

    The files are not signed yet.  Raises ``ConfigurationError`` if any version is bad.
    """
    newest_versions: dict[str, tuple[Path, AppVersion]] = {}
    for version in sorted(versions_in(directory / "apps" / app), key=lambda built: built.number):
        folder = directory / "apps" / app / str(version)
        newest_versions[version.platform] = folder, _read_version(app, version, folder)
    return dict(newest_versions.values())


def _read_version(app: str, version: Version, folder: Path) -> AppVersion:
    if not _PLATFORM.fullmatch(version.platform) or "__" in version.platform:
        raise ConfigurationError(
            f"{folder} is called like no platform; plan classes are not served: move it out of "
            "apps/"
        )
    root = _read_version_xml(folder)
    file_elements = root.findall("file")
    files = [_read_file_element(folder, element) for element in file_elements]
    are_main = [element.find("main_program") is not None for element in file_elements]
    if are_main.count(True) != 1:
        raise ConfigurationError(f"{folder}/version.xml must name one main_program: build it anew")
    program = files.pop(are_main.index(True))
    return AppVersion(
        app,
        version.number,
        version.platform,
        (program, *files),
        _find_trusted_key(folder, program.name),
        root.findtext("api_version", "").strip() or "7.0.0",
    )


def _read_version_xml(folder: Path) -> ElementTree.Element:
    try:
        return ElementTree.fromstring((folder / "version.xml").read_bytes())
    except (OSError, ElementTree.ParseError) as error:
        raise ConfigurationError(
            f"{folder}/version.xml can not be read ({error}); build the version anew, or move it "
            "out of apps/"
        ) from None


def _read_file_element(folder: Path, element: ElementTree.Element) -> DownloadFile:
    name = element.findtext("physical_name", "").strip()
    path = folder / name
    if not FILE_NAME.fullmatch(name) or not path.is_file():
        raise ConfigurationError(f"{folder}/version.xml names {name!r}, which is no file beside it")
    return DownloadFile(
        name,
        f"download/{name}",
        path.stat().st_size,
        executable=element.find("main_program") is not None or os.access(path, os.X_OK),
        open_name=element.findtext("logical_name", "").strip(),
    )


def _find_trusted_key(folder: Path, program: str) -> str:
    """Return the ID of the key that a version trusts; raises if neither of its files says so."""
    for name in ("version.xml", program):
        with open(folder / name, "rb") as file:
            if key := key_in(file.read(_MAX_KEY_OFFSET)):
                return key
    raise ConfigurationError(
        f"{folder / program} does not say which key it trusts: it was not made by this pyboinc "
        "build; build it anew with the next --version, or move it out of apps/"
    )
