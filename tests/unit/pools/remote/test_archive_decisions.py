"""Tests the small decisions about what a function's archive has, and what its calls return."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest
import simpy.events

from pyboinc.pools.remote import call_review
from pyboinc.pools.remote.call_review import SharedAppends
from pyboinc.pools.remote.program.imported_files import ImportedFiles


def test_hosts_preload_the_installed_modules_from_which_the_script_has_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", SimpleNamespace(Event=simpy.events.Event, sys=sys))
    files = SimpleNamespace(modules={})
    files.installed_packages = lambda: ImportedFiles.installed_packages(files)
    assert ImportedFiles.modules_to_preload(files) == ("simpy.events",)


@pytest.mark.parametrize(("returned_before", "is_shared"), [(0, True), (1, False)])
def test_file_that_came_back_while_a_call_ran_is_shared(monkeypatch, returned_before, is_shared):
    class Returned(list):
        def is_among_first(self, count, path):
            return path in self[:count]

    monkeypatch.setattr(call_review, "RETURNED_PATHS", Returned(["/job/rows.csv"]))
    appends = SharedAppends()
    appends.record(SimpleNamespace(returned_before=returned_before), "/job/rows.csv")
    assert appends.is_shared("/job/rows.csv") is is_shared
