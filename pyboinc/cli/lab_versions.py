"""Builds the app versions of ``pyboinc lab``.

The computers download an app version with Python and packages for their platform.  A platform whose
Python cannot be downloaded is skipped, and tried again at the lab's next start.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pyboinc import disk
from pyboinc.app_versions import AppVersion, built_platforms, operating_system_of, versions_in
from pyboinc.app_versions.runtimes import TARGETS, DownloadFailed, Runtimes
from pyboinc.backends.boinc.app_versions import VersionId, next_version_text
from pyboinc.cli.build import MIRROR_VARIABLE, build_versions
from pyboinc.cli.options import echo
from pyboinc.errors import ConfigurationError
from pyboinc.log import say

_APP = "pyboinc"
_MIRROR_ADVICE = f"set {MIRROR_VARIABLE} to a mirror or a directory that has the Pythons"


def update_versions(lab: Path, public_key: str, new_packages: Sequence[str] = ()) -> None:
    """Build the next version in the directory *lab* if a platform or a package is to be added.

    The version runs only code that is signed by *public_key*.
    """
    existing = versions_in(lab / "apps" / _APP)
    # Only new platforms may be skipped.  Any other would keep its old version, and fail every job
    # that imports a new package.
    skipped = _download_errors(TARGETS.keys() - {version.platform for version in existing})
    platforms = [platform for platform in TARGETS if platform not in skipped]
    if not platforms:
        raise ConfigurationError(f"{skipped[min(skipped)]}; {_MIRROR_ADVICE}")
    newest = max((version.number for version in existing), default=None)
    up_to_date = {version.platform for version in existing if version.number == newest}
    if new_packages or not up_to_date.issuperset(platforms):
        version_text = next_version_text(map(VersionId.of, existing))
        _build(lab, public_key, version_text, platforms, new_packages)
    for platform, error in skipped.items():
        system = operating_system_of(platform)
        say(f"pyboinc: computers with {system} ({platform}) get no jobs: {error}")
    if skipped:
        say(f"pyboinc: the lab tries again at its next start; {_MIRROR_ADVICE}")


def update_versions_or_warn(lab: Path, public_key: str) -> None:
    try:
        update_versions(lab, public_key)
    except ConfigurationError as error:
        if platforms := built_platforms(lab, _APP):
            working = f"{', '.join(platforms)} work"
        else:
            working = "Linux or macOS work, using their own python3 and packages"
        say(f"pyboinc: {error}; until then only computers with {working}")


def _download_errors(platforms: Iterable[str]) -> dict[str, str]:
    """Download the Pythons of *platforms* to the cache; return the errors, by platform."""

    def download(platform: str) -> str | None:
        try:
            runtimes = Runtimes(os.environ.get(MIRROR_VARIABLE, ""))
            runtimes.fetch(runtimes.find_archive(platform))
        except ConfigurationError as error:
            return str(error)
        return None

    # All at once, so that a silent firewall delays the lab's start by one timeout only.
    with ThreadPoolExecutor(len(TARGETS)) as threads:
        futures = {platform: threads.submit(download, platform) for platform in sorted(platforms)}
    return {platform: error for platform, future in futures.items() if (error := future.result())}


def _build(
    lab: Path, public_key: str, version: str, platforms: Sequence[str], new_packages: Sequence[str]
) -> None:
    """Build *version* for *platforms*, with the packages of earlier versions and *new_packages*."""
    echo("Building the app versions; this takes a minute ...")
    package_list = lab / "packages"
    earlier = package_list.read_text().split() if package_list.exists() else []
    # Keyed by package name, so that a new requirement ("scipy==1.15") replaces an earlier one.
    packages = {re.split("[^A-Za-z0-9_.-]", text)[0]: text for text in [*earlier, *new_packages]}
    requirements = list(packages.values())
    app_versions = [AppVersion(_APP, version, platform, public_key) for platform in platforms]
    try:
        build_versions(app_versions, lab, requirements, os.environ.get(MIRROR_VARIABLE, ""))
    except DownloadFailed as error:
        raise ConfigurationError(f"{error}; {_MIRROR_ADVICE}") from None
    disk.publish(package_list, "".join(f"{line}\n" for line in requirements).encode())
    echo(f"Computers get version {version}, with {' '.join(packages) or 'no package'}.")
