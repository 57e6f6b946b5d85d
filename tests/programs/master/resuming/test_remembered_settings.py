"""Tests which settings a batch remembers, and that ``pyboinc config`` shows them."""

import json
import re
import sys
from pathlib import Path

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir

from pyboinc import config
from pyboinc.config.limits import Limits
from pyboinc.config.soft_limits import is_soft
from pyboinc.jobs.jobdir import RunRecord
from pyboinc.master.reporting.next_command import settings_to_repeat
from pyboinc.master.resuming.remembered_settings import merge_settings

REMEMBERED = "remembered from an earlier run"
MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", 10), print, priority=3)
"""
SLAVE = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input() + 10)\n"


@pytest.fixture
def workdir(tmp_path):
    files = {"app_master.py": MASTER, "app_slave.py": SLAVE, "data.txt": ""}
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


@pytest.mark.parametrize(
    ("settings", "kept"), [("", []), ("memory='900MB', priority=2", ["memory, priority"])]
)
def test_script_is_told_of_the_limits_that_another_has_left(tmp_path, settings, kept):
    script = "from pyboinc import Pool\nwith Pool({}) as pool:\n    pool.map(abs, [1])\n"
    workdir = Workdir(
        tmp_path / "job", {"a.py": script.format(settings), "b.py": script.format("")}
    )
    runs = [workdir.run(command=(sys.executable, name)) for name in ("a.py", "b.py")]
    assert [run.code for run in runs] == [0, 0]
    assert re.findall(r"with a\.py, and keeps its (.*) \(", runs[1].stderr) == kept


def test_fresh_start_names_the_settings_that_it_drops(workdir):
    ran = workdir.run("--fresh", "--include=data.txt", "--quorum=2")
    assert "does not keep the earlier values of memory;" in ran.stderr
    assert (
        "does not keep the earlier values of quorum;"
        in workdir.run("--fresh", "--quiet", "--include=data.txt").stderr
    )
    assert "does not keep" not in workdir.run("--fresh", "--include=data.txt").stderr


def test_raised_quorum_is_said_not_to_check_finished_jobs(workdir):
    assert "higher quorum has no effect on the jobs" in workdir.run("--quorum=2").stderr
    assert "has no effect" not in workdir.run("--quorum=2").stderr


def test_given_limit_that_equals_the_default_stays_hard(tmp_path: Path) -> None:
    record = RunRecord("token", "local", 1, "m.py", limits=Limits().asdict())
    for argv in ["--disk=1GB"], []:
        merge_settings(record, config.load(tmp_path, argv=argv, environ={}))
        assert [name for name, value in record.limits.items() if is_soft(name, value)] == ["memory"]
        assert settings_to_repeat(record) == {"disk": "1000000000"}
