"""Where the kernel cannot guard the user's files, a simulation says so and needs consent."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from pyboinc_simulator.checks.for_pytest import Simulations

from pyboinc.cli import main
from pyboinc.cli.common import options
from pyboinc.cli.simulate import checking
from pyboinc.errors import ConfigurationError
from pyboinc.system import landlock

WARNING = "can change your real files"
STARTED = "the program starts"


@pytest.fixture
def program(tmp_path, monkeypatch):
    monkeypatch.setattr(landlock, "is_available", lambda: False)
    monkeypatch.setattr(checking, "_run", lambda *_: options.echo(STARTED, err=True))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "settings"))
    monkeypatch.delenv("CI", raising=False)
    (tmp_path / "app_master.py").touch()
    return tmp_path / "app_master.py"


def output_of(program, answer=None):
    return CliRunner().invoke(main, ["simulate", str(program)], input=answer).output


def test_script_is_told_how_to_agree(program):
    output = output_of(program)
    assert WARNING in output and "unguarded = true" in output
    assert STARTED not in output


def test_fixture_is_told_how_to_agree(program):
    with pytest.raises(ConfigurationError, match=f"{WARNING}.*unguarded = true"):
        Simulations()(program, 1)


def test_user_is_asked_until_they_agree(program, monkeypatch):
    monkeypatch.setattr(options, "_can_ask", lambda: True)
    outputs = [output_of(program, answer) for answer in ("n\n", "y\n", None)]
    assert ["Simulate anyway" in output for output in outputs] == [True, True, False]
    assert [STARTED in output for output in outputs] == [False, True, True]


@pytest.mark.parametrize(("ci", "table"), [("true", ""), ("", "unguarded = true")])
def test_ci_and_the_setting_get_only_the_warning(program, monkeypatch, ci, table):
    monkeypatch.setenv("CI", ci)
    program.with_name("pyboinc.toml").write_text(f"[simulate]\n{table}")
    warning, started = output_of(program).splitlines()
    assert warning.endswith(WARNING)
    assert started == STARTED


def test_guarded_simulation_starts_at_once(program, monkeypatch):
    monkeypatch.setattr(landlock, "is_available", lambda: True)
    assert output_of(program) == f"{STARTED}\n"
