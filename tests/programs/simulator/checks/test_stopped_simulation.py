"""A simulation that is stopped keeps what it has found, and says that it was stopped."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from xml.etree import ElementTree

import pytest
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.checks import checkpoint
from runs.cli_apps import run_cli
from simulations.planted_bugs import make_program, write_program

HANGS_WHEN_RESUMED = """\
import signal
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
if pyboinc_load_checkpoint():
    signal.pause()
pyboinc_save_checkpoint(1)
output = number
"""
FAILS_WHEN_RESUMED = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
assert not pyboinc_load_checkpoint()
pyboinc_save_checkpoint(1)
output = number
"""


def interrupt(*_):
    raise KeyboardInterrupt


def test_finding_is_printed_at_once_and_is_in_the_reports_after_sigterm(tmp_path):
    files = make_program(HANGS_WHEN_RESUMED, jobs=2, end="print(next(iter(results)))")
    command = [sys.executable, "-m", "pyboinc", "simulate", write_program(tmp_path, files)]
    command += ["--select=order,checkpoint", "--junit-xml=junit.xml", "--report=report.html"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as simulation:
        assert any("error [order]" in line for line in simulation.stdout)
        assert "error [order]" in (tmp_path / "junit.xml").read_text()
        os.kill(simulation.pid, signal.SIGTERM)
        rest = simulation.stdout.read()
    assert simulation.returncode == 128 + signal.SIGTERM
    assert rest.splitlines()[-1].startswith("STOPPED: 1 error")
    cases = ElementTree.parse(tmp_path / "junit.xml").iter("testcase")
    tags = {case.get("name"): case[0].tag for case in cases}
    assert tags == {"order": "failure", "checkpoint": "skipped", "simulate": "error"}
    page = (tmp_path / "report.html").read_text()
    assert "STOPPED" in page
    assert "error [order]" in page


@pytest.mark.parametrize(
    ("owner", "name", "checks"),
    [(Campaign, "baseline", []), (checkpoint, "explain", ["checkpoint"])],
    ids=["in the baseline", "in the search for a cause"],
)
def test_json_has_the_findings_before_ctrl_c(tmp_path, monkeypatch, owner, name, checks):
    monkeypatch.setattr(owner, name, interrupt)
    master = write_program(tmp_path, make_program(FAILS_WHEN_RESUMED))
    result = run_cli("simulate", master, "--json", "--select=checkpoint,timing")
    report = json.loads(result.stdout)
    assert result.exit_code == 130
    assert (report["stopped"], report["passed"], report["complete"]) == (True, False, False)
    assert [finding["check"] for finding in report["findings"]] == checks
    assert report["checks"][-1]["status"] == "incomplete"
