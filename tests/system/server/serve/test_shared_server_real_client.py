"""Tests that a real BOINC client keeps working for ``pyboinc serve`` after the master is killed.

``boinc_lab`` has the test helpers for real clients.  It has nothing to do with ``pyboinc lab``.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path

from job_hosts.boinc_lab import BOINC, ServedRun
from servers.served_masters import make_workdir, serve, stop

pytestmark = BOINC

MASTER_COMMAND = (sys.executable, "app_master.py")


def test_a_real_client_outlives_its_master(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 4)
    start = time.monotonic()
    server, _ = serve(workdir, "--boinc-clients=1")
    harness = ServedRun(workdir, server)
    count_successes = "select count(*) from result where outcome = 1"
    first = workdir.start(command=MASTER_COMMAND)
    count_sent = "select count(*) from result where host is not null"
    harness.until("the client has a job", lambda: workdir.select(count_sent) != [(0,)])
    os.killpg(first.pid, signal.SIGKILL)
    first.communicate()
    # Part of the client's command line, in which /proc separates the arguments by zero bytes.
    client_arguments = f"--dir\0{workdir.path}/.pyboinc/local/clients/1"
    client_pid = harness.find(client_arguments)
    harness.until(
        "all are done without a master", lambda: workdir.select(count_successes) == [(4,)]
    )
    run = workdir.run(command=MASTER_COMMAND)
    assert harness.find(client_arguments) == client_pid, "it is the same process all the while"
    ended = stop(server)
    print(f"4 jobs, one client, two masters in {time.monotonic() - start:.0f} s")

    assert ended.code == 0, ended
    workdir.check(run, "The answer is 14\n")
    assert workdir.select("select count(*) from result") == [(4,)], "each was done once"
