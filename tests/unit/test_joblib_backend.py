"""Tests the joblib backend, and how its calls share arrays and files with the program."""

from __future__ import annotations

import pickle
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from pyboinc import system
from pyboinc.joblib_backend import PyboincBackend, _as_shared


def test_a_copy_on_write_array_leaves_its_file_alone(tmp_path: Path) -> None:
    """A job may write to an array that was mapped with mode="c", but not to the user's file."""
    path = tmp_path / "array"
    path.write_bytes(bytes(4))
    array = np.memmap(path, mode="c")
    array[0] = 7
    received = pickle.loads(pickle.dumps(_as_shared(array)))
    received[1] = 8
    assert (received.tolist(), path.read_bytes()) == ([7, 8, 0, 0], bytes(4))


@pytest.mark.parametrize(
    ("settings", "is_private"),
    [
        ({}, True),
        ({"private_files": False}, False),
        ({"mp_context": get_context("spawn")}, False),
        ({"initializer": int, "private_files": True}, True),
    ],
)
def test_settings_choose_between_private_and_real_files(
    settings: dict[str, Any], is_private: bool
) -> None:
    assert bool(PyboincBackend(**settings)._settings.get("private_files")) == is_private


@pytest.mark.parametrize(
    ("settings", "is_warned"),
    [
        ({}, system.HAS_OVERLAYS),  # otherwise the pool warns instead
        ({"private_files": True}, False),
        ({"private_files": False}, False),
        ({"initializer": int}, True),
        ({"mp_context": get_context("spawn")}, True),
        ({"initializer": int, "private_files": True}, False),
        ({"initializer": int, "private_files": False}, False),
    ],
)
def test_backend_says_which_files_calls_have_unless_that_was_chosen(
    settings: dict[str, Any], is_warned: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    PyboincBackend(**settings)
    assert ("private_files=True" in capsys.readouterr().err) == is_warned
