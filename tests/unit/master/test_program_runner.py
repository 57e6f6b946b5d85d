"""Tests that running a program leaves nothing behind that a later one would take for its own."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from fakes import program_state

from pyboinc import config
from pyboinc.errors import ConfigurationError
from pyboinc.master.program_lookup import Program
from pyboinc.master.program_runner import run_program


def test_flags_are_forgotten_if_the_program_cannot_start(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="there is no program"):
        run_program(Program(tmp_path / "missing.py"), [], ["--serve=127.0.0.1:0"])
    assert not config.load(tmp_path).is_served


def test_settings_of_one_test_do_not_reach_the_next(tmp_path: Path) -> None:
    with program_state.restored():
        config.flags_of_run.append("--serve=127.0.0.1:0")
        sys.argv.append("--quorum=3")
    settings = config.load(tmp_path, argv=config.original_arguments())
    assert (settings.is_served, settings.quorum) == (False, 1)
