"""Tests that the stored jobs of earlier releases keep their GPUs and their derived files.

A file is *derived* if no setting names it, and a pool has learned of it from a call.  Each line
that the pool prints has random texts, so a call that is repeated prints another line.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from job_hosts.fake_cuda import fake_gpus
from released.released_data import WITH_GPUS
from released.released_directory import Released
from runs.cli_apps import python

pytestmark = pytest.mark.parametrize("commit", WITH_GPUS)


def test_killed_batch_resumes_with_its_gpu_jobs(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "gpus_killed", tmp_path)
    missing = 8 - released.outcomes()
    driver = fake_gpus(tmp_path / "driver", devices=1)
    run = python("app_master.py", "--workers=1", cwd=released.path, **driver)
    assert run.returncode == 0, run.stderr
    assert run.stdout.endswith("'', '0', '', '0']\n")  # the devices of the last four jobs
    assert 1 < len(released.new_runs()) <= missing


def test_killed_pool_resumes_with_its_derived_files(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "pool_derived_files_killed", tmp_path)
    earlier = released.printed().splitlines()
    (released.path / "samples/2.txt").unlink()
    run = released.run_pool()
    assert run.returncode == 0, run.stderr

    lines = run.stdout.splitlines()
    values = [3 * number for number in range(8)]
    assert lines[: len(earlier)] == earlier
    assert [int(line.split()[0]) for line in lines] == values
    assert sorted(map(int, (released.path / "table.csv").read_text().split())) == values
    logged = (released.path / "scans.log").read_text().splitlines()
    assert sorted(logged) == [f"measured {number}" for number in range(8)]


def test_changed_derived_input_is_noticed(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "pool_derived_files_killed", tmp_path)
    (released.path / "scans/2.txt").write_text("100")
    run = released.run_pool(trusts=False)
    assert run.returncode == 0, run.stderr
    assert run.stdout.splitlines()[2].split()[0] == "300"
