"""Reads an app's registration (its platforms and versions) from a project's database."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.versions import Version
from pyboinc.backends.boinc.app_versions import VERSIONS_QUERY, platform_name
from pyboinc.backends.boinc.database import Database, as_text
from pyboinc.backends.boinc.project import DatabaseLogin
from pyboinc.backends.served.keys import has_signed
from pyboinc.errors import BackendError, ConfigurationError
from pyboinc.project.states import AssimilateState

_NOT_ASSIMILATED = (int(AssimilateState.INIT), int(AssimilateState.READY))


class AppRegistration(NamedTuple):
    """An app's entries in the database.  Versions are (number, platform) pairs."""

    has_app: bool
    platforms: frozenset[str]
    versions: frozenset[tuple[int, str]]
    unfinished_jobs: int
    #: deprecated versions, which are no longer sent to hosts
    retired: frozenset[tuple[int, str]] = frozenset()
    #: BOINC's description of each version, with its files
    xml_documents: Mapping[tuple[int, str], str] = {}

    @property
    def active(self) -> frozenset[tuple[int, str]]:
        """The versions that are not retired."""
        return self.versions - self.retired

    def find_missing(self, versions: Iterable[Version]) -> list[Version]:
        """Return the *versions* that are not in the database."""
        return [
            version
            for version in versions
            if (version.number, version.platform) not in self.versions
        ]

    def files_differ(self, version: Version, folder: Path, key: str) -> bool:
        """Return whether the files registered for *version* differ from those in *folder*.

        Hosts cache files by name, so they would never download the new ones.  The files are checked
        against the signatures in the database, using *key*, the project's public code signing key.
        """
        text = self.xml_documents.get((version.number, version.platform), "")
        for file_info in re.findall("<file_info>(.*?)</file_info>", text, re.DOTALL):
            signature = re.search("<file_signature>(.*?)</file_signature>", file_info, re.DOTALL)
            if signature is None:
                continue
            name = re.search("<name>(.*?)</name>", file_info)
            if name is None:
                return True
            path = folder / name[1].strip()
            if not path.is_file() or not has_signed(key, path.read_bytes(), signature[1]):
                return True
        return False


def read_registration(login: DatabaseLogin, app: str) -> AppRegistration:
    """Read the registration of *app*.  Raise without retrying if the database is unavailable."""
    with closing(Database(login, timeout=0)) as database:
        apps = database.select("select id from app where name=%s", app)
        platforms = database.select("select name from platform")
        app_id = apps[0][0] if apps else 0
        rows = database.select(VERSIONS_QUERY, app)
        unfinished = database.count(
            "workunit where appid=%s and assimilate_state in %s", app_id, _NOT_ASSIMILATED
        )
    xml_documents: dict[tuple[int, str], str] = {}
    retired = set()
    for number, platform, plan_class, is_deprecated, xml_document in rows:
        version = int(number), platform_name(platform, plan_class)
        xml_documents[version] = as_text(xml_document)
        if is_deprecated:
            retired.add(version)
    return AppRegistration(
        has_app=bool(apps),
        platforms=frozenset(as_text(name) for (name,) in platforms),
        versions=frozenset(xml_documents),
        unfinished_jobs=unfinished,
        retired=frozenset(retired),
        xml_documents=xml_documents,
    )


def read_registration_if_possible(login: DatabaseLogin, app: str) -> AppRegistration | None:
    """Like :func:`read_registration`, but return None if the database can't be read."""
    try:
        return read_registration(login, app)
    except (BackendError, ConfigurationError):
        return None
