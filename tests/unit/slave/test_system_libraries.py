"""Tests how a missing system library is recognized, checked and named."""

from __future__ import annotations

import ctypes

import pytest

from pyboinc.jobs.project.fit import describe_missing
from pyboinc.slave.needed_programs import is_missing
from pyboinc.slave.system_libraries import is_library, libraries_behind


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("libblas.so.3", True),
        ("libgtk-3.so", True),
        ("libreoffice", False),
        ("/opt/libblas.so.3", False),
        ("libblas.so.3.sh", False),
    ],
)
def test_only_a_bare_name_of_a_shared_object_is_a_library(name, expected):
    assert is_library(name) is expected


@pytest.mark.linux
@pytest.mark.parametrize(
    ("name", "libraries"), [("libnowhere.so.3", {"libnowhere.so.3"}), ("./libown.so", set())]
)
def test_loaders_error_is_found_behind_the_error_of_a_package(name, libraries):
    with pytest.raises(OSError) as raised:  # noqa: PT011  # its text is the loader's
        ctypes.CDLL(name)
    error = RuntimeError("failed to import the solver")
    error.__context__ = raised.value
    assert libraries_behind(error) == libraries


@pytest.mark.linux
def test_job_checks_for_a_library_by_loading_it():
    assert (is_missing("libm.so.6"), is_missing("libnowhere.so.3")) == (False, True)


def test_library_is_named_with_the_hosts_that_lack_it():
    text = describe_missing({"a": ["libGL.so.1"], "b": ["libGL.so.1"]})
    assert text == "the system library libGL.so.1 is missing on a, b"
