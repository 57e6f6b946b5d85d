"""Tests that the CPU time of a batch's jobs is measured, and shown by ``pyboinc status``."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from released.released_data import BEFORE_FILES, unpack
from runs.cli_apps import run_cli

from pyboinc.jobs.backend_api.measurements import BatchMeasurements, Total, known_values
from pyboinc.server.scheduler.protocol.scheduler_request import sealed_task
from pyboinc.slave.seal import Seal


@pytest.mark.parametrize("commit", BEFORE_FILES)
def test_cpu_time_of_a_batch_from_an_earlier_release_is_unknown(
    commit: str, tmp_path: Path
) -> None:
    """The job directory was written by an earlier release, which measured nothing."""
    directory = unpack(commit, "finished", tmp_path)
    measurements = json.loads(run_cli("status", "--json", directory).stdout)["measurements"]
    assert measurements["cpu_seconds"] == {"value": None, "instances": 0}
    assert "CPU time" not in run_cli("status", directory).stdout


def test_measurement_of_a_newer_lab_is_ignored() -> None:
    """A lab with a newer PyBOINC may report a measurement, here "joules", that this one lacks."""
    newer = BatchMeasurements(1, {"cpu_seconds": Total(1, 2.0, 2.0), "joules": Total(1, 9.0, 9.0)})
    received = BatchMeasurements.from_message(json.loads(json.dumps(newer.to_message())))
    assert received.describe() == ["CPU time: 2.0 s"]


def test_clients_samples_count_only_for_a_long_task_without_its_own_peak() -> None:
    sampled = {"peak_memory": 5.0}
    assert known_values(sampled, elapsed=600, own_peak=9.0) == {"peak_memory": 9.0}
    assert known_values(sampled, elapsed=600, own_peak=0.0) == sampled
    assert known_values(sampled, elapsed=3, own_peak=0.0) == {}


def test_peak_moves_from_the_stderr_of_a_sealed_output_to_its_measurements() -> None:
    task = sealed_task("1_0_0", Seal(b"done\npyboinc: peak memory 812 MB\r\n", 1.0, 1.0), {})
    assert (task.stderr, task.measurements["peak_memory"]) == ("done\n", 812e6)
