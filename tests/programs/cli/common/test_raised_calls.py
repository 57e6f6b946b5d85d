"""Tests that the progress line, ``status`` and ``rerun`` count a call that raised as a failure."""

from __future__ import annotations

import json
import sys

import pytest
from pools.served_pools import run
from runs.cli_apps import run_cli
from runs.masters import Workdir, crash

from pyboinc.backends import Counts
from pyboinc.cli.common.stored_batch import StoredBatch
from pyboinc.slave.raised_calls import RaisedCalls, report_raised_calls

SCRIPT = """
import sys
from pyboinc import Executor

def invert(x):
    return 1 / x

if __name__ == "__main__":
    with Executor() as pool:
        futures = [pool.submit(invert, x) for x in range(3)]
    if "careful" in sys.argv:
        futures = [future for future in futures if not future.exception()]
    print([future.result() for future in futures])
"""


def status_of(workdir):
    result = run_cli("status", workdir.path, "--json")
    return result.exit_code, json.loads(result.stdout)


def test_exit_code_of_status_agrees_with_that_of_the_last_run(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    command = [sys.executable, "fit.py"]
    ran = workdir.run(command=command, environ={"PYBOINC_BACKEND": "local"})
    code, status = status_of(workdir)
    assert (ran.code, code) == (1, 1)
    assert (status["raised"], status["jobs"]["failed"]) == ({"calls": 1, "jobs": 1}, 0)
    text = run_cli("status", tmp_path).stdout
    assert " 1 failed" in text
    assert "1 call has raised an exception" in text
    assert "last run has ended with an exception" in text
    assert "1 call has raised" in run_cli("rerun", "--failed", tmp_path).stdout

    ran = workdir.run("careful", command=command, environ={"PYBOINC_BACKEND": "local"})
    code, status = status_of(workdir)
    assert (ran.code, code, status["raised"]) == (0, 0, {"calls": 1, "jobs": 1})


def test_server_counts_the_calls_that_raised_on_a_host(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT.replace("range(3)", "(1, 0, 2)")})
    ran = run(workdir, "fit.py", "careful")
    assert "3 of 3 handled: 2 done, 1 failed" in ran.stderr
    assert workdir.select("select sum(raised_calls) from workunit") == [(1,)]

    (workdir / "fit.py").write_text(SCRIPT.replace("1 / x", "x"))
    run(workdir, "fit.py")
    assert workdir.select("select sum(raised_calls) from workunit") == [(0,)]
    assert status_of(workdir)[1]["raised"] == {"calls": 0, "jobs": 0}


def test_status_reads_no_handled_output_unless_a_call_has_raised(tmp_path, monkeypatch):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT.replace("1 / x", "x")})
    workdir.run(command=[sys.executable, "fit.py"], environ={"PYBOINC_BACKEND": "local"})
    monkeypatch.delattr(StoredBatch, "read_output")
    code, status = status_of(workdir)
    assert (code, status["raised"]["calls"], status["finished"]) == (0, 0, True)


def test_job_with_a_call_that_raised_is_displayed_as_failed():
    counts = Counts(total=5, done=4, failed=1, raised_calls=7, raised_jobs=3)
    shown = counts.with_raised_as_failed()
    assert (shown.done, shown.failed) == (1, 4)
    assert shown.with_raised_as_failed() == shown


@pytest.mark.parametrize(
    ("errors", "expected"),
    [([], (0, "")), (["ValueError: two\nlines", "KeyError"], (2, "ValueError: two lines"))],
)
def test_count_of_a_job_is_read_from_its_stderr(capsys, errors, expected):
    report_raised_calls(errors)
    assert RaisedCalls.read(f"a warning\n{capsys.readouterr().err}") == expected


def test_call_that_first_raises_after_a_resume_is_not_queued_again(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT.replace("range(3)", "range(1)")})
    command = [sys.executable, "fit.py"]
    environ = {"PYBOINC_BACKEND": "local"}
    assert workdir.run(command=command, environ=environ | crash("make jobs")).killed
    assert "ZeroDivisionError" in workdir.run(command=command, environ=environ).stderr
    assert workdir.select("select count(*) from workunit") == [(1,)]
