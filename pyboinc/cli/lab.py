"""``pyboinc lab``: serves and administers a lab, which runs its users' jobs on office computers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from pyboinc.backends.served import check_installed
from pyboinc.cli.lab_versions import update_versions, update_versions_or_warn
from pyboinc.cli.options import DIRECTORY, FILE, NEW_DIRECTORY, echo, parsed_by
from pyboinc.config import readers
from pyboinc.lab.access_keys import OFFICE, AccessKeys
from pyboinc.printed import shell_quote


def _parse_hours(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    if not (first.isdecimal() and last.isdecimal() and int(first) < 24 and int(last) <= 24):
        raise ValueError("is not a range of hours; write 19-7 for the night")
    return int(first), int(last)


@click.command(short_help="Share office computers among the members of a lab.")
@click.argument("directory", metavar="DIR", type=NEW_DIRECTORY)
@click.option("--invite", metavar="NAME", help="Print the command with which NAME joins the lab.")
@click.option("--withdraw", metavar="NAME", help="Revoke the keys of NAME.")
@click.option(
    "--with",
    "packages",
    multiple=True,
    metavar="PACKAGE",
    help="Add PACKAGE (numpy, scipy==1.15) for all computers; may be repeated.",
)
@click.option(
    "--serve",
    metavar="HOST:PORT",
    callback=parsed_by(readers.address),
    help="The address to listen on.",
)
@click.option(
    "--public-url",
    metavar="URL",
    callback=parsed_by(readers.url),
    help="The lab's address, if it is behind a proxy.",
)
@click.option("--tls-certificate", type=FILE, help="Serve HTTPS with this certificate.")
@click.option("--tls-key", type=FILE, help="The certificate's private key, if it is separate.")
@click.option(
    "--hours",
    metavar="FROM-TO",
    callback=parsed_by(_parse_hours),
    help="Use computers only between these hours, as in 19-7.",
)
@click.option("--while-in-use", is_flag=True, help="Use computers even while somebody is at them.")
@click.option(
    "--project",
    metavar="DIR",
    type=DIRECTORY,
    help="Send the jobs to the real BOINC project in this directory.",
)
@click.option("--batch-user", metavar="USER", help="With --project: the account for the batches.")
@click.option("--signing-key", type=FILE, help="With --project: the key that signs jobs' code.")
def command(
    directory: Path,
    invite: str | None,
    withdraw: str | None,
    packages: Sequence[str],
    **server_flags: Any,
) -> None:
    """Serve a lab from the directory DIR until ^C, on a computer that stays on.

    Office computers are attached to it once, for all future programs.  Invited people send their
    jobs there with --lab, and may close their laptops meanwhile.

    --invite, --withdraw and --with do not serve: they change the lab, even while it is running.
    """
    check_installed()  # the optional packages that the next line imports
    from pyboinc.lab.server import Lab, LabOptions, archive_public_key, url_of

    directory = directory.absolute()
    if not (invite or withdraw or packages):
        lab = Lab(directory, LabOptions(**server_flags))
        if server_flags["project"] is None:  # a real project has its own app versions
            update_versions_or_warn(directory, archive_public_key(directory))
        _print_instructions(directory, lab.url, lab.keys)
        asyncio.run(lab.serve())
    elif any(server_flags.values()):
        raise click.UsageError(
            "--invite, --withdraw and --with do not start the lab; give the other flags in a "
            "separate command"
        )
    if withdraw:
        AccessKeys(directory).withdraw(withdraw)
        echo(f"The keys of {withdraw} are revoked.")
    if invite:
        url = url_of(directory)
        key = AccessKeys(directory).invite(invite)
        echo(f"Ask {invite} to run this once:\n    {shell_quote('pyboinc', 'join', url, key)}")
    if packages:
        update_versions(directory, archive_public_key(directory), packages)


def _print_instructions(directory: Path, url: str, keys: AccessKeys) -> None:
    attach = shell_quote("boinccmd", "--acct_mgr", "attach", url, OFFICE, keys.office_password)
    invite = shell_quote("pyboinc", "lab", directory, "--invite", "NAME")
    echo(f"The lab is at {url}")
    echo(f"On each office computer, install BOINC and run once:\n    {attach}")
    echo("  or enter that URL, name and password in BOINC Manager: Tools, Use account manager.")
    echo(f"For each person who sends jobs, run once:\n    {invite}")
    echo(f"To see who is doing what, open {url} and enter your key: {keys.administrator_key}")
