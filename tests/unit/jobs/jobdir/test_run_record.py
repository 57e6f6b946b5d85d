"""Tests that a stored run record names the backend as this release does."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyboinc.jobs.jobdir.run_record import RunRecord, parse_record


@pytest.mark.parametrize(
    ("stored", "backend"), [("pyboinc-lab", "lab"), ("pyboinc-ssh", "ssh"), ("local", "local")]
)
def test_stored_backend_name_is_translated(stored: str, backend: str) -> None:
    text = RunRecord(token="0", backend=stored, seed=1, program="app_master.py").to_json()
    assert parse_record(Path("run.json"), text.encode()).backend == backend
