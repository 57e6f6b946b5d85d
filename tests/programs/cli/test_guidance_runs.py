"""Tests that runs and commands say where their results come from, and what a user has forgotten.

The quick tests are in ``test_guidance.py``.
"""

import json
import subprocess
import sys

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir

SMALL_PLAN = "--jobs=3", "--hosts=3", "--seeds=1", "--processes=1"


def test_status_tells_of_old_inputs_that_came_from_another_program(tmp_path):
    master = "import subprocess" + MASTER.format("subprocess.getoutput('echo $$')")
    workdir = Workdir(tmp_path, {"app_master.py": master, "app_slave.py": SLAVE})
    assert workdir.run().stdout == workdir.run("--use-old-calls").stdout
    assert json.loads(run_cli("status", "--json", tmp_path).stdout)["uses_old_calls"]
    workdir.run("--run-new-calls")
    assert not json.loads(run_cli("status", "--json", tmp_path).stdout)["uses_old_calls"]


MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", {}), print)
"""
SLAVE = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n"


def test_old_inputs_are_used_only_on_request_and_always_with_a_reminder(tmp_path):
    Workdir(tmp_path, {"app_master.py": MASTER.format(600), "app_slave.py": SLAVE}).run()
    workdir = Workdir(tmp_path, {"app_master.py": MASTER.format(60), "app_slave.py": SLAVE})
    assert workdir.run("--trust-old-results").code == 4
    run = workdir.run("--quiet", "--use-old-calls")
    assert run.stdout == "600\n"
    assert "add --run-new-calls" in run.stderr
    assert "inputs that the program no longer makes" in run_cli("status", tmp_path).stdout
    run = workdir.run("--run-new-calls")
    assert run.stdout == "60\n", run.stderr
    assert not json.loads(run_cli("status", "--json", tmp_path).stdout)["uses_old_calls"]


def test_quiet_run_tells_of_an_old_slaves_results(tmp_path):
    workdir = Workdir(tmp_path, {"app_master.py": MASTER.format(1), "app_slave.py": SLAVE})
    workdir.run()
    (workdir / "app_slave.py").write_text(f"{SLAVE}edited = True\n")
    run = workdir.run("--quiet", "--trust-old-results")
    assert "trusting 1 result in this run, although app_slave.py changed" in run.stderr


def test_value_that_is_too_small_for_a_setting_is_only_the_programs(tmp_path):
    parser = "import argparse\np = argparse.ArgumentParser()\np.add_argument('--memory')\n"
    master = parser + MASTER.format("memory").replace("\n\n", "\nmemory = p.parse_args().memory\n")
    run = Workdir(tmp_path, {"app_master.py": master, "app_slave.py": SLAVE}).run("--memory", "0.9")
    assert run.stdout == "0.9\n"
    assert "PyBOINC ignores '0.9', which is too small for it" in run.stderr


@pytest.mark.parametrize(
    ("ending", "is_warned"), [("", True), ("if False: pyboinc_master(make_calls, print)", False)]
)
def test_master_that_forgets_to_start_is_told(tmp_path, ending, is_warned):
    (tmp_path / "fit.py").write_text(
        f"from pyboinc import *\nmake_calls = lambda: pyboinc_call('a.py', 1)\n{ending}"
    )
    run = subprocess.run(
        [sys.executable, "fit.py"], cwd=tmp_path, capture_output=True, text=True, check=True
    )
    assert ("fit.py has ended without running a job" in run.stderr) is is_warned


def test_errors_explains_that_an_output_which_was_rerun_counts_as_outvoted(tmp_path):
    workdir = Workdir(tmp_path)
    workdir.run()
    run_cli("rerun", "0", tmp_path)
    workdir.run()
    assert "pyboinc rerun" in run_cli("errors", "--all", tmp_path).stdout.splitlines()[-1]
