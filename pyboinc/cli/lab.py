"""``pyboinc lab``: serves and administers a lab, which runs its users' jobs on office computers."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import click

from pyboinc import disk
from pyboinc.app.versions import app_version, built_for, system_of, versions_in
from pyboinc.app.versions.runtimes import TARGETS, DownloadFailed, Runtimes
from pyboinc.backends.served import check_installed
from pyboinc.backends.served.archive_signing import ArchiveSigner
from pyboinc.cli.build import MIRROR_VARIABLE, build
from pyboinc.cli.options import echo
from pyboinc.config.readers import address as read_address
from pyboinc.config.readers import url as read_url
from pyboinc.errors import ConfigurationError
from pyboinc.lab.access_keys import OFFICE, AccessKeys
from pyboinc.log import say
from pyboinc.printed import shell_quote

APP = "pyboinc"

_MIRROR_ADVICE = f"name a mirror or a folder with the Pythons in the variable {MIRROR_VARIABLE}"
_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command(short_help="Let office computers do the jobs of a whole lab.")
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--serve",
    metavar="HOST:PORT",
    default="127.0.0.1:0",
    help="Where people and computers find the lab.",
)
@click.option("--invite", metavar="NAME", help="Print what the person NAME types to join.")
@click.option("--withdraw", metavar="NAME", help="Let the key of NAME be good for nothing.")
@click.option(
    "--with",
    "packages",
    multiple=True,
    metavar="PACKAGE",
    help="Bring PACKAGE (numpy, scipy==1.15) to all computers; may be repeated.",
)
@click.option("--hours", metavar="FROM-TO", help="Computers work between these hours, as in 19-7.")
@click.option("--while-in-use", is_flag=True, help="They work while somebody uses them, too.")
@click.option(
    "--project",
    metavar="DIR",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="The directory of a real BOINC project that has the jobs done.",
)
@click.option("--batch-user", metavar="USER", help="With --project: the account for the batches.")
@click.option(
    "--signing-key",
    metavar="FILE",
    type=_FILE,
    help="With --project: the private key that signs slaves there.",
)
@click.option("--public-url", metavar="URL", help="The lab's address, if it is behind a proxy.")
@click.option(
    "--tls-certificate",
    metavar="FILE",
    type=_FILE,
    help="Speak HTTPS with this certificate.",
)
@click.option(
    "--tls-key",
    metavar="FILE",
    type=_FILE,
    help="The certificate's private key, if it is in another file.",
)
def command(
    folder: Path, invite: str | None, withdraw: str | None, packages: Sequence[str], **flags: Any
) -> None:
    """Serve a lab in the folder DIR until ^C, on a computer that stays on.

    Office computers are attached to it once, for all programs to come.  People who are invited send
    their jobs there with --lab, and may close their laptops meanwhile.
    """
    check_installed()
    from pyboinc.lab.server import Lab, LabOptions, url_of  # needs optional packages

    folder = folder.absolute()
    if withdraw:
        AccessKeys(folder).withdraw(withdraw)
        echo(f"The key of {withdraw} is good for nothing from now on.")
    if invite:
        url = url_of(folder)
        key = AccessKeys(folder).invite(invite)
        echo(f"{invite} types this, once:")
        echo(f"    {shell_quote('pyboinc', 'join', url, key)}")
    if packages:
        _build(folder, packages)
    if withdraw or invite or packages:
        return
    for name, reader in (("serve", read_address), ("public_url", read_url), ("hours", _read_hours)):
        if flags[name] is not None:
            flags[name] = read_argument(f"--{name.replace('_', '-')}", reader, flags[name])
    lab = Lab(folder, LabOptions(**flags))
    if flags["project"] is None:
        _build_at_start(folder)
    _print_instructions(folder, lab.url, lab.keys)
    asyncio.run(lab.serve())


def read_argument(name: str, reader: Callable[[str], Any], text: str) -> Any:
    """Parse *text* with *reader*; report an invalid value as an error in the argument *name*."""
    try:
        return reader(text)
    except ValueError as error:
        raise ConfigurationError(f"{name}: {text!r} {error}") from None


def _read_hours(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    if not (first.isdecimal() and last.isdecimal() and int(first) < 24 and int(last) <= 24):
        raise ValueError("is no part of a day; write 19-7 for the night")
    return int(first), int(last)


def _build(folder: Path, packages: Sequence[str]) -> None:
    """Give each platform whose Python can be had an app version, and name the other platforms.

    A platform that has a version is never left out: it would keep one that lacks the *packages*.
    """
    existing = versions_in(folder / "apps" / APP)
    left_out = _fetch_pythons(TARGETS.keys() - {version.platform for version in existing})
    platforms = [platform for platform in TARGETS if platform not in left_out]
    if not platforms:
        raise ConfigurationError(f"{left_out[min(left_out)]}; {_MIRROR_ADVICE}")
    # BOINC numbers version 1.00 as 100, so the default makes 1.00 the first version.
    newest = max((version.number for version in existing), default=99)
    up_to_date = {version.platform for version in existing if version.number == newest}
    if packages or not up_to_date.issuperset(platforms):
        _build_version(folder, f"{(newest + 1) // 100}.{(newest + 1) % 100}", platforms, packages)
    for platform, reason in left_out.items():
        say(f"pyboinc: computers with {system_of(platform)} ({platform}) get no jobs: {reason}")
    if left_out:
        say(f"pyboinc: the lab's next start tries again; {_MIRROR_ADVICE}")


def _fetch_pythons(platforms: Iterable[str]) -> dict[str, str]:
    """Fetch the Pythons of *platforms*; return the reason for each platform that has none."""

    def fetch(platform: str) -> str | None:
        try:
            runtimes = Runtimes(os.environ.get(MIRROR_VARIABLE, ""))
            runtimes.fetch(runtimes.archive(platform))
        except ConfigurationError as error:
            return str(error)
        return None

    # All at once, so that a silent firewall delays the lab's start by one timeout only.
    with ThreadPoolExecutor(len(TARGETS)) as threads:
        attempts = {platform: threads.submit(fetch, platform) for platform in sorted(platforms)}
    return {name: reason for name, attempt in attempts.items() if (reason := attempt.result())}


def _build_version(
    folder: Path, version: str, platforms: Sequence[str], packages: Sequence[str]
) -> None:
    """Build *version* for *platforms*, adding *packages* to those built in before."""
    echo("Building what computers run; that takes a minute ...")
    package_list = folder / "packages"
    earlier = package_list.read_text().split() if package_list.exists() else []
    # Keyed by package name, so that a new requirement ("scipy==1.15") replaces an earlier one.
    by_name = {
        re.split("[^A-Za-z0-9_.-]", package)[0]: package for package in [*earlier, *packages]
    }
    public_key = ArchiveSigner(folder / "bundles", folder / "keys", None).public_key
    app_versions = [app_version(APP, version, platform, public_key) for platform in platforms]
    try:
        build(app_versions, folder, [*by_name.values()], os.environ.get(MIRROR_VARIABLE, ""))
    except DownloadFailed as error:
        raise ConfigurationError(f"{error}; {_MIRROR_ADVICE}") from None
    disk.publish(package_list, "".join(f"{package}\n" for package in by_name.values()).encode())
    echo(f"Computers get version {version}, with {' '.join(by_name) or 'no package'}.")


def _build_at_start(folder: Path) -> None:
    """Build the app versions that are missing.  The lab starts even if that fails."""
    try:
        _build(folder, [])
    except ConfigurationError as error:
        if platforms := built_for(folder, APP):
            working = f"{', '.join(platforms)} work"
        else:
            working = "Linux or macOS work, with the python3 and the packages that they have"
        say(f"pyboinc: {error}; until then only computers with {working}")


def _print_instructions(folder: Path, url: str, keys: AccessKeys) -> None:
    attach = shell_quote("boinccmd", "--acct_mgr", "attach", url, OFFICE, keys.word)
    echo(f"The lab is at {url}")
    echo(f"On each office computer, where BOINC is installed, once:\n    {attach}")
    echo("  or in BOINC Manager: Tools, Use account manager; there give the same three words.")
    invite = shell_quote("pyboinc", "lab", folder)
    echo(f"For each person who sends jobs, once:\n    {invite} --invite NAME")
    echo(f"Who does what is seen at {url} with your key: {keys.administrator_key}")
