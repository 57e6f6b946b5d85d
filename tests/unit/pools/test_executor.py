"""Tests the arguments and attributes of ``pyboinc.Executor``."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

import pyboinc


def test_max_workers_attribute_is_available(tmp_path: Path) -> None:
    """Scripts rely on Python's private attribute, as in ``len(items) // pool._max_workers``."""
    assert pyboinc.Executor(3, directory=tmp_path)._max_workers == 3
    assert pyboinc.Executor(directory=tmp_path)._max_workers == os.cpu_count()


def test_initializer_passed_as_context_raises_type_error(tmp_path: Path) -> None:
    """The second parameter of ``multiprocessing.Pool`` is the initializer.

    That of an executor is the multiprocessing context, so a function passed there would never run.
    """
    with pytest.raises(TypeError, match="write initializer="):
        pyboinc.Executor(4, print, directory=tmp_path)


@pytest.mark.parametrize(
    ("pool_arguments", "map_arguments", "error"),
    [
        ({"max_workers": 0}, {}, ValueError),
        ({"initializer": 5}, {}, TypeError),
        ({"max_tasks_per_child": 0}, {}, ValueError),
        ({}, {"chunksize": 0}, ValueError),
        ({}, {"buffersize": "all"}, TypeError),
        ({}, {"buffersize": 0}, ValueError),
    ],
)
def test_rejects_same_arguments_as_process_pool_executor(
    tmp_path: Path,
    pool_arguments: dict[str, Any],
    map_arguments: dict[str, Any],
    error: type[Exception],
) -> None:
    (name,) = pool_arguments | map_arguments
    with pytest.raises(error, match=name):
        pyboinc.Executor(directory=tmp_path, **pool_arguments).map(abs, [1], **map_arguments)
