"""Tests what a simulation says about its progress and its remaining time."""

from __future__ import annotations

import io

import pytest
from pyboinc_simulator.campaign.estimate import JobProgress
from pyboinc_simulator.campaign.watchdog import Watchdog
from pyboinc_simulator.checks.registry import NAMES

from pyboinc.cli.common import progress_bar
from pyboinc.cli.simulate import progress

ESTIMATES = {
    "slow first job": (JobProgress(0, 5000, 2, running_seconds=6), "at least 4 h 9 min"),
    "job that reports progress": (JobProgress(0, 5000, 2, 0, 6, 0.01), "about 17 d 8 h"),
    "timed jobs": (JobProgress(10, 1000, 2, 6), "about 5 min 0 s"),
    "slow job after a quick one": (JobProgress(1, 101, 1, 1, 11), "at least 10 min 0 s"),
    "last job": (JobProgress(99, 1, 1, 1, 10, 0.1), "about 1 min 30 s"),
    "short batch": (JobProgress(50, 50, 1, 15), None),
    "imports of the first job": (JobProgress(1, 5000, 2, 3), None),
    "nothing known": (JobProgress(0, 5000, 2), None),
}


@pytest.mark.parametrize("case", ESTIMATES)
def test_long_batch_gets_one_estimate_even_after_another_notice(case):
    state, estimate = ESTIMATES[case]
    notices = []
    watchdog = Watchdog()
    watchdog.notify = notices.append
    watchdog.master_is_silent(6.0, lambda _: "", is_calling=True)
    assert notices == []
    watchdog.master_is_silent(6.0, lambda _: "")
    watchdog.jobs_are_left(state)
    watchdog.jobs_are_left(state)
    assert len(notices) == (2 if estimate else 1)
    if estimate:
        assert f"will take {estimate}." in notices[1]
        assert "--sample" in notices[1]


def test_log_gets_fewer_lines_over_time_but_is_never_silent_for_long(monkeypatch):
    now = 0
    times = []
    monkeypatch.setattr("sys.stderr", io.StringIO())
    monkeypatch.setattr(progress, "monotonic", lambda: now)
    monkeypatch.setattr(progress, "say", lambda line: times.append(now))
    display = progress.CheckProgress(NAMES, may_debug=False)
    while now < 7200:
        display.show(4, "checkpoint", "running job 3 again")
        now += 1
    assert times[:3] == [30, 60, 90]
    assert times[-1] - times[-2] == 300


def test_finding_goes_to_stdout_while_a_terminal_shows_the_bar(monkeypatch, capsys):
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setattr(progress_bar, "SHOWN_AFTER_SECONDS", -1.0)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "120")
    display = progress.CheckProgress(NAMES, may_debug=False)
    display.show(4, "checkpoint", "running job 3 again")
    display.print(["a finding"])
    printed = capsys.readouterr()
    assert printed.out == "a finding\n"
    assert "4 of 12 checks, checkpoint: running job 3 again" in printed.err
    assert "left: determinism, failed-job, validation, portability" in printed.err
