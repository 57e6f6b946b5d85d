"""Tests ``pyboinc jobs``."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import pytest
from runs.cli_apps import make_app, python, run_cli

from pyboinc.backends import Attempt
from pyboinc.backends.local import LocalBackend
from pyboinc.cli.common import listed_attempts
from pyboinc.jobs.backend_api.attempt_rows import AttemptRow

POOL = """
import pyboinc

def fill(size):
    return 1 / len(b"x" * size)

if __name__ == "__main__":
    with pyboinc.ProcessPoolExecutor(1) as pool:
        for size in (100_000_000, 0):
            pool.submit(fill, size).exception()
"""


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A finished batch of 8 jobs, in which job 3 failed and job 5 was retried."""
    app = make_app(tmp_path_factory.mktemp("batch") / "app")
    assert python("app_master.py", "--max-errors", "1", cwd=app).returncode == 1
    return app


def listed(directory: Path, *flags: str) -> Any:
    return json.loads(run_cli("jobs", directory, "--json", *flags).stdout)["attempts"]


def test_every_attempt_is_listed_across_pages(app: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listed_attempts, "MAX_JOBS_PER_QUERY", 3)
    rows = listed(app)
    assert [row["job"] for row in rows] == [0, 1, 2, 3, 3, 4, 5, 5, 6, 7]
    assert all(row["start"] and row["duration"] and row["peak_memory"] for row in rows)
    assert len(run_cli("jobs", app).stdout.splitlines()) == 11


def test_local_work_has_invented_hosts_only_in_data(app: Path) -> None:
    assert run_cli("jobs", app, "--host", "this computer").stdout.count("this computer") == 10
    assert "Printed on this computer in " in run_cli("output", "0", app).stdout
    assert all(row["host"].startswith("host-") for row in listed(app))
    assert run_cli("jobs", app, "--csv").stdout.count(",host-") == 10


def test_attempts_are_filtered_by_state_and_host(app: Path) -> None:
    failed = listed(app, "--state", "failed")
    assert [(row["job"], row["attempt"]) for row in failed] == [(3, 0), (3, 1), (5, 0)]
    assert listed(app, "--state", "client-error", "--host", "host-*") == failed
    assert run_cli("jobs", app, "--host", "other").stdout == "No attempt matches.\n"
    assert run_cli("jobs", app, "--state", "fialed").exit_code == 2


def test_text_from_a_host_stays_text(app: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attempt = Attempt(0, "=1+1\n\x1b[2J", "client error", stderr="@a;-b password=Xk29fjq0Zp")
    monkeypatch.setattr(LocalBackend, "attempt_rows", lambda *_: [AttemptRow.of(0, attempt, {})])
    row = next(csv.DictReader(run_cli("jobs", app, "--csv").stdout.splitlines()))
    assert (row["host"], row["error"]) == (r"'=1+1\n\x1b[2J", "'@a;'-b password=***")
    assert row["peak_memory"] == row["start"] == ""
    assert r"=1+1\n\x1b[2J" in run_cli("jobs", app).stdout


def test_backend_without_rows_lacks_only_measurements(
    app: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = [row | {"cpu_seconds": None, "peak_memory": None} for row in listed(app)]
    monkeypatch.setattr(LocalBackend, "attempt_rows", lambda *_: None)
    assert listed(app) == expected
    assert "no CPU time or memory" in run_cli("jobs", app).stderr


def test_purged_batch_keeps_its_failures_and_counts_the_rest(
    app: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LocalBackend, "attempt_rows", lambda *_: [])
    assert [row["job"] for row in listed(app)] == [3, 3]
    assert "7 finished jobs" in run_cli("jobs", app).stderr


@pytest.mark.linux
def test_each_job_of_a_worker_has_its_own_peak_and_exception(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(POOL)
    assert python("main.py", cwd=tmp_path).returncode == 0
    large, small = listed(tmp_path)
    assert (large["program"], large["calls"], large["state"]) == ("fill()", 1, "success")
    assert (small["state"], small["error"]) == ("raised", "ZeroDivisionError: division by zero")
    assert large["peak_memory"] - small["peak_memory"] == pytest.approx(1e8, rel=0.1)
