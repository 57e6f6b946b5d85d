"""Tests the joblib backend, and how its calls share arrays and files with the program."""

from __future__ import annotations

import pickle
from pathlib import Path

import numpy as np

from pyboinc.joblib_backend import _as_shared


def test_a_copy_on_write_array_leaves_its_file_alone(tmp_path: Path) -> None:
    """A job may write to an array that was mapped with mode="c", but not to the user's file."""
    path = tmp_path / "array"
    path.write_bytes(bytes(4))
    array = np.memmap(path, mode="c")
    array[0] = 7
    received = pickle.loads(pickle.dumps(_as_shared(array)))
    received[1] = 8
    assert (received.tolist(), path.read_bytes()) == ([7, 8, 0, 0], bytes(4))
