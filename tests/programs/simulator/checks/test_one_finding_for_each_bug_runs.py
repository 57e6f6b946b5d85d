"""Simulates programs that several checks could blame, and reads what the report says.

The quick tests are in ``test_one_finding_for_each_bug.py``.
"""

from __future__ import annotations

import json

import pytest
from pyboinc_simulator.checks.running import budget
from runs.cli_apps import run_cli
from simulations.planted_bugs import BUGS, make_program, simulate, write_program


def test_order_is_not_blamed_without_a_run_in_job_order(tmp_path, monkeypatch):
    monkeypatch.setattr(budget, "RUNS_PER_EXPLANATION", 0)
    report = simulate(write_program(tmp_path, BUGS["position of arrival"].files), "--select=order")
    (finding,) = report["findings"]
    assert (finding["severity"], finding["cause"], finding["fix"]) == ("error", "", "")


def test_no_cause_is_given_if_the_answer_varies_without_faults(tmp_path):
    files = make_program(jobs=2, end="print('first', next(iter(results))); print(time.time_ns())")
    report = simulate(write_program(tmp_path, files), "--select=baseline,order")
    assert report["unsteady"]
    assert (report["findings"][0]["check"], report["findings"][0]["cause"]) == ("order", "")


SAME_FILE_NAME = """\
from pathlib import Path
from pyboinc import Pool
def save(name):
    table = Path(name).name + ".txt"
    Path(table).write_text(name)
    return table
if __name__ == "__main__":
    with Pool(1, outputs=["*.txt"]) as pool:
        tables = pool.map(save, ["first/a", "second/a"])
    print([Path(table).read_text() for table in tables])
"""


def test_file_that_two_calls_return_is_the_root_of_a_dependence_on_order(tmp_path):
    program = write_program(tmp_path, {"app_master.py": SAME_FILE_NAME})
    (finding,) = simulate(program, "--select=baseline,order")["findings"]
    assert (finding["check"], finding["severity"]) == ("baseline", "error")
    assert finding["cause"].startswith("several calls write a.txt")
    assert [other["check"] for other in finding["consequences"]] == ["order"]


LEAKED_DEFAULTS = """\
from pyboinc import Pool
DEFAULTS = {"a": 1, "b": 1}
UNCHANGED = [0]
def model(changes):
    DEFAULTS.update(changes)
    return sum(DEFAULTS.values()) + UNCHANGED[0]
if __name__ == "__main__":
    with Pool(1) as pool:
        print(pool.map(model, [{"a": 10}, {"b": 100}]))
"""


def test_variable_that_leaks_from_call_to_call_is_named(tmp_path):
    program = write_program(tmp_path, {"app_master.py": LEAKED_DEFAULTS})
    (finding,) = simulate(program, "--select=baseline")["findings"]
    assert finding["cause"].endswith("in the same process, which change DEFAULTS")


@pytest.mark.parametrize(("divisor", "severities"), [("4", ["error"]), ("len(results)", [])])
def test_answer_that_falls_by_the_failed_jobs_share_is_an_error(tmp_path, divisor, severities):
    files = make_program(
        "output = 4321 + 17 * number",
        jobs=4,
        more="lambda failure: print('a job is lost', file=sys.stderr)",
        end=f"print('share', sum(results.values()) / {divisor} / 20000)",
    )
    findings = simulate(write_program(tmp_path, files), "--select=failed-job")["findings"]
    assert [finding["severity"] for finding in findings] == severities


def test_app_master_is_tested_if_no_program_is_named(tmp_path, monkeypatch):
    monkeypatch.chdir(write_program(tmp_path, make_program("output = 1 / 0")).parent)
    assert run_cli("simulate", "--seed=1").exit_code == 1
    assert json.loads(run_cli("simulate", "--json", "--select=baseline").stdout)["findings"]


def test_pass_has_one_line_for_each_check_unless_it_is_verbose(tmp_path):
    files = make_program(jobs=2, end="print(sorted(results.items())); print(time.time_ns())")
    command = "simulate", write_program(tmp_path, files), "--select=baseline,order"
    _, table, ending = run_cli(*command).stdout.split("\n\n")
    assert [line.split()[1] for line in table.splitlines()] == ["baseline", "order"]
    assert "--verbose lists them" in ending
    assert "not checked: " in run_cli(*command, "--verbose").stdout
