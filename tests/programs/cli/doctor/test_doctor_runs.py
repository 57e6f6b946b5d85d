"""Tests the checks of ``pyboinc doctor`` that run an app, or read the directory of a real run.

The quick tests are in ``test_doctor.py``.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

import pytest
from runs.cli_apps import python, run_cli

from pyboinc.cli.doctor import local_checks
from pyboinc.cli.doctor.findings import DoctorFinding, DoctorStatus
from pyboinc.cli.init import read_template


def faults(findings: Iterable[DoctorFinding]) -> list[DoctorFinding]:
    return [finding for finding in findings if finding.status is DoctorStatus.FAULT]


def test_doctor_passes_on_new_app(tmp_path: Path) -> None:
    assert run_cli("init", tmp_path / "app").exit_code == 0
    result = run_cli("doctor", tmp_path / "app")
    lines = result.stdout.splitlines()
    assert result.exit_code == 0, result.stdout
    assert lines[-1] == "All is well."
    assert all(line.startswith(("OK    ", "note  ", "        ")) for line in lines[:-1])
    assert "OK    a self-test on the emulator: 100 jobs in real processes" in lines
    assert sorted(path.name for path in (tmp_path / "app").iterdir()) == [
        ".gitignore",
        "app_master.py",
        "app_slave.py",
        "app_types.py",
        "pyboinc.toml",
        "test_app.py",
    ]


def test_failed_trial_run_shows_its_last_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(local_checks.tempfile, "tempdir", None)
    monkeypatch.setattr(
        local_checks, "read_template", lambda name: "raise OSError('no forks left')"
    )
    (finding,) = local_checks.run_trial()
    assert finding.status is DoctorStatus.FAULT
    assert "OSError: no forks left" in finding.remedy
    monkeypatch.setattr(local_checks, "read_template", lambda name: "")
    (finding,) = local_checks.run_trial()
    assert "exit code 0" in finding.remedy
    monkeypatch.setattr(local_checks, "read_template", lambda name: "import time; time.sleep(60)")
    monkeypatch.setattr(local_checks, "MAX_TRIAL_SECONDS", 0.1)
    (finding,) = local_checks.run_trial()
    assert (finding.status, finding.remedy) == (DoctorStatus.FAULT, "it did not end within 0.1 s")
    assert list(tmp_path.iterdir()) == []


# The stored batch


def test_doctor_reports_batch_progress_or_corruption(tmp_path: Path) -> None:
    (finding,) = local_checks.check_stored_batch(tmp_path)
    assert (finding.status, finding.text) == (DoctorStatus.OK, "no batch has been started here")
    app = tmp_path / "app"
    app.mkdir()
    for name in ("app_types.py", "app_master.py", "app_slave.py"):
        (app / name).write_text(read_template(name).replace("range(100)", "range(3)"))
    assert python("app_master.py", "--seed", "1", cwd=app).returncode == 0
    (finding,) = local_checks.check_stored_batch(app)
    assert (finding.status, finding.text) == (DoctorStatus.OK, "batch 1: 3 of 3 handled")

    (app / ".pyboinc" / "run.json").write_text(json.dumps({"format": 1}))
    (damaged,) = faults(local_checks.check_stored_batch(app))
    assert damaged.text == "the batch here cannot be read"
