"""Tests the small decisions about what a function's archive has, and what its calls return."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest
import simpy.events

from pyboinc.executor.call_reads import Dependency, state_of
from pyboinc.executor.remote import call_review
from pyboinc.executor.remote.archive_updates import ArchiveUpdates
from pyboinc.executor.remote.call_review import SharedAppends
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.program.imported_files import ImportedFiles
from pyboinc.executor.remote.results.placement_summary import PlacementSummary
from pyboinc.reuse.record import ReadKind


@pytest.mark.parametrize(("outputs", "is_stale"), [(["*.png"], True), ([], False)])
def test_search_of_the_trial_is_repeated_only_with_declared_outputs(tmp_path, outputs, is_stale):
    search = Dependency(ReadKind.MATCHES, "*.csv")
    requirements = Requirements({search: state_of(search, str(tmp_path))}, outputs=outputs)
    updates = SimpleNamespace(program=SimpleNamespace(job_directory=str(tmp_path)))
    assert ArchiveUpdates._has_stale_listing(updates, requirements) is is_stale


def test_new_file_makes_the_listing_of_the_trial_stale(tmp_path):
    search = Dependency(ReadKind.MATCHES, "*.csv")
    requirements = Requirements({search: state_of(search, str(tmp_path))})
    (tmp_path / "new.csv").touch()
    updates = SimpleNamespace(program=SimpleNamespace(job_directory=str(tmp_path)))
    assert ArchiveUpdates._has_stale_listing(updates, requirements)


def test_hosts_preload_the_installed_modules_from_which_the_script_has_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", SimpleNamespace(Event=simpy.events.Event, sys=sys))
    files = SimpleNamespace(modules={})
    files.installed_packages = lambda: ImportedFiles.installed_packages(files)
    assert ImportedFiles.modules_to_preload(files) == ("simpy.events",)


def test_compiled_modules_are_new_only_once(tmp_path):
    (tmp_path / "fast.so").write_bytes(b"code")
    compiled = {"fast": str(tmp_path / "fast.so")}
    files = SimpleNamespace(compiled_modules=compiled, modules={}, sources={}, name_of=str)
    assert [ImportedFiles.add_compiled_modules(files) for _ in range(2)] == [True, False]
    assert files.sends_compiled and files.sources == {compiled["fast"]: b"code"}


@pytest.mark.parametrize(("returned_before", "is_shared"), [(0, True), (1, False)])
def test_file_that_came_back_while_a_call_ran_is_shared(monkeypatch, returned_before, is_shared):
    class Returned(list):
        def is_among_first(self, count, path):
            return path in self[:count]

    monkeypatch.setattr(call_review, "RETURNED_PATHS", Returned(["/job/rows.csv"]))
    appends = SharedAppends()
    appends.record(SimpleNamespace(returned_before=returned_before), "/job/rows.csv")
    assert appends.is_shared("/job/rows.csv") is is_shared


def test_files_without_a_pattern_are_summarized_once():
    summary = PlacementSummary()
    for name in ("runs/1/a.csv", "runs/2/a.csv"):
        summary.add(name)
    assert summary.take_line() == "2 files came back without a pattern, in runs/"
    assert summary.take_line() is None
