"""Tests the setting ``programs``, from its entries to a slave's job."""

from __future__ import annotations

import shutil

import pytest
from runs.installed_programs import install_program, record_package

from pyboinc.config import readers
from pyboinc.pools.variable_pickler import _encode_variable
from pyboinc.shipping.archive.declared_programs import DeclaredPrograms
from pyboinc.slave.needed_programs import NeededPrograms
from pyboinc.slave.portable_paths import decode_path, encode_program


@pytest.fixture
def programs(tmp_path, monkeypatch):
    prefix = tmp_path / "env"
    for name in "solver", "converter", "aligner", "by-hand":
        search_path = install_program(prefix, name)
    record_package(prefix, "solver", "6.7.1", "solver")
    record_package(prefix, "toolkit", "3.1", "converter")
    record_package(prefix, "aligner", "2", "aligner", channel="bioconda")
    (prefix / "conda-meta/torn.json").write_text("{")
    (tmp_path / "links").mkdir()
    (tmp_path / "links/solver").symlink_to(prefix / "bin/solver")
    monkeypatch.setenv("PATH", f"{tmp_path}/links:{search_path}")


@pytest.mark.usefixtures("programs")
@pytest.mark.parametrize(
    ("entry", "listed", "is_missing_here"),
    [
        ("solver", NeededPrograms(("solver",), owner_packages=("solver==6.7.1",)), False),
        ("converter", NeededPrograms(("converter",), owner_packages=("toolkit==3.1",)), False),
        ("aligner", NeededPrograms(("aligner",)), False),
        ("by-hand", NeededPrograms(("by-hand",)), False),
        ("elsewhere", NeededPrograms(("elsewhere",)), True),
        ("solver=6.5", NeededPrograms(("solver",), named_packages=("solver=6.5",)), False),
        ("toolkit=*", NeededPrograms((), ("converter",), ("toolkit=*",)), False),
        ("elsewhere>=1", NeededPrograms(named_packages=("elsewhere>=1",)), True),
    ],
)
def test_entry_names_a_program_or_a_package(entry, listed, is_missing_here):
    declared = DeclaredPrograms(readers.programs([entry]))
    assert declared.for_archive() == listed
    assert bool(declared.missing_here()) is is_missing_here


@pytest.mark.usefixtures("programs")
def test_variable_with_the_path_of_a_conda_program_leads_to_the_hosts_own(tmp_path, monkeypatch):
    encoded = _encode_variable(shutil.which("converter"), str(tmp_path))
    monkeypatch.setenv("PATH", install_program(tmp_path / "host", "converter"))
    assert decode_path(encoded, "/slot") == f"{tmp_path}/host/bin/converter"
    assert decode_path(encode_program("/opt/none/bin/mesher"), "/slot") == "mesher"


def test_variable_with_the_path_of_a_wheels_program_leads_to_the_hosts_own(tmp_path, monkeypatch):
    for prefix in ("here/site-packages", "host/packages"):
        install_program(tmp_path / prefix / "codecs_of_video", "encoder")
    path = f"{tmp_path}/here/site-packages/codecs_of_video/bin/encoder"
    encoded = _encode_variable(path, str(tmp_path / "job"))
    monkeypatch.syspath_prepend(tmp_path / "host/packages")
    assert decode_path(encoded, "/slot") == path  # the host shares the disk
    shutil.rmtree(tmp_path / "here")
    assert decode_path(encoded, "/slot") == f"{tmp_path}/host/packages/codecs_of_video/bin/encoder"


@pytest.mark.parametrize("entry", ["./solver", "xtb --opt", "xtb=", "bioconda::bwa=1", 7])
def test_other_entries_are_refused(entry):
    with pytest.raises(ValueError, match="give names, absolute paths or packages"):
        readers.programs([entry])
