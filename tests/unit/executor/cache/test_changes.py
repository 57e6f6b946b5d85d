"""Tests which changes make a cached result stale, and how the user is told of them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from pyboinc.executor.cache.change_finder import describe_change
from pyboinc.executor.cache.earlier_results import CachedJob, CachedResult, CacheEntry
from pyboinc.executor.cache.explanations import CacheMissExplainer
from pyboinc.executor.cache.host_searches import HostSearches
from pyboinc.executor.call_reads import Dependency
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.reuse.os_hooks import ALL_VARIABLES
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.file_report import FileReport


@pytest.mark.parametrize(
    ("kind", "name", "expected"),
    [
        (ReadKind.PATH, "a.csv", "a.csv was changed"),
        (ReadKind.ENVIRONMENT, "RATE", "the variable RATE was changed"),
        (ReadKind.ENVIRONMENT, ALL_VARIABLES, "environment variables were added or removed"),
        (ReadKind.INHERITED_VARIABLE, ALL_VARIABLES, "environment variables were added or removed"),
    ],
)
def test_change_is_described_by_its_kind(kind, name, expected):
    assert describe_change(Dependency(kind, name)) == expected


@pytest.mark.parametrize(
    ("sent", "drawn", "is_stale"),
    [
        ({"rng": "1"}, {}, True),
        ({}, {"rng": "1"}, True),
        ({"rng": "2"}, {}, False),
        ({}, {"rng": "2"}, False),
        ({}, {}, False),
    ],
)
def test_other_seed_outdates_a_call_that_may_have_drawn_from_it(sent, drawn, is_stale):
    job = CachedJob("", "", not sent, None, [], None, seeds_sent=sent)
    change = CacheEntry(None, job, CachedResult(seeds_drawn=drawn)).find_change({"rng": "2"})
    assert (change and change.phrase) == ("the seed of rng was changed" if is_stale else None)


@pytest.mark.parametrize(
    ("changed", "named"),
    [(["fit"], "fit"), (["fit", "A"], "A"), ([*"ABCDE"], "A, B, C and 2 more")],
)
def test_miss_names_its_first_causes(changed, named):
    explainer = SimpleNamespace(_function=SimpleNamespace(name="fit"))
    note = CacheMissExplainer._explain_changed(explainer, changed)
    assert note == f"fit() is recomputed: since the last run {named} changed"


@pytest.mark.parametrize(
    ("widened", "writer", "new_file", "has_doubt"),
    [
        pytest.param([], None, "a.csv", False, id="exact pattern"),
        pytest.param(["searched"], None, None, True, id="widened pattern"),
        pytest.param([], "fit", None, False, id="the function's own output"),
        pytest.param([], "prepare", "a.csv", False, id="another function's output"),
    ],
)
def test_new_file_outdates_a_job_that_has_searched_for_it(
    tmp_path, widened, writer, new_file, has_doubt
):
    (tmp_path / ".pyboinc").mkdir()
    (tmp_path / "a.csv").touch()
    directory = JobDirectory(tmp_path)
    if writer:
        directory.writers.set(str(tmp_path / "a.csv"), writer)
    needs = {"returns_any_file": True}
    manifest = {"name": "fit", "working_directory": ".", "script": "fit.py", "needs": needs}
    searches = HostSearches(directory)
    searches.record(7, FileReport(searched=["*.csv"], widened=widened))

    assert searches.find_new_file(7, "archive", manifest, sent=()) == new_file
    assert bool(searches.doubt) is has_doubt
