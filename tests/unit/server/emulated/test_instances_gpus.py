"""The emulator gives each GPU job one of this computer's devices."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from pyboinc.config.limits import Limits
from pyboinc.errors import ConfigurationError
from pyboinc.server.emulated.instances import GpuReservations
from pyboinc.worker import local_gpus


def job(gpus=1, gpu_memory=0):
    return SimpleNamespace(gpus=gpus, gpu_memory=gpu_memory)


@pytest.fixture
def gpus(monkeypatch):
    monkeypatch.setattr(local_gpus, "_memory_by_gpu", lambda: {"0": 4e9, "1": 16e9})
    return GpuReservations()


def test_third_job_waits_for_one_of_two_devices(gpus):
    assert [gpus.reserve(name, job()) for name in "ab"] == ["0", "1"]
    assert gpus.must_wait(job())
    gpus.release("b")
    assert not gpus.must_wait(job())
    assert gpus.reserve("c", job()) == "1"


def test_job_gets_no_card_that_is_too_small(gpus):
    assert gpus.reserve("a", job(gpu_memory=8e9)) == "1"
    assert gpus.must_wait(job(gpu_memory=8e9))
    assert "GPU with 32 GB" in gpus.describe_missing(job(gpu_memory=32e9))


def test_devices_are_hidden_from_cpu_jobs_only_beside_gpu_jobs(gpus):
    assert gpus.reserve("a", job(gpus=0), batch_uses_gpus=False) is None
    assert gpus.reserve("c", job(gpus=0)) == ""


@pytest.mark.parametrize("value", [-1, 0.5, 2, "amd"])
def test_anything_but_one_whole_card_is_refused(value):
    with pytest.raises(ConfigurationError, match="give 1 for one whole NVIDIA card"):
        Limits(gpus=value)
