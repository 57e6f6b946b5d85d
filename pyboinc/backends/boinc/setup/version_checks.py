"""Checks that a newly built app version can safely be given to a project's volunteers.

An app version is the runtime for one platform.  It bundles third-party packages, and the public key
with which it verifies the code of jobs.  Each check raises :class:`ConfigurationError`.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from pyboinc.app.versions import Version
from pyboinc.backends.boinc.app_versions import (
    VersionContents,
    VersionId,
    build_command,
    next_version_text,
    version_text,
)
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup.registration import AppRegistration, files_match
from pyboinc.errors import ConfigurationError
from pyboinc.printed import shell_quote
from pyboinc.slave.archive import key_id


def check_number(new: Version, installed: Iterable[Version]) -> None:
    """Refuse a version whose number is taken under another spelling, such as 1.05 and 1.5."""
    for other in installed:
        if other != new and VersionId.of(other) == VersionId.of(new):
            raise ConfigurationError(
                f"BOINC reads {new.version} as {other.version}, which exists already; choose "
                "another --version"
            )


def check_key(new: VersionContents, source: Path, project: Project, public_key: str) -> None:
    """Refuse a version that would reject code signed with the project's *public_key*."""
    if new.key_id not in (None, key_id(public_key)):
        raise ConfigurationError(
            f"{source} trusts only the key {new.key_id}, but this project's key is "
            f"{key_id(public_key)}: rebuild it with --public-key "
            f"{project.pyboinc_folder / 'public_key'}"
        )


def check_files(new: VersionId, source: Path, project: Project, known: AppRegistration) -> None:
    """Refuse a version that was registered before with other files; hosts cache files by name."""
    row = known.versions.get(new)
    if row is not None and not files_match(row, source, project.read_code_sign_key()):
        command = shell_quote("pyboinc", "build", "--version", next_version_text(known.versions))
        raise ConfigurationError(
            f"the project had {new} before, with other files, and volunteers who have those would "
            f"never download these: build the next version, with {command} and your other flags"
        )


def check_packages(new: VersionContents, current: VersionContents) -> None:
    """Refuse a version that would replace the *current* one, but lacks some of its packages."""
    missing = sorted(set(current.modules or ()).difference(new.modules or ()))
    if missing and new.id.number >= current.id.number:
        command = build_command(missing, version_text(new.id.number))
        raise ConfigurationError(
            f"{new.id} lacks {', '.join(missing)}, which {current.id} has, so jobs that import "
            f"that would fail on every computer; rebuild it with {command}, or add it anyway with "
            "--force"
        )
