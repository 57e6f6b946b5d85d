"""Tests that a slow diagnosis delays no result, and does not outlive its master.

A *diagnosis* is a set of background queries with which a master finds out why jobs make no
progress.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest
from boinc_project.place import StandIn
from runs.masters import TIMEOUT
from servers.contract import BoincHarness

from pyboinc.backends.boinc import database
from pyboinc.backends.boinc.checks import diagnoses
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.scheduling.stuck_jobs import StuckJobs
from pyboinc.errors import BackendError

SubmitBatch = Callable[..., BoincHarness]


# MariaDB's virtual table seq_1_to_N holds the numbers from 1 to N, so this query runs for days.
ENDLESS_QUERY = "select count(*) from seq_1_to_9999999999999 where seq mod 7 = 9"


def wait_for_endless_statements(project: StandIn, expected: int, step: Callable[[], Any]) -> None:
    """Call *step* until the database server is running the *expected* number of endless queries."""
    query = "select 1 from information_schema.processlist where db=%s and info=%s"
    deadline = time.monotonic() + TIMEOUT
    while len(project.select(query, project.name, ENDLESS_QUERY)) != expected:
        assert time.monotonic() < deadline
        step()


def test_slow_diagnosis_delays_no_result_and_ends_with_the_master(
    submit_batch: SubmitBatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diagnoses, "REPORT_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(database, "DIAGNOSIS_SECONDS", 2 * TIMEOUT)
    monkeypatch.setattr(
        StuckJobs, "review", lambda self, now: self._database.execute(ENDLESS_QUERY)
    )
    harness = submit_batch(2)
    wait_for_endless_statements(harness.project, 1, lambda: harness.backend.wait(0.02))

    harness.wait_for_outcomes(1)
    # The query must still be running, so any need to wait for it is a failure.
    wait_for_endless_statements(harness.project, 1, pytest.fail)
    harness.backend.close()

    wait_for_endless_statements(harness.project, 0, lambda: time.sleep(0.01))


def test_server_ends_the_diagnosis_of_a_killed_master(submit_batch: SubmitBatch) -> None:
    """A diagnosis sets a time limit for its queries, which the database server itself enforces."""
    project = submit_batch().project
    program = f"""
from pathlib import Path
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project
project = Project(Path({str(project.root)!r}), "pyboinc")
Database.for_diagnosis(project.login).execute({ENDLESS_QUERY!r})
"""
    with subprocess.Popen([sys.executable, "-c", program]) as master:
        wait_for_endless_statements(project, 1, lambda: time.sleep(0.01))
        master.kill()
    wait_for_endless_statements(project, 0, lambda: time.sleep(0.05))


def test_diagnosis_that_runs_out_of_time_is_an_error(
    submit_batch: SubmitBatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "DIAGNOSIS_SECONDS", 0.05)
    login = Project(submit_batch().project.root, "pyboinc").login
    with closing(Database.for_diagnosis(login)) as connection, pytest.raises(BackendError):
        connection.execute(ENDLESS_QUERY)
