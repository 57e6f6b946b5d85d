"""Tests that a result which the fault ``wrong`` has altered is never reused without a warning."""

import json

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir

from pyboinc import load_results

WARNING = "altered on purpose by the fault 'wrong'"
TWO_POOLS = """
from pyboinc import Executor

def square(number):
    return number * number

if __name__ == "__main__":
    for number in (2, 3):
        with Executor() as pool:
            print(pool.submit(square, number).result())
"""


def has_wrong_outputs(workdir):
    is_reported = json.loads(run_cli("status", "--json", workdir.path).stdout)["has_wrong_outputs"]
    assert (WARNING in run_cli("status", workdir.path).stdout) == is_reported
    return is_reported


@pytest.mark.parametrize("files", [{}, {"app_master.py": TWO_POOLS}], ids=["master", "pool"])
def test_later_runs_warn_until_a_fresh_start(tmp_path, files):
    workdir = Workdir(tmp_path, files)
    faulty = workdir.run("--fault=wrong=1")
    later = workdir.run("--quiet")
    assert later.stderr.count(WARNING) == 1
    assert "PYBOINC_FRESH=1" in later.stderr
    assert has_wrong_outputs(workdir)

    fresh = workdir.run("--fresh")
    assert fresh.stdout != faulty.stdout
    assert WARNING not in fresh.stderr
    assert not has_wrong_outputs(workdir)


def test_load_results_warns_until_the_job_is_rerun(tmp_path, capsys):
    workdir = Workdir(tmp_path, calls=1)
    workdir.run("--fault=wrong=1")
    load_results(tmp_path)
    assert WARNING in capsys.readouterr().err

    run_cli("rerun", "0", tmp_path)
    assert WARNING not in workdir.run().stderr
    load_results(tmp_path)
    assert WARNING not in capsys.readouterr().err


@pytest.mark.parametrize(
    "flags", ["--failure-rate=0.4 --fault=duplicate=1", "--fault=wrong=0.6 --quorum=2"]
)
def test_faults_that_changed_no_result_cause_no_warning(tmp_path, flags):
    workdir = Workdir(tmp_path)
    run = workdir.run("--seed=2", *flags.split())
    assert run.code == 0
    assert " 0 retries" not in run.stderr
    assert not has_wrong_outputs(workdir)


def test_fault_on_a_finished_batch_causes_no_warning(tmp_path):
    workdir = Workdir(tmp_path)
    workdir.run()
    workdir.run("--fault=wrong=1")
    assert not has_wrong_outputs(workdir)
