"""Tests that the names which the manual shows are not lost by accident.

``tests/data/documented_names.txt`` lists them.  After a deliberate change, edit that list, and
give users the upgrade step in the changelog.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from pkgutil import resolve_name

from source import ROOT, TESTS

from pyboinc import cli
from pyboinc.config.table import SETTINGS


def current_names() -> Iterator[str]:
    """Yield the API's names with their arguments, the commands, and the settings."""
    page = (ROOT / "docs/api.md").read_text()
    for kind, name, hidden in re.findall(r"auto(class|exception|function):: ([\w.]+)(\(\))?", page):
        if kind == "exception" or hidden:
            yield name
        else:
            yield f"{name}({', '.join(inspect.signature(resolve_name(name)).parameters)})"
    for name in cli.main.list_commands(None):
        yield f"pyboinc {name}"
        for subcommand in getattr(cli.main.get_command(None, name), "commands", ()):
            yield f"pyboinc {name} {subcommand}"
    for setting in SETTINGS:
        yield setting.flag


def test_documented_names_are_kept() -> None:
    listed = (TESTS / "data/documented_names.txt").read_text().splitlines()
    assert set(listed) - set(current_names()) == set()
