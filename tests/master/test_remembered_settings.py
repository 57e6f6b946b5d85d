"""Tests which settings a batch remembers, and that ``pyboinc config`` shows them."""

import json
import shlex

import pytest
from cli_apps import run_cli
from masters import Workdir

REMEMBERED = "remembered from an earlier run"
MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", 10), print, priority=3)
pyboinc_master(lambda: pyboinc_call("second.py", 20), print)
"""
SLAVE = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input() + 10)\n"


@pytest.fixture
def workdir(tmp_path):
    files = {"app_master.py": MASTER, "app_slave.py": SLAVE, "second.py": SLAVE, "data.txt": ""}
    workdir = Workdir(tmp_path, files)
    assert workdir.run("--memory=2GB", "--seed=7", "--include=data.txt").code == 0
    return workdir


def shown(workdir):
    rows = json.loads(run_cli("config", "--json", workdir.path).stdout)
    return {row["name"]: (row["value"], row["origin"]) for row in rows}


def test_config_shows_the_values_in_force(workdir, monkeypatch):
    settings = shown(workdir)
    assert settings["memory"] == ("2000000000", REMEMBERED)
    assert settings["seed"] == ("7", REMEMBERED)
    assert settings["include"] == ("data.txt", REMEMBERED)
    assert settings["disk"][1] == settings["max_output"][1] == settings["outputs"][1] == "default"

    for name in ("MEMORY", "PRIORITY", "MAX_OUTPUT"):
        monkeypatch.setenv(f"PYBOINC_{name}", "5000")
    settings = shown(workdir)
    assert settings["memory"] == ("5000", "PYBOINC_MEMORY")
    assert settings["priority"] == ("3", "argument in the last run")
    assert settings["max_output"][1] == REMEMBERED  # it can only be raised

    monkeypatch.setenv("PYBOINC_FRESH", "1")
    assert shown(workdir)["seed"][1] == "default"


def test_config_works_with_a_damaged_batch(workdir):
    (workdir / ".pyboinc/run.json").write_text("{")
    result = run_cli("config", workdir.path)
    assert result.exit_code == 0
    assert "remembered settings are not shown" in result.stderr


@pytest.mark.parametrize("edited", ["app_slave.py", "second.py", "app_master.py"])
def test_refused_run_changes_no_setting_but_its_advice_repeats_them(workdir, edited):
    before = shown(workdir)
    (workdir / edited).write_text((workdir / edited).read_text().replace("10", "11"))
    refused = workdir.run("--memory=3GB", "--seed=8", "--max-output=200MB")
    assert refused.code == 4
    assert shown(workdir) == before

    advice = next(line for line in refused.stderr.splitlines() if line.startswith("  python "))
    assert workdir.run(*shlex.split(advice)[2:]).code == 0
    assert shown(workdir)["memory"] == ("3000000000", REMEMBERED)


def test_refused_include_is_not_remembered(workdir):
    (workdir / "other.txt").touch()
    assert workdir.run("--include=other.txt").code == 4
    assert workdir.run().code == 0


def test_limit_that_the_backend_refuses_is_not_remembered(workdir):
    (workdir / "app_master.py").write_text(MASTER.replace("10", "11"))
    assert workdir.run("--run-new-calls", "--quorum=3", "--hosts=2").code == 2
    assert shown(workdir)["quorum"] == ("1", "default")
