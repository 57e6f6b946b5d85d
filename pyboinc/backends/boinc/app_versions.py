"""Finds out which app versions a project sends to volunteers, and which packages they contain.

An app version is the runtime for one platform; it runs the slave, the user's code for a job.  The
project's database lists the versions, and ``apps/APP/VERSION/PLATFORM/version.xml`` describes the
contents of each.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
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
    """The app version that is currently sent to hosts of one platform."""

    number: int
    platform: str
    #: short name of the key that slaves must be signed with; None if unknown
    key: str | None = None
    #: third-party modules that slaves can import; None if unknown
    modules: frozenset[str] | None = None

    def __str__(self) -> str:
        return f"{version_text(self.number)}/{self.platform}"


def version_text(number: int) -> str:
    """Format a version number from the database: 100 becomes ``1.0``."""
    return f"{number // 100}.{number % 100}"


def next_version(numbers: Iterable[int]) -> str:
    """Return the formatted version that follows the highest of *numbers*."""
    return version_text(max(numbers, default=99) + 1)  # the first version is 1.0


def read_version(version: Version, folder: Path) -> CurrentVersion:
    """Read the signing key and the modules from ``version.xml`` in the version's *folder*."""
    try:
        version_xml = (folder / "version.xml").read_bytes()
    except OSError:
        version_xml = b""
    return CurrentVersion(
        version.number, version.platform, key_in(version_xml) or None, modules_in(version_xml)
    )


def current_versions(registered: Collection[tuple[int, str]], folder: Path) -> list[CurrentVersion]:
    """Return the highest *registered* version for each platform.

    *registered* holds (number, platform) pairs.  *folder* is the project's ``apps/APP``.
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
    """Query the project in *root* for the current version of *app* on each platform."""
    registered = {
        (int(number), platform_name(platform, plan_class))
        for number, platform, plan_class, is_deprecated, _ in database.select(VERSIONS_QUERY, app)
        if not is_deprecated
    }
    return current_versions(registered, root / "apps" / app)


def platform_name(platform: object, plan_class: object) -> str:
    """Return the name of a version's folder, given these two database columns."""
    if plan_class:
        return f"{as_text(platform)}__{as_text(plan_class)}"
    return as_text(platform)


def modules_in_no_version(
    imports: Iterable[str], versions: Collection[CurrentVersion]
) -> list[str]:
    """Return the *imports* that none of the *versions* provides.

    The list is empty if the contents of any version are unknown.
    """
    known_modules = [version.modules for version in versions if version.modules is not None]
    if not known_modules or len(known_modules) < len(versions):
        return []
    return sorted(set(imports).difference(*known_modules))


def find_outdated_versions(
    versions: Collection[CurrentVersion],
) -> list[tuple[CurrentVersion, list[str]]]:
    """Return (version, missing modules) for each version that lacks modules of a newer one.

    The newer versions belong to other platforms.  A job can be sent to any platform, so it would
    fail on hosts that run the outdated version.
    """
    outdated = []
    for version in versions:
        if version.modules is None:
            continue
        newer_modules: set[str] = set()
        for other in versions:
            if other.number > version.number and other.modules:
                newer_modules |= other.modules
        if missing := newer_modules - version.modules:
            outdated.append((version, sorted(missing)))
    return outdated


def build_command(modules: Iterable[str], version: str) -> str:
    """Return the command that builds an app version with these third-party *modules*."""
    words = ["pyboinc", "build"]
    for module in modules:
        words += ["--with", module]
    return shell_quote(*words, "--version", version)


def commands_to_add_packages(
    modules: Iterable[str], versions: Iterable[CurrentVersion], setup_command: str
) -> str:
    """Return instructions for building and installing an app version that includes *modules*."""
    number = next_version(version.number for version in versions)
    build = build_command(modules, number)
    return f"{build}, and then the project's owner types: {setup_command} --apps DIR"
