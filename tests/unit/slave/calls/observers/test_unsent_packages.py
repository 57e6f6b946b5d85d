"""Tests a job on a host that lacks the user's package ``unsent``."""

from __future__ import annotations

import builtins
import importlib
import sys
from contextlib import nullcontext

import pytest

from pyboinc.errors import SlaveError
from pyboinc.slave.calls import missing_packages
from pyboinc.slave.calls.observers.unsent_packages import Listing, UnsentPackages

DISTRIBUTIONS = [
    ("un-sent", "1.5", ["unsent"], "[waves.engines]\nfast = unsent:Engine"),
    ("broken", "1", ["broken"], ""),
    ("library", "1", ["library"], ""),
]
OPTIONAL = "try:\n import unsent\nexcept ImportError:\n pass"
ASKING = "from importlib.util import find_spec\nif find_spec('unsent'):\n import unsent"
METADATA = "from importlib.metadata import version, entry_points\n"


@pytest.fixture
def run_job(monkeypatch, tmp_path):
    """Return a function that imports a script, runs a call, and returns the missed modules."""
    monkeypatch.setattr(builtins, "__import__", builtins.__import__)
    monkeypatch.setattr(importlib, "import_module", importlib.import_module)
    monkeypatch.setattr(missing_packages, "_importer", None)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    (tmp_path / "broken.py").write_text("raise ImportError('libGL.so.1: cannot open')")
    (tmp_path / "library.py").write_text(OPTIONAL)
    (tmp_path / "asking.py").write_text(ASKING)
    monkeypatch.syspath_prepend(tmp_path)

    def run(script, call, fails=None, imported=("unsent", "broken"), **fields):
        packages = UnsentPackages(Listing(DISTRIBUTIONS, **fields), imported)
        packages.install()
        variables = {"__name__": "__mp_main__"}
        with missing_packages.stand_ins_for(imported, {"__main__"}, "/job", packages):
            exec(script, variables)
        with pytest.raises(fails) if fails else nullcontext(), packages.watching():
            exec(call, variables)
        return packages.missed

    yield run
    for name in "library", "asking":
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    ("script", "call"),
    [
        ("", "import unsent.engine"),
        ("", OPTIONAL),
        ("", "try:\n import unsent\nexcept BaseException:\n pass"),
        ("", "import library"),
        ("import library", ""),
        ("import asking", ""),
        ("", "import asking"),
        ("import unsent", "unsent.solve()"),
        (METADATA, "entry_points(group='waves.engines')['fast'].load()"),
    ],
)
def test_call_that_needs_the_package_reports_it(run_job, script, call):
    assert run_job(script, call, fails=SlaveError) == {"unsent"}


@pytest.mark.parametrize(
    ("script", "call"),
    [
        ("import unsent; unsent.use('dark')", ""),
        ("import broken; broken.use('dark')", ""),
        ("from importlib.util import find_spec", "assert find_spec('unsent')"),
        (METADATA, "assert version('Un_Sent') == '1.5'"),
    ],
)
def test_call_that_does_not_use_the_package_succeeds(run_job, script, call):
    assert run_job(script, call) == set()


def test_package_that_the_program_has_not_imported_is_absent_before_the_calls(run_job):
    assert run_job("import asking, library", "", imported=()) == set()


def test_package_that_the_lab_could_not_send_is_missing_as_usual(run_job):
    assert run_job("", OPTIONAL, requested=["unsent"]) == set()
    assert run_job("", "import unsent", ModuleNotFoundError, requested=["unsent"]) == set()


def test_required_package_whose_import_fails_gets_no_stand_in(run_job):
    with pytest.raises(ImportError, match="libGL"):
        run_job("import broken", "", required=["broken"])
