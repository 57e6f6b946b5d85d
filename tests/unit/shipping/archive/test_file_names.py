"""Tests that file names with commas or accents work in ``include`` and as the name of a slave."""

from __future__ import annotations

from pathlib import Path
from unicodedata import normalize

import click
import pytest
from runs.masters import MASTER, SLAVE, Workdir

from pyboinc import config
from pyboinc.cli.common.options import settings_options
from pyboinc.config.readers import file_names, format_value
from pyboinc.shipping.archive.packing import pack

NAMES = ("Oslo, Norway.csv", "a,b,", "odd\\,name", "data/*.txt")


def test_names_with_commas_survive_flags_and_text(tmp_path: Path) -> None:
    argv = config.as_argv({"include": NAMES})
    assert config.load(tmp_path, argv=argv, environ={}).include == NAMES
    assert file_names(format_value(NAMES)) == NAMES


def test_final_backslash_does_not_escape_the_separator(tmp_path: Path) -> None:
    argv = ["--include=data\\", "--include=b"]
    assert config.load(tmp_path, argv=argv, environ={}).include == ("data\\", "b")
    # In a comma-separated text, the backslash would escape the comma, so it is written as a slash.
    assert file_names(format_value(("data\\", "b"))) == ("data/", "b")


def test_subcommands_pass_lists_on_to_the_master(tmp_path: Path) -> None:
    command = click.Command("run", params=[*settings_options("include")])
    flags = command.make_context("run", ["--include=a,b", "--include=c\\,d"]).params
    settings = config.load(tmp_path, argv=config.as_argv(flags), environ={})
    assert settings.include == ("a", "b", "c,d")


@pytest.mark.parametrize("typed_form", ["NFC", "NFD"])
def test_accents_match_in_either_form(tmp_path: Path, typed_form: str) -> None:
    """On disk, the directory's name is in Unicode form NFC, and the files' names are in NFD."""
    directory = normalize("NFC", "März")
    slave, table = (f"{directory}/{normalize('NFD', name)}" for name in ("größe.py", "é.csv"))
    (tmp_path / directory).mkdir()
    (tmp_path / slave).touch()
    (tmp_path / table).touch()
    archive = pack(tmp_path, normalize(typed_form, slave), [normalize(typed_form, table)])
    assert (archive.slave, set(archive.members)) == (slave, {slave, table})


def test_slave_with_decomposed_unicode_name_runs(tmp_path: Path) -> None:
    master = MASTER.format(calls=3).replace("app_slave", normalize("NFC", "größe"))
    workdir = Workdir(tmp_path, {"app_master.py": master, normalize("NFD", "größe.py"): SLAVE})
    run = workdir.run()
    assert run.stdout == "The answer is 5\n", run.stderr
