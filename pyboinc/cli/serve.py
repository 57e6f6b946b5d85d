"""``pyboinc serve``: serves the emulated project to real BOINC clients."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from pyboinc import config
from pyboinc.backends.local.server_discovery import SERVER_SETTINGS
from pyboinc.backends.served import check_installed
from pyboinc.cli.options import settings_options
from pyboinc.config.table import BY_NAME
from pyboinc.errors import ConfigurationError
from pyboinc.master.program_runner import run

_ANY_FREE_PORT = "127.0.0.1:0"
_OTHER_SERVER_SETTINGS = ("quiet", "verbose", "accept_copy", "backend")


@click.command(
    short_help="Serve a project for real BOINC clients.",
    context_settings={"allow_interspersed_args": False},
    params=[*settings_options()],
)
@click.argument("program", metavar="[PROGRAM|DIR]", type=click.Path(path_type=Path), default=".")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def command(program: Path, arguments: tuple[str, ...], **flags: Any) -> None:
    """Let real BOINC clients do the jobs of a directory.

    With the master program PROGRAM, run that, and serve as long as it runs.  With the directory
    DIR, which is the current one if it is left out, serve until ^C, whatever becomes of masters:
    one that is started in DIR meanwhile uses this server.

    It is served at --serve HOST:PORT, or else at a free port of this computer alone, which
    stays the same in later runs; what to type to attach a client is printed.
    """
    if program.is_dir():
        _serve_directory(program, [*config.as_argv(flags), *arguments])
        return
    if flags["serve"] is None and config.load(program.absolute().parent).serve is None:
        flags["serve"] = _ANY_FREE_PORT
    run(program, arguments, config.as_argv(flags))


def _serve_directory(directory: Path, words: list[str]) -> None:
    """Serve *directory* until Ctrl-C, with the settings given by the flags in *words*."""
    check_installed()
    from pyboinc.backends.served.shared_server import serve  # it imports optional packages

    flags, extra_words = config.split_argv(words)
    if extra_words:
        raise click.UsageError(
            f"{directory} is a directory, and takes flags only, not {extra_words[0]}"
        )
    for setting, _ in flags:
        if setting.name not in (*SERVER_SETTINGS, *_OTHER_SERVER_SETTINGS):
            raise ConfigurationError(
                f"{setting.flag} is for masters: give it to the one that is started there; the "
                f"server takes {', '.join(BY_NAME[name].flag for name in SERVER_SETTINGS)}"
            )
    path = directory.absolute()
    serve(path, config.load(path, argv=words))
