"""``pyboinc lab``: serves and administers a lab, which runs its users' jobs on office computers."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

from pyboinc import disk
from pyboinc.app.versions import app_version, versions_in
from pyboinc.app.versions.runtimes import TARGETS, DownloadFailed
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
@click.option("--public-url", metavar="URL", help="The lab's address, if a proxy is earlier it.")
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
    if flags["project"] is None and not versions_in(folder / "apps" / APP):
        _build_first(folder)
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
    """Build a new app version for every platform, adding *packages* to those built in before."""
    package_list = folder / "packages"
    earlier = package_list.read_text().split() if package_list.exists() else []
    # Keyed by package name, so that a new requirement ("scipy==1.15") replaces an earlier one.
    by_name = {
        re.split("[^A-Za-z0-9_.-]", package)[0]: package for package in [*earlier, *packages]
    }
    public_key = ArchiveSigner(folder / "bundles", folder / "keys", None).public_key
    # BOINC numbers version 1.00 as 100, so the default makes 1.00 the first version.
    newest = max((version.number for version in versions_in(folder / "apps" / APP)), default=99)
    version = f"{(newest + 1) // 100}.{(newest + 1) % 100}"
    app_versions = [app_version(APP, version, platform, public_key) for platform in TARGETS]
    try:
        build(app_versions, folder, [*by_name.values()], os.environ.get(MIRROR_VARIABLE, ""))
    except DownloadFailed as error:
        raise ConfigurationError(
            f"{error}: name a mirror or a folder that has it in the variable {MIRROR_VARIABLE}"
        ) from None
    disk.publish(package_list, "".join(f"{package}\n" for package in by_name.values()).encode())
    echo(f"All computers get version {version}, with {' '.join(by_name) or 'no package'}.")


def _build_first(folder: Path) -> None:
    """Build the first app version.  If that fails, computers fall back on their own Python."""
    echo("Building what computers run; that takes a minute ...")
    try:
        _build(folder, [])
    except ConfigurationError as error:
        say(
            f"pyboinc: {error}; until then only computers with Linux or macOS work, with the "
            "python3 and the packages that they have"
        )


def _print_instructions(folder: Path, url: str, keys: AccessKeys) -> None:
    attach = shell_quote("boinccmd", "--acct_mgr", "attach", url, OFFICE, keys.word)
    echo(f"The lab is at {url}")
    echo(f"On each office computer, where BOINC is installed, once:\n    {attach}")
    echo("  or in BOINC Manager: Tools, Use account manager; there give the same three words.")
    invite = shell_quote("pyboinc", "lab", folder)
    echo(f"For each person who sends jobs, once:\n    {invite} --invite NAME")
    echo(f"Who does what is seen at {url} with your key: {keys.administrator_key}")
