"""Tests that the large values and pickled results of earlier releases' pools work today.

Each line that the pool prints has a number that needs both large values, and a random text.  A call
that is repeated therefore prints another line.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from released.released_data import WITH_VALUES, unpack
from released.released_directory import Released

pytestmark = pytest.mark.parametrize("commit", WITH_VALUES)


def lines_of(released: Released, *flags: str) -> list[str]:
    script = released.path / "measure.py"
    script.write_text(script.read_text().replace(", skip_trial=True", ""))  # as the changelog says
    run = released.run_pool(*flags)
    assert run.returncode == 0, run.stderr
    return run.stdout.splitlines()


def test_finished_pool_loads_its_pickled_results(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "pool_values", tmp_path)
    assert lines_of(released) == released.printed().splitlines()


def test_killed_pool_resumes_with_its_large_values(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "pool_values_killed", tmp_path)
    earlier = released.printed().splitlines()
    lines = lines_of(released)
    assert lines[: len(earlier)] == earlier
    assert [int(line.split()[0]) for line in lines] == list(range(7, 80, 10))


def test_host_runs_a_released_job_with_large_values(commit: str, tmp_path: Path) -> None:
    slot = unpack(commit, "slots", tmp_path) / "pool_values"
    key = unpack(commit, "volunteers", tmp_path) / "pyboinc_public_key"
    host = [sys.executable, "-m", "pyboinc.slave.volunteer", "--public-key", key]
    subprocess.run(host, cwd=slot, check=True)
    assert b"77 " in (slot / "out").read_bytes()
