"""The versions of an app that a project gives to its volunteers, and the packages in them.

The project's database has the list of versions.  ``apps/APP/VERSION/PLATFORM/version.xml`` tells
what is in one of them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.versions import Version, key_in, modules_in, versions_in
from pyboinc.backends.boinc.database import Database, as_text
from pyboinc.printed import shell_quote

VERSIONS_QUERY = (
    "select v.version_num, p.name, v.plan_class, v.deprecated, v.xml_doc from app_version v "
    "join platform p on p.id=v.platformid where v.appid=(select id from app where name=%s)"
)


class CurrentVersion(NamedTuple):
    """The app version that hosts of one platform get now."""

    number: int
    platform: str
    #: the short name of the key with which its slaves must be signed; None if that is not known
    key: str | None = None
    #: the modules of packages that its slaves can import; None if they are not known
    modules: frozenset[str] | None = None

    def __str__(self) -> str:
        return f"{version_text(self.number)}/{self.platform}"


def version_text(number: int) -> str:
    """Return a version as text: 1.0 for the *number* 100 in the database."""
    return f"{number // 100}.{number % 100}"


def next_version(numbers: Iterable[int]) -> str:
    """Return the text of a version that is higher than all these *numbers*."""
    return version_text(max(numbers, default=99) + 1)


def read_version(version: Version, folder: Path) -> CurrentVersion:
    """Read what ``version.xml`` in the version's *folder* says."""
    try:
        version_xml = (folder / "version.xml").read_bytes()
    except OSError:
        version_xml = b""
    return CurrentVersion(
        version.number, version.platform, key_in(version_xml) or None, modules_in(version_xml)
    )


def current_versions(registered: Collection[tuple[int, str]], folder: Path) -> list[CurrentVersion]:
    """Return the version that each platform gets: the *registered* one with the highest number.

    *registered* are pairs of number and platform.  *folder* has the files of the app's versions.
    """
    installed = {(version.number, version.platform): version for version in versions_in(folder)}
    newest = {platform: number for number, platform in sorted(registered)}
    current = []
    for platform, number in sorted(newest.items()):
        version = installed.get((number, platform))
        if version is None:
            current.append(CurrentVersion(number, platform))
        else:
            current.append(read_version(version, folder / str(version)))
    return current


def read_current_versions(database: Database, root: Path, app: str) -> list[CurrentVersion]:
    """Return the version of *app* that each platform gets from the project in *root*."""
    registered = {
        (int(number), platform_name(platform, plan_class))
        for number, platform, plan_class, is_deprecated, _ in database.select(VERSIONS_QUERY, app)
        if not is_deprecated
    }
    return current_versions(registered, root / "apps" / app)


def platform_name(platform: object, plan_class: object) -> str:
    """Return the name of a version's folder; the arguments are columns from the database."""
    return as_text(platform) + (f"__{as_text(plan_class)}" if plan_class else "")


def modules_in_no_version(
    imports: Iterable[str], versions: Collection[CurrentVersion]
) -> list[str]:
    """Return which of the imported modules no version has.

    Return none if the modules of any version are not known.
    """
    known_modules = [version.modules for version in versions if version.modules is not None]
    if not known_modules or len(known_modules) < len(versions):
        return []
    return sorted({*imports}.difference(*known_modules))


def find_outdated_versions(
    versions: Collection[CurrentVersion],
) -> list[tuple[CurrentVersion, list[str]]]:
    """Return the versions that lack modules of newer versions, with the missing modules.

    The newer versions are for other platforms.  A job may be sent to any platform, so it would fail
    on hosts that have the outdated version.
    """
    outdated = []
    for version in versions:
        if version.modules is None:
            continue
        newer = [other.modules or () for other in versions if other.number > version.number]
        if missing := set(chain(*newer)) - version.modules:
            outdated.append((version, sorted(missing)))
    return outdated


def commands_to_add_packages(
    modules: Iterable[str], versions: Iterable[CurrentVersion], setup_command: str
) -> str:
    """Return the commands that give volunteers an app version with these *modules*, as text."""
    number = next_version(version.number for version in versions)
    options = [word for name in modules for word in ("--with", name)]
    build = shell_quote("pyboinc", "build", *options, "--version", number)
    return f"{build}, and then the project's owner types: {setup_command} --apps DIR"
