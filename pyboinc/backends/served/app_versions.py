"""Provides app versions: the per-platform programs that BOINC clients download to run jobs.

A version is either a generated shell script or a directory made by ``pyboinc build``::

    apps/pyboinc/1.0/x86_64-pc-linux-gnu/version.xml    describes the files beside it

As in BOINC's ``bin/update_versions``, version 1.10 gets the number 110.  A version runs only user
code signed by one *trusted key*, named in ``version.xml`` or at the start of the main program.
"""

from __future__ import annotations

import os
import re
import shlex
import xml.etree.ElementTree as ElementTree
from pathlib import Path

from pyboinc.app.versions import Version, key_in, slave_half, versions_in
from pyboinc.app.zip_writer import uncompressed_zip
from pyboinc.backends.served.scheduler_reply import AppVersion, DownloadFile
from pyboinc.errors import ConfigurationError

_PLATFORM_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}", re.ASCII)
FILE_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9_.+-]{0,199}", re.ASCII)
"""The file names allowed in an app version."""

_MAX_KEY_OFFSET = 4096
"""How many bytes at the start of a file are searched for the trusted key."""


def make_script(public_key: str, python: str) -> bytes:
    """Return a program that runs only code archives whose signature matches *public_key*.

    The program is a shell script with a zip file appended.  It runs the zip file with *python*, and
    falls back to ``python3``: Debian's client, for example, can't enter home directories.
    """
    arguments = '-I "$0" "$@"\n'
    quoted = shlex.quote(python)
    try_python = f"test -x {quoted} && exec {quoted} {arguments}" if python else ""
    lines = f"#!/bin/sh\n{try_python}exec python3 {arguments}"
    return lines.encode() + uncompressed_zip(slave_half.program(public_key))


def built_versions(directory: Path, app: str) -> dict[Path, AppVersion]:
    """Return the newest version of *app* for each platform, keyed by its directory.

    The files are not signed yet.  Raises ``ConfigurationError`` if any version is invalid.
    """
    newest_versions: dict[str, tuple[Path, AppVersion]] = {}
    for version in sorted(versions_in(directory / "apps" / app), key=lambda built: built.number):
        folder = directory / "apps" / app / str(version)
        newest_versions[version.platform] = folder, _read_version(app, version, folder)
    return dict(newest_versions.values())


def _read_version(app: str, version: Version, folder: Path) -> AppVersion:
    if not _PLATFORM_PATTERN.fullmatch(version.platform) or "__" in version.platform:
        raise ConfigurationError(
            f"{folder} is not named after a platform; plan classes are not served: move it out "
            "of apps/"
        )
    root = _read_version_xml(folder)
    file_elements = root.findall("file")
    files = [_read_file_element(folder, element) for element in file_elements]
    main_flags = [element.find("main_program") is not None for element in file_elements]
    if main_flags.count(True) != 1:
        raise ConfigurationError(f"{folder}/version.xml must name one main_program: build it anew")
    program = files.pop(main_flags.index(True))
    return AppVersion(
        app=app,
        number=version.number,
        platform=version.platform,
        files=(program, *files),
        trusted_key=_find_trusted_key(folder, program.name),
        api_version=root.findtext("api_version", "").strip() or "7.0.0",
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
    if not FILE_NAME_PATTERN.fullmatch(name) or not path.is_file():
        raise ConfigurationError(f"{folder}/version.xml names {name!r}, which is no file beside it")
    return DownloadFile(
        name,
        f"download/{name}",
        path.stat().st_size,
        executable=element.find("main_program") is not None or os.access(path, os.X_OK),
        open_name=element.findtext("logical_name", "").strip(),
    )


def _find_trusted_key(folder: Path, program: str) -> str:
    """Return the ID of the trusted key named in ``version.xml`` or *program*; raise if absent."""
    for name in ("version.xml", program):
        with open(folder / name, "rb") as file:
            if key := key_in(file.read(_MAX_KEY_OFFSET)):
                return key
    raise ConfigurationError(
        f"{folder / program} does not say which key it trusts: it was not made by this pyboinc "
        "build; build it anew with the next --version, or move it out of apps/"
    )
