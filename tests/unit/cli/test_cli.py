"""Tests what all ``pyboinc`` commands share: help, usage errors, error messages and exit codes."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import click
import pytest
from pyboinc_simulator.volunteers import presets
from runs.cli_apps import python, run_cli, run_process
from source import ROOT

import pyboinc
from pyboinc import cli, config
from pyboinc.config.table import SETTINGS
from pyboinc.errors import ConfigurationError, DirectoryBusy, Interrupted, PyboincError


def test_version_flag_prints_name_and_version() -> None:
    result = run_cli("--version")
    assert (result.exit_code, result.stdout) == (0, f"pyboinc {pyboinc.__version__}\n")


def test_python_m_pyboinc_calls_itself_pyboinc_in_help(tmp_path: Path) -> None:
    run = run_process("--help", cwd=tmp_path)
    assert run.returncode == 0
    assert run.stdout.startswith("Usage: pyboinc [OPTIONS] COMMAND")


def test_help_lists_every_command_and_exit_code() -> None:
    text = run_cli("--help").stdout
    positions = [text.index(f"\n  {name} ") for name in cli.COMMANDS]
    assert positions == sorted(positions)
    assert "..." not in text.partition("Commands:")[2], "a short help does not fit"
    for code in ("0 ", "1 ", "2 ", "3 ", "4 ", "130 "):
        assert f"\n    {code}" in text


@pytest.mark.parametrize("name", cli.COMMANDS)
def test_every_command_has_help(name: str) -> None:
    result = run_cli(name, "--help")
    assert result.exit_code == 0
    command = cli.main.get_command(click.Context(cli.main), name)
    assert command is not None
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            assert parameter.help, f"{name} {parameter.opts[0]}"


def test_simulate_help_names_every_host_preset() -> None:
    """The help text has its own list of the presets, because it must not import the simulator."""
    # Rejoin the names that the help has wrapped after a hyphen.
    text = re.sub(r"(?<=-)\n +", "", run_cli("simulate", "--help").stdout)
    assert [name for name in presets.HOSTS if name not in text] == []


def test_command_imports_only_its_own_module() -> None:
    program = (
        "import sys; from pyboinc.cli import main; main(['config'], standalone_mode=False);"
        "print(*sorted(name for name in sys.modules if name.startswith(('pyboinc.cli.', 'rich'))),"
        " file=sys.stderr)"
    )
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert run.stderr.split() == [
        "pyboinc.cli.common",
        "pyboinc.cli.common.options",
        "pyboinc.cli.config",
    ]


def test_unknown_command_lookup_returns_none() -> None:
    """Shell completion looks up commands in this way."""
    assert cli.main.get_command(click.Context(cli.main), "stauts") is None


def test_case_of_command_and_flag_is_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    result = run_cli("Config", "--JSON")
    assert result.exit_code == 0, result.stderr
    assert json.loads(result.stdout)[0]["name"] == "backend"


def test_program_arguments_are_passed_unchanged(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text("import sys; print(ascii(sys.argv[1:]))")
    run = run_process("run", "--seed", "7", "own.py", "--steps", "-json", "--", cwd=tmp_path)
    assert run.stdout == "['--steps', '-json', '--']\n", run.stderr


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["stauts"], "did you mean status?"),
        (["qqq"], "choose from init, run, docs, simulate"),
        (["My App.py"], "to run a program: pyboinc run 'My App.py'"),
        (["--nonsense"], "--nonsense"),
        (["status", "--jsn"], "--json"),
        (["run", "--failure-rat", "0.1", "x.py"], "--failure-rate"),
        (["replay"], "JOB"),
        (["status", "no/such/directory"], "no/such/directory"),
        (["rerun"], "as in 17, or --failed"),
        (["simulate", "app_master.py", "--mine"], "program's own flags go after --"),
        (["simulate", "app_master.py", "--latency=2"], "--latency has no meaning in a simulation"),
    ],
)
def test_usage_error_is_explained_with_suggestion(words: list[str], hint: str) -> None:
    result = run_cli(*words)
    assert result.exit_code == 2
    assert hint in result.stderr
    assert "Traceback" not in result.output


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (ConfigurationError("seed is wrong"), 2, "pyboinc: seed is wrong\n"),
        (DirectoryBusy("somebody is there"), 3, "pyboinc: somebody is there\n"),
        (PyboincError("it failed"), 1, "pyboinc: it failed\n"),
        (KeyboardInterrupt(), 130, ""),
        (Interrupted("stopped"), 130, ""),
        (PermissionError(13, "no", "/some/file"), 2, "pyboinc: cannot use /some/file: Permission"),
        (OSError("strange"), 2, "pyboinc: cannot use a file: strange"),
    ],
)
def test_every_error_becomes_its_message_and_exit_code(
    error: BaseException, code: int, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> config.Settings:
        raise error

    monkeypatch.setattr(config, "load", fail)
    result = run_cli("config")
    assert result.exit_code == code
    assert result.stderr.startswith(message)
    assert (not message) == (not result.stderr)
    assert "Traceback" not in result.output


# pyboinc config


def test_config_shows_every_setting_with_its_origin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "pyboinc.toml").write_text("quorum = 3\nseed = 5\n")
    monkeypatch.setenv("PYBOINC_SEED", "9")
    result = run_cli("config", tmp_path)
    assert result.exit_code == 0
    rows = {line.split()[0]: line.split() for line in result.stdout.splitlines()}
    assert list(rows) == [setting.name for setting in SETTINGS]
    assert rows["quorum"] == ["quorum", "3", "pyboinc.toml"]
    assert rows["seed"] == ["seed", "9", "PYBOINC_SEED"]
    assert rows["hosts"][-1] == "default"


def test_config_json_has_same_rows_with_explanations(tmp_path: Path) -> None:
    rows = json.loads(run_cli("config", tmp_path, "--json").stdout)
    assert [row["name"] for row in rows] == [setting.name for setting in SETTINGS]
    assert set(rows[0]) == {"name", "value", "origin", "help"}


def test_error_in_settings_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "pyboinc.toml").write_text("quorm = 3\n")
    result = run_cli("config", tmp_path)
    assert result.exit_code == 2
    assert "pyboinc.toml" in result.stderr
    assert "quorum" in result.stderr


# A directory without a batch


@pytest.mark.parametrize("name", ["status", "errors", "cancel"])
def test_command_without_batch_exits_with_code_2(name: str, tmp_path: Path) -> None:
    result = run_cli(name, tmp_path)
    assert result.exit_code == 2
    assert f"there is no batch in {tmp_path}" in result.stderr
    assert list(tmp_path.iterdir()) == []


def test_clean_without_batch_succeeds(tmp_path: Path) -> None:
    result = run_cli("clean", "--yes", tmp_path)
    assert (result.exit_code, result.stderr) == (0, "")
    assert f"nothing of PyBOINC's in {tmp_path}" in result.stdout
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("words", [("replay", "1"), ("rerun", "--failed")])
def test_command_with_arguments_reports_missing_batch(
    words: tuple[str, ...], tmp_path: Path
) -> None:
    result = run_cli(*words, tmp_path)
    assert result.exit_code == 2
    assert "there is no batch" in result.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("words", [("status",), ("replay", "1"), ("rerun", "--failed")])
def test_missing_directory_is_reported(words: tuple[str, ...], tmp_path: Path) -> None:
    result = run_cli(*words, tmp_path / "sqaures")
    assert result.exit_code == 2
    assert "sqaures' does not exist" in result.stderr


def test_corrupt_or_newer_run_record_is_rejected(tmp_path: Path) -> None:
    state = tmp_path / ".pyboinc"
    state.mkdir()
    (state / "run.json").write_text("nonsense")
    result = run_cli("status", tmp_path)
    assert result.exit_code == 2
    assert "run.json" in result.stderr
    (state / "run.json").write_text('{"format": 99}')
    result = run_cli("status", tmp_path)
    assert result.exit_code == 4
    assert "newer PyBOINC" in result.stderr
    (state / "run.json").unlink()
    assert run_cli("status", tmp_path).exit_code == 2


def test_importing_pyboinc_does_not_load_cli(tmp_path: Path) -> None:
    run = python("-c", "import pyboinc, sys; print('click' in sys.modules)", cwd=tmp_path)
    assert run.stdout == "False\n"


# The documentation


@pytest.mark.parametrize("name", cli.COMMANDS)
def test_every_command_and_flag_is_documented(name: str) -> None:
    text = (ROOT / "docs" / "command_line.md").read_text("utf-8")
    assert f"\n| `{name}` | " in text
    command = cli.main.get_command(click.Context(cli.main), name)
    assert command is not None and command.help
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            assert parameter.help, parameter.opts


def test_documented_exit_codes_match_help() -> None:
    text = (ROOT / "docs" / "command_line.md").read_text("utf-8")
    for line in cli.EXIT_CODES.splitlines()[2:]:
        code, meaning = line.split(maxsplit=1)
        assert f"| {code} | {meaning} |" in text
