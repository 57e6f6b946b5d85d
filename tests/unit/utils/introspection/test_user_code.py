"""Tests how the user's files are distinguished from those of the system, Python and packages."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

import pyboinc
from pyboinc.utils.introspection import user_code
from pyboinc.utils.introspection.user_code import is_users_file, users_file


@pytest.fixture(autouse=True)
def clear_caches() -> Iterator[None]:
    """Clear the cached answers after each test, because a test may change ``sys.prefix``."""
    yield
    user_code._python_directories.cache_clear()
    is_users_file.cache_clear()


@pytest.mark.parametrize(
    "path", ["/home/ada/study/data.csv", "/usr/src/app/app_master.py", "/dev/shm/table", "/data/x"]
)
def test_user_file_is_recognized(path: str) -> None:
    assert is_users_file(path)


@pytest.mark.parametrize(
    "path",
    [
        "/etc/hostname",
        "/usr/bin/env",
        "/proc/self/status",
        "/dev/null",
        os.__file__,
        pytest.__file__,
        pyboinc.__file__,
        "/home/ada/env/lib/python3.13/site-packages/x.py",
    ],
)
def test_installed_file_is_not_user_file(path: str) -> None:
    assert not is_users_file(path)


def test_files_beside_in_place_venv_are_user_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After ``python -m venv .``, the user's files are next to the environment's ``bin``."""
    user_code._python_directories.cache_clear()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    assert is_users_file(f"{tmp_path}/app_master.py")
    assert not is_users_file(f"{tmp_path}/bin/pip")


def test_placeholder_in_the_class_of_a_module_is_not_a_users_file() -> None:
    class Operators(ModuleType):
        __file__ = "_ops.py"

    assert users_file(Operators("library.ops")) == ""
