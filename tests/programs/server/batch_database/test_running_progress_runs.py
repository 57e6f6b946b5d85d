"""Tests that ``pyboinc status`` shows the progress of a slave that is really running.

The quick tests are in ``test_running_progress.py``.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import pytest
from runs.cli_apps import wait_for
from runs.masters import Workdir

SLAVE = """
import os, time
from app_types import Output
from pyboinc import pyboinc_fraction_done, pyboinc_get_input, pyboinc_return_output, slave

slave.PROGRESS_PERIOD_SECONDS = 0.0
number = pyboinc_get_input().number
pyboinc_fraction_done(0.25)
pyboinc_fraction_done(0.5)
open(HERE + "/begun", "w").close()
open(HERE + f"/go on {number}").close()
pyboinc_return_output(Output(number))
"""
"""Reports that it is half done, creates the file "begun", and then blocks on a named pipe.

The test replaces HERE with the job directory, and lets the slave go on by writing to the pipe.
"""


@pytest.mark.parametrize("ahead", [0, 86_400])
def test_status_shows_progress_of_running_job(tmp_path: Path, ahead: int) -> None:
    """One of two jobs is half done.

    The computer's clock is *ahead* by this many seconds when the server starts, and is then set
    back.
    """
    workdir = Workdir(tmp_path / "app", calls=2)
    (workdir / "app_slave.py").write_text(SLAVE.replace("HERE", repr(str(workdir.path))))
    for number in range(2):
        workdir.mkfifo(f"go on {number}")
    status_command = (sys.executable, "-m", "pyboinc", "status")
    (workdir / "clock").write_text(str(ahead))
    with workdir.start(environ={"PYBOINC_TEST_CLOCK": str(workdir / "clock")}) as master:
        wait_for(workdir / "begun", master)
        (workdir / "clock").write_text("0")
        # The server commits the start of a job after a short delay, so poll for it.
        end = time.monotonic() + workdir.timeout
        status = {"jobs": {"running": 0}}
        while not status["jobs"]["running"] and time.monotonic() < end:
            assert master.poll() is None
            status = json.loads(workdir.run("--json", command=status_command).stdout)
        text = workdir.run(command=status_command).stdout
        for number in range(2):
            (workdir / f"go on {number}").write_text("")
        assert master.wait(workdir.timeout) == 0, master.communicate()[1]
    assert status["fraction_done"] == 0.25
    assert (status["jobs"]["running"], status["jobs"]["queued"]) == (1, 1)
    assert status["time_left"] > 0 and status["elapsed"] > 0
    assert "  25 % done, " in text and " so far, " in text
