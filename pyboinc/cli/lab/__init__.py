"""``pyboinc lab``: serves and administers a lab, which runs its users' jobs on office computers.

Each action is a subcommand, for example ``pyboinc lab status DIR``.  This module defines their
arguments and help.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from pyboinc.backends.served import check_installed
from pyboinc.cli.common.help_sections import EVERYDAY
from pyboinc.cli.common.options import NEW_DIRECTORY
from pyboinc.cli.common.server_command import ServerCommand
from pyboinc.cli.lab import action_flags, actions
from pyboinc.cli.lab.options import directory_argument, older_than_option, server_options
from pyboinc.cli.lab.versions import update_versions
from pyboinc.utils.messages.log import say
from pyboinc.utils.parsing.spelling import nearest

_SERVER_SECTIONS = {EVERYDAY: ("serve", "hours", "while_in_use")}


class _LabGroup(click.Group):
    """The subcommands.  A command line without one has the superseded form ``lab DIR --FLAG``."""

    superseded = action_flags.command

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)  # in the order of their definition

    def make_context(
        self, info_name: str | None, args: list[str], parent: Any = None, **extra: Any
    ) -> click.Context:
        words = args
        wants_help = not {"-h", "--help"}.isdisjoint(words)
        if words and words[0] in self.commands:
            if wants_help or self._is_subcommand(words):
                return super().make_context(info_name, args, parent, **extra)
        elif wants_help or not words:
            return super().make_context(info_name, ["--help"] if words else [], parent, **extra)
        try:
            return self.superseded.make_context(info_name, list(words), parent, **extra)
        except click.UsageError as error:
            is_unknown = words[0].isalpha() and not Path(words[0]).exists()
            name = nearest(words[0], self.commands)
            if is_unknown and name not in (None, words[0]):
                message = f"{error.format_message()}\nDid you mean: pyboinc lab {name}"
                raise click.UsageError(message, error.ctx) from None
            raise

    def _is_subcommand(self, words: list[str]) -> bool:
        """Whether the first word is a subcommand, rather than a directory of the same name."""
        try:
            parser = self.superseded.make_parser(click.Context(self.superseded))
            _, surplus, _ = parser.parse_args(list(words))
        except click.UsageError:
            return True
        # The user may have forgotten DIR, but a script may well create a lab called "backup".
        if not surplus and not Path(words[0]).is_dir():
            say(
                f"pyboinc: {words[0]} is taken for the lab's directory; if you meant the command, "
                f"run: pyboinc lab {words[0]} DIR"
            )
        return bool(surplus)


@click.group(cls=_LabGroup, short_help="Share office computers among the members of a lab.")
def command() -> None:
    """Share office computers among the members of a lab.

    Begin with `pyboinc lab serve DIR`, on a computer that stays on.  DIR is the lab's directory.
    The other commands work whether or not the lab is running, and need no restart.
    """
    check_installed()  # raises if the optional packages for a lab are missing


@command.command(cls=ServerCommand, sections=_SERVER_SECTIONS, short_help="Serve the lab until ^C.")
@directory_argument
@server_options
def serve(directory: Path, **flags: Any) -> None:
    """Serve a lab from the directory DIR until ^C, on a computer that stays on.

    Office computers are attached to it once, for all future programs.  Invited people send their
    jobs there with --lab, and may close their laptops meanwhile.
    """
    actions.serve(directory, flags)


@command.command(short_help="Print the command with which a person joins.")
@directory_argument
@click.argument("name")
def invite(directory: Path, name: str) -> None:
    """Print the command with which NAME joins the lab.  Members must trust each other."""
    actions.invite(directory, name)


@command.command()
@directory_argument
def status(directory: Path) -> None:
    """List the people, programs and computers."""
    actions.perform(directory, "status")


@command.command()
@directory_argument
@click.argument("program")
def cancel(directory: Path, program: str) -> None:
    """Cancel the unfinished jobs of PROGRAM."""
    actions.perform(directory, "cancel", program)


@command.command()
@directory_argument
@click.argument("program")
def delete(directory: Path, program: str) -> None:
    """Delete a finished PROGRAM, with its results."""
    actions.perform(directory, "delete", program)


@command.command()
@directory_argument
@click.argument("computer")
def remove(directory: Path, computer: str) -> None:
    """Stop using COMPUTER."""
    actions.perform(directory, "remove", computer)


@command.command()
@directory_argument
@click.argument("computer")
def readmit(directory: Path, computer: str) -> None:
    """Use a removed COMPUTER again."""
    actions.perform(directory, "readmit", computer)


@command.command()
@directory_argument
@click.argument("name")
def withdraw(directory: Path, name: str) -> None:
    """Revoke the keys of NAME, and cancel their jobs."""
    actions.withdraw(directory, name)


@command.command()
@directory_argument
@click.option("--new-office-password", is_flag=True, help="Replace the office password.")
@click.option("--new-admin-key", is_flag=True, help="Replace the administrator's key.")
def keys(directory: Path, new_office_password: bool, new_admin_key: bool) -> None:
    """Print or replace the office password and your key."""
    shows_all = not (new_office_password or new_admin_key)
    actions.manage_keys(directory, shows_all, new_office_password, new_admin_key)


@command.command("add-packages", short_help="Give packages to jobs that bring none.")
@directory_argument
@click.argument("packages", metavar="PACKAGE...", nargs=-1, required=True)
# An older master that lacks several packages advises to name the further ones in this way.
@click.option("--with", "further", multiple=True, hidden=True, help="A further package.")
def add_packages(directory: Path, packages: Sequence[str], further: Sequence[str]) -> None:
    """Give each PACKAGE, such as scipy==1.15, to jobs that bring none."""
    update_versions(directory, [*packages, *further])


@command.command()
@directory_argument
@older_than_option
def clean(directory: Path, older_than: float | None) -> None:
    """Delete what is old, except unfetched results."""
    actions.perform(directory, "clean", older_than)


@command.command()
@directory_argument
@click.argument("destination", metavar="DEST", type=NEW_DIRECTORY)
def backup(directory: Path, destination: Path) -> None:
    """Copy the lab to DEST."""
    actions.back_up(directory, destination)


@command.command(
    cls=ServerCommand, sections=_SERVER_SECTIONS, short_help="Write a systemd unit for the lab."
)
@directory_argument
@server_options
def systemd(directory: Path, **flags: Any) -> None:
    """Write a systemd unit that serves the lab with these flags."""
    actions.write_systemd_unit(directory, flags)
