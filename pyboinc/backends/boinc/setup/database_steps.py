"""The steps of `pyboinc setup` that change a project's database: its app and app versions."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from pyboinc import disk
from pyboinc.app.versions import Version
from pyboinc.backends.boinc.app_versions import VersionId
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup import registration
from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.backends.boinc.setup.steps import RunProgram

_TIMEOUT_SECONDS = 30.0


@dataclass
class Register(RunProgram):
    """Runs a program of BOINC's that adds entries to the database, and verifies that it did.

    These programs may exit with status 0 after an error.  *labels* names the entries, and
    *versions* are all that the app has.
    """

    project: OwnedProject
    labels: set[str]
    versions: Collection[Version]

    def do(self, root: Path) -> None:
        output = self.run(root)
        project, record = self.project, self.project.record
        registered = registration.read_registration_if_possible(project.login, project.app)
        if registered and not self.labels <= registered.labels(project.app, self.versions):
            raise self.make_error(output)
        # A later run falls back on the record if the database is unavailable.
        record.registered = sorted(self.labels.union(record.registered))
        project.save_record_step().do(root)


@dataclass
class RetireVersions:
    """Marks app versions as deprecated, so that they are no longer sent to hosts.

    The rows stay in the database as a record of which file names have been used.
    """

    project: Project
    versions: Collection[VersionId]
    reason: str

    def describe(self) -> str:
        return f"retire {_list_versions(self.versions)}  ({self.reason})"

    def do(self, root: Path) -> None:
        disk.crash_point("retire versions", self.project.app)
        _change_versions(self.project, "update app_version set deprecated=1 where", self.versions)
        (root / "reread_db").touch()  # tells BOINC's daemons to read the versions again


@dataclass
class ForgetRetiredVersions:
    """Deletes the rows of retired versions, so that they can be registered again."""

    project: Project
    versions: Collection[VersionId]

    def describe(self) -> str:
        return f"forget {_list_versions(self.versions)}  (retired earlier, and now added again)"

    def do(self, root: Path) -> None:
        disk.crash_point("forget versions", self.project.app)
        _change_versions(
            self.project, "delete from app_version where deprecated and", self.versions
        )


def _list_versions(versions: Iterable[VersionId]) -> str:
    return ", ".join(map(str, sorted(versions)))


def _change_versions(project: Project, statement_start: str, versions: Iterable[VersionId]) -> None:
    """For each version, complete the SQL statement with a condition for its row, and run it."""
    query = f"""{statement_start} appid=(select id from app where name=%s) and version_num=%s
        and platformid=(select id from platform where name=%s) and plan_class=%s"""
    with closing(Database(project.login, _TIMEOUT_SECONDS)) as database:
        for version in sorted(versions):
            platform, _, plan_class = version.platform.partition("__")
            database.execute(query, project.app, version.number, platform, plan_class)
