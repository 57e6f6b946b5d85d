"""Reads what a project's database knows about an app."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.versions import Version
from pyboinc.backends.boinc.app_versions import VERSIONS_QUERY, platform_name
from pyboinc.backends.boinc.database import Database, as_text
from pyboinc.backends.boinc.project_config import DatabaseLogin
from pyboinc.backends.served.keys import has_signed
from pyboinc.errors import BackendError, ConfigurationError


class AppRegistration(NamedTuple):
    """What the database knows about an app.  A version is a pair of number and platform."""

    has_app: bool
    platforms: frozenset[str]
    versions: frozenset[tuple[int, str]]
    unfinished_jobs: int
    #: the versions that no host gets any more
    retired: frozenset[tuple[int, str]] = frozenset()
    #: BOINC's description of each version, with its files
    xml_documents: Mapping[tuple[int, str], str] = {}

    @property
    def active(self) -> frozenset[tuple[int, str]]:
        """The versions that are not retired."""
        return self.versions - self.retired

    def find_missing(self, versions: Iterable[Version]) -> list[Version]:
        """Return those of *versions* that are not in the database."""
        return [
            version
            for version in versions
            if (version.number, version.platform) not in self.versions
        ]

    def has_other_files(self, version: Version, folder: Path, key: str) -> bool:
        """Return whether *version* was registered with other files than those in *folder*.

        Hosts that have the registered files would never download the others, which have the same
        names.  The files are compared with the signatures in the database; *key* is the text of the
        project's public key for that.
        """
        text = self.xml_documents.get((version.number, version.platform), "")
        for document in re.findall("<file_info>(.*?)</file_info>", text, re.DOTALL):
            name = re.search("<name>(.*?)</name>", document)
            signature = re.search("<file_signature>(.*?)</file_signature>", document, re.DOTALL)
            path = folder / (name[1].strip() if name else "")
            if signature and not (
                path.is_file() and has_signed(key, path.read_bytes(), signature[1])
            ):
                return True
        return False


def read_registration(login: DatabaseLogin, app: str) -> AppRegistration:
    """Return what the database knows about *app*.  Raise if it does not answer at once."""
    with closing(Database(login, timeout=0)) as database:
        apps = database.select("select id from app where name=%s", app)
        platforms = database.select("select name from platform")
        app_id = apps[0][0] if apps else 0
        rows = database.select(VERSIONS_QUERY, app)
        unfinished = database.count(
            "workunit where appid=%s and assimilate_state in (0, 1)", app_id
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
    """Return what the database knows about *app*, or None if it does not answer."""
    try:
        return read_registration(login, app)
    except (BackendError, ConfigurationError):
        return None
