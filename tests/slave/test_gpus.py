"""The runtime passes a client's assignment of a GPU on to CUDA."""

from __future__ import annotations

import os
from unittest.mock import patch

import pytest

from pyboinc.errors import SlaveError
from pyboinc.slave import gpus
from pyboinc.slave.boinc_api import InitData


@pytest.fixture(autouse=True)
def _restore_environment():
    original = type(os.environ)
    with patch.dict(os.environ):
        yield
        os.environ.__class__ = original


@pytest.mark.parametrize(
    ("gpu_type", "ordinal", "is_hidden", "before", "after"),
    [
        ("NVIDIA", 1, False, None, "1"),
        ("NVIDIA", 1, False, "3,5", "5"),
        ("", -1, True, "3,5", ""),
        ("", -1, False, "3,5", "3,5"),
        ("", -1, False, None, None),
    ],
)
def test_devices_that_a_job_sees(tmp_path, gpu_type, ordinal, is_hidden, before, after):
    if is_hidden:
        (tmp_path / gpus.NO_GPU_FILE).touch()
    with patch.dict(os.environ, {gpus.DEVICES_VARIABLE: before} if before else {}, clear=True):
        text = f"<gpu_type>{gpu_type}</gpu_type><gpu_device_num>{ordinal}</gpu_device_num>"
        gpus.apply_assignment(str(tmp_path), InitData(text))
        assert os.environ.get(gpus.DEVICES_VARIABLE) == after


@pytest.mark.parametrize(("assigned", "seen"), [("0", "1"), ("0,1", "1"), ("", "")])
def test_job_cannot_choose_another_device(assigned, seen):
    gpus.pin_device("1")
    os.environ[gpus.DEVICES_VARIABLE] = assigned
    assert os.environ[gpus.DEVICES_VARIABLE] == seen


def test_device_that_is_not_visible_is_an_error():
    with pytest.raises(SlaveError, match="restart the BOINC client"):
        gpus.device_name(1, "3")
