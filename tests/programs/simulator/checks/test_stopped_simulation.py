"""A simulation that is stopped keeps what it has found, and says that it was stopped."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from xml.etree import ElementTree

import pytest
from pyboinc_simulator.campaign import watchdog
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.checks import checkpoint
from runs.cli_apps import run_cli
from simulations.planted_bugs import make_program, write_program

from pyboinc.cli.simulate import checking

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
    assert tags == {"order": "failure", "checkpoint": "error", "simulate": "error"}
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


def test_signal_ends_the_command_while_a_library_is_imported(tmp_path):
    os.mkfifo(tmp_path / "importing")
    library = tmp_path / "site-packages/slow.py"
    library.parent.mkdir()
    library.write_text(f"open({str(tmp_path / 'importing')!r}).read()")
    master = write_program(tmp_path, make_program(before="import slow"))
    command = [sys.executable, "-m", "pyboinc", "simulate", master]
    environment = os.environ | {"PYTHONPATH": str(library.parent)}
    with (
        subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as simulation,
        open(tmp_path / "importing", "w"),
    ):
        simulation.terminate()
        assert simulation.wait(60) == 128 + signal.SIGTERM


def swallow_a_signal_and_hang():
    with suppress(KeyboardInterrupt):
        signal.raise_signal(signal.SIGTERM)
    while True:
        signal.pause()


def test_interrupt_that_is_swallowed_is_repeated(monkeypatch):
    monkeypatch.setattr(checking, "_REMINDER_SECONDS", 0.2)
    with pytest.raises(SystemExit, match="143"), checking._exit_on_termination():
        swallow_a_signal_and_hang()
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)


def test_program_that_makes_calls_without_end_is_stopped(tmp_path, monkeypatch):
    monkeypatch.setattr(watchdog, "_CALLS_BEFORE_NOTICE", 1_000)
    monkeypatch.setattr(watchdog, "MAX_CALLS", 1_500)
    monkeypatch.setattr(watchdog, "NOTICE_SECONDS", 3600)
    result = run_cli("simulate", write_program(tmp_path, make_program(jobs=10**12)))
    assert result.exit_code == 2
    assert "still making calls after 1,000 of them" in result.stderr
    assert "more than 1,500 calls, the limit of a simulation" in result.stderr
