"""The runtime passes a client's assignment of a GPU on to CUDA."""

from __future__ import annotations

import os
from unittest.mock import patch

import pytest

from pyboinc.errors import SlaveError
from pyboinc.slave import gpus
from pyboinc.slave.boinc_api import InitData
from pyboinc.system.task import task_system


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


@pytest.mark.parametrize(
    ("before", "assigned", "after"),
    [(None, "PCI_BUS_ID", "FASTEST_FIRST"), ("PCI_BUS_ID", "FASTEST_FIRST", "PCI_BUS_ID")],
)
def test_job_cannot_renumber_the_devices(before, assigned, after):
    os.environ.pop(gpus.ORDER_VARIABLE, None)
    os.environ.update({gpus.ORDER_VARIABLE: before} if before else {})
    gpus.pin_device("1")
    os.environ[gpus.ORDER_VARIABLE] = assigned
    assert os.environ[gpus.ORDER_VARIABLE] == after


def test_devices_are_hidden_where_a_variable_cannot_be_empty(tmp_path, monkeypatch):
    monkeypatch.setattr(task_system, "KEEPS_EMPTY_VARIABLES", False)
    (tmp_path / gpus.NO_GPU_FILE).touch()
    gpus.apply_assignment(str(tmp_path), InitData(""))
    assert os.environ[gpus.DEVICES_VARIABLE] == "-1"


@pytest.mark.parametrize(("memories", "declines"), [([12], True), ([14], False), ([], False)])
def test_job_declines_a_card_that_is_too_small(tmp_path, monkeypatch, capfd, memories, declines):
    os.environ.pop(gpus.DEVICES_VARIABLE, None)
    monkeypatch.setattr(gpus, "query_memories", lambda: memories)
    (tmp_path / f"{gpus.GPU_MEMORY_FILE_PREFIX}14").touch()
    with patch("os._exit") as exit_process:
        gpus.apply_assignment(str(tmp_path), InitData("<gpu_type>NVIDIA</gpu_type>"))
    assert exit_process.called == declines
    assert (gpus.SMALL_CARD_LINE in capfd.readouterr().err) == declines
