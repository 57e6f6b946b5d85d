"""The steps of `pyboinc setup` that change app versions in the project's database."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.boinc.app_versions import version_text
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import DatabaseLogin

_TIMEOUT_SECONDS = 30.0

_VERSION_CONDITION = (
    "appid=(select id from app where name=%s) and version_num=%s "
    "and platformid=(select id from platform where name=%s) and plan_class=%s"
)


@dataclass
class RetireVersions:
    """Marks app versions as deprecated, so that they are no longer sent to hosts.

    The rows stay in the database as a record of which file names have been used.
    """

    login: DatabaseLogin
    app: str
    #: (number, platform) pairs
    versions: Collection[tuple[int, str]]
    reason: str

    def describe(self) -> str:
        return f"retire {_version_names(self.versions)}  ({self.reason})"

    def do(self, root: Path) -> None:
        disk.crash_point("retire versions", self.app)
        query = f"update app_version set deprecated=1 where {_VERSION_CONDITION}"
        _change_versions(self, query)
        (root / "reread_db").touch()  # tells a running feeder to read the versions again


@dataclass
class DeleteRetiredVersions:
    """Deletes retired versions, so that they can be registered again with the same files."""

    login: DatabaseLogin
    app: str
    versions: Collection[tuple[int, str]]

    def describe(self) -> str:
        return f"forget {_version_names(self.versions)}  (it was retired, and comes back as it was)"

    def do(self, root: Path) -> None:
        disk.crash_point("revive versions", self.app)
        query = f"delete from app_version where deprecated<>0 and {_VERSION_CONDITION}"
        _change_versions(self, query)


def _version_names(versions: Collection[tuple[int, str]]) -> str:
    return ", ".join(f"{version_text(number)}/{platform}" for number, platform in sorted(versions))


def _change_versions(step: RetireVersions | DeleteRetiredVersions, query: str) -> None:
    """Run *query*, which ends with ``_VERSION_CONDITION``, for each version of *step*."""
    with closing(Database(step.login, _TIMEOUT_SECONDS)) as database:
        for number, full_platform in sorted(step.versions):
            platform, _, plan_class = full_platform.partition("__")
            database.change(query, step.app, number, platform, plan_class)
