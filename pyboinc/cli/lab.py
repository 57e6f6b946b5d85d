"""``pyboinc lab``: serves and administers a lab, which runs its users' jobs on office computers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from pyboinc.backends.served import check_installed
from pyboinc.cli.lab_versions import update_versions, update_versions_or_warn
from pyboinc.cli.options import DIRECTORY, FILE, NEW_DIRECTORY, ParsedBy, echo
from pyboinc.config import readers
from pyboinc.errors import PyboincError
from pyboinc.formatting import pluralize, shell_quote
from pyboinc.lab.access_keys import OFFICE, AccessKeys
from pyboinc.log import say


def _parse_hours(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    if not (first.isdecimal() and last.isdecimal() and int(first) < 24 and int(last) <= 24):
        raise ValueError("is not a range of hours; write 19-7 for the night")
    return int(first), int(last)


@click.command(short_help="Share office computers among the members of a lab.")
@click.argument("directory", metavar="DIR", type=NEW_DIRECTORY)
@click.option("--invite", metavar="NAME", help="Print the command with which NAME joins the lab.")
@click.option("--withdraw", metavar="NAME", help="Revoke the keys of NAME, and cancel their jobs.")
@click.option("--show-keys", is_flag=True, help="Print the office password and your key.")
@click.option("--new-office-password", is_flag=True, help="Replace the office password.")
@click.option("--new-admin-key", is_flag=True, help="Replace the administrator's key.")
@click.option(
    "--with",
    "packages",
    multiple=True,
    metavar="PACKAGE",
    help="Give PACKAGE (scipy==1.15) to jobs that bring none; may be repeated.",
)
@click.option(
    "--serve",
    metavar="HOST:PORT",
    type=ParsedBy(readers.address),
    help="The address to listen on.",
)
@click.option(
    "--public-url",
    metavar="URL",
    type=ParsedBy(readers.url),
    help="The lab's address, if it is behind a proxy.",
)
@click.option("--tls-certificate", type=FILE, help="Serve HTTPS with this certificate.")
@click.option("--tls-key", type=FILE, help="The certificate's private key, if it is separate.")
@click.option(
    "--hours",
    metavar="FROM-TO",
    type=ParsedBy(_parse_hours),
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
    show_keys: bool,
    new_office_password: bool,
    new_admin_key: bool,
    packages: Sequence[str],
    **server_flags: Any,
) -> None:
    """Serve a lab from the directory DIR until ^C, on a computer that stays on.

    Office computers are attached to it once, for all future programs.  Invited people send their
    jobs there with --lab, and may close their laptops meanwhile.

    --invite, --withdraw, --with and the flags for keys do not serve.  They take effect at once,
    even while the lab is running.
    """
    check_installed()  # the optional packages that the next line imports
    from pyboinc.lab.lab_server import Lab, LabOptions, archive_public_key
    from pyboinc.lab.lab_urls import url_of

    directory = directory.absolute()
    is_about_keys = show_keys or new_office_password or new_admin_key
    if not (invite or withdraw or packages or is_about_keys):
        lab = Lab(directory, LabOptions(**server_flags))
        if server_flags["project"] is None:  # a real project has its own app versions
            update_versions_or_warn(directory, archive_public_key(directory))
        _print_instructions(directory, lab.url, lab.keys)
        asyncio.run(lab.serve())
    elif any(server_flags.values()):
        raise click.UsageError(
            "--invite, --withdraw, --with and the flags for keys do not start the lab; give the "
            "other flags in a separate command"
        )
    if withdraw:
        _withdraw(directory, withdraw)
    if is_about_keys:
        url, keys = url_of(directory), AccessKeys(directory)
        if new_office_password:
            keys.replace_office_password()
            echo("The old office password is revoked; attach every computer again.")
        if new_office_password or show_keys:
            _print_office_password(url, keys)
        if new_admin_key:
            keys.replace_administrator_key()
            echo("The old administrator's key is revoked.")
        if new_admin_key or show_keys:
            _print_administrator_key(url, keys)
    if invite:
        url = url_of(directory)
        key = AccessKeys(directory).invite(invite)
        echo(f"Ask {invite} to run this once:\n    {shell_quote('pyboinc', 'join', url, key)}")
    if packages:
        update_versions(directory, archive_public_key(directory), packages)


def _print_instructions(directory: Path, url: str, keys: AccessKeys) -> None:
    """Print how to use the lab; its secrets only once, because this output often ends in a log."""
    lab_command = shell_quote("pyboinc", "lab", directory)
    echo(f"The lab is at {url}")
    if keys.is_new:
        _print_office_password(url, keys)
        _print_administrator_key(url, keys)
        keys.mark_shown()
    echo(f"For each person who sends jobs, run once:\n    {lab_command} --invite NAME")
    echo(f"To see the office password and your key again, run:\n    {lab_command} --show-keys")
    if keys.has_weak_office_password:
        say(
            "pyboinc: the office password is short enough to be guessed; replace it with: "
            f"{lab_command} --new-office-password"
        )


def _print_office_password(url: str, keys: AccessKeys) -> None:
    attach = shell_quote("boinccmd", "--acct_mgr", "attach", url, OFFICE, keys.office_password)
    echo(f"On each office computer, install BOINC and run once:\n    {attach}")
    echo("  or enter that URL, name and password in BOINC Manager: Tools, Use account manager.")


def _print_administrator_key(url: str, keys: AccessKeys) -> None:
    echo(f"To see who is doing what, open {url} and enter your key: {keys.administrator_key}")


def _withdraw(lab: Path, person: str) -> None:
    from pyboinc.lab.withdrawal import withdraw  # needs the optional packages

    pending = withdraw(lab, person)
    echo(f"The keys of {person} are revoked.")
    for path in pending:
        _cancel_at_real_project(path)
    if pending:
        echo(
            f"The lab is stopped or busy.  When it resumes the jobs of {person}, it cancels them "
            "and tells the computers to abort them."
        )
    else:
        echo(f"The unfinished jobs of {person} are cancelled.")


def _cancel_at_real_project(path: Path) -> None:
    """Cancel the batch in *path* if it is at a real project, which works on without the lab."""
    from pyboinc.cli.stored_batch import StoredBatch, open_to_change  # a serving lab needs neither

    try:
        if StoredBatch(path).record.backend == "boinc":
            with open_to_change(path) as batch:
                batch.backend.begin_batch(batch.record.token)
                cancelled = pluralize(batch.backend.cancel(), "job was", "jobs were")
            echo(f"{cancelled} cancelled at the BOINC project.")
    except PyboincError as error:
        say(f"pyboinc: the jobs in {path} are not cancelled yet: {error}")
