"""``pyboinc config``: shows the value of every setting, and where it comes from."""

from __future__ import annotations

from pathlib import Path

import click

from pyboinc import config
from pyboinc.cli.options import directory_argument, echo, echo_json, json_flag


@click.command(short_help="Show every setting and where it comes from.")
@directory_argument
@json_flag
def command(directory: Path, as_json: bool) -> None:
    """Show the settings in effect in DIR, each with its value and where that comes from.

    A flag wins over the environment, the environment over pyboinc.toml, that over the
    default.
    """
    settings = config.load(directory.absolute())
    for note in settings.notes:
        echo(f"pyboinc: {note}", err=True)
    rows = settings.describe()
    if as_json:
        echo_json([row._asdict() for row in rows])
        return
    name_width = max(len(row.name) for row in rows)
    value_width = max(len(row.value) for row in rows)
    for row in rows:
        echo(f"{row.name:<{name_width}}  {row.value:<{value_width}}  {row.origin}")
