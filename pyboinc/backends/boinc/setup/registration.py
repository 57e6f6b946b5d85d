"""Reads an app's registration (the app, its platforms and its versions) from a project's database.

These functions do not wait for a database that is down, because `pyboinc setup` and
`pyboinc doctor` are also run on projects that have never been started.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.versions import Version
from pyboinc.backends.boinc.app_versions import VersionId, VersionRow, query_versions
from pyboinc.backends.boinc.database import Database, as_text
from pyboinc.backends.boinc.project import DatabaseLogin
from pyboinc.backends.served.keys import verify_signature
from pyboinc.errors import BackendError, ConfigurationError
from pyboinc.project.states import AssimilateState


class AppRegistration(NamedTuple):
    """An app's entries in the database."""

    has_app: bool
    platforms: frozenset[str]
    versions: Mapping[VersionId, VersionRow]

    @property
    def active(self) -> set[VersionId]:
        """The versions that are not deprecated, and so may be sent to hosts."""
        return {version for version, row in self.versions.items() if not row.is_deprecated}

    def labels(self, app: str, versions: Iterable[Version]) -> set[str]:
        """Name what is registered: "APP", "platform NAME", and "VERSION/PLATFORM" of *versions*."""
        labels = {f"platform {name}" for name in self.platforms}
        labels |= {str(version) for version in versions if VersionId.of(version) in self.versions}
        return labels | {app} if self.has_app else labels


def read_registration(login: DatabaseLogin, app: str) -> AppRegistration:
    """Read the registration of *app*; raise if the database can't be read."""
    with closing(Database(login, timeout=0)) as database:
        has_app = database.count("app where name=%s", app) > 0
        platforms = [as_text(name) for (name,) in database.execute("select name from platform")]
        return AppRegistration(has_app, frozenset(platforms), query_versions(database, app))


def read_registration_if_possible(login: DatabaseLogin, app: str) -> AppRegistration | None:
    """Like :func:`read_registration`, but return None if the database can't be read."""
    try:
        return read_registration(login, app)
    except (BackendError, ConfigurationError):
        return None


def count_unfinished_jobs(login: DatabaseLogin, app: str) -> int:
    """Return how many workunits of *app* have not been delivered to their submitters yet."""
    workunits = f"""workunit where appid=(select id from app where name=%s)
        and assimilate_state in ({AssimilateState.INIT:d}, {AssimilateState.READY:d})"""
    with closing(Database(login, timeout=0)) as database:
        return database.count(workunits, app)


def files_match(row: VersionRow, directory: Path, code_sign_key: str) -> bool:
    """Return whether *directory* has the same files as the registered version *row*.

    The database has no copies of the files, so their signatures are verified instead.  Its XML is
    a series of fragments, which an XML parser would reject.
    """
    for file_info in re.findall("<file_info>(.*?)</file_info>", row.xml_document, re.DOTALL):
        name = re.search("<name>(.*?)</name>", file_info)
        signature = re.search("<file_signature>(.*?)</file_signature>", file_info, re.DOTALL)
        if signature is None:
            continue  # there is nothing to compare with
        if name is None:
            return False  # a signed file that can't be found
        path = directory / name[1].strip()
        if not path.is_file() or not verify_signature(
            code_sign_key, path.read_bytes(), signature[1]
        ):
            return False
    return True
