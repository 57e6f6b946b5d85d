"""Tests that what calls have appended on hosts arrives exactly once, however often it is reused."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from pools.pool_files import Landing

from pyboinc.jobs.jobdir.text_log import TextLog
from pyboinc.pools.remote.results import appends as appends_module
from pyboinc.pools.remote.results.appends import Appends
from pyboinc.pools.remote.results.trial_records import TrialRecord
from pyboinc.pools.returned_paths import RETURNED_PATHS
from pyboinc.slave.call_format import APPENDED, BEGUN

ROWS = {"first": b"1,a\n", "second": b"1,a\n", "third": b"3,c\n"}
WHOLE = b"n,x\n1,a\n1,a\n3,c\n"


def deliver(directory, keys=tuple(ROWS)):
    appends = Appends(TextLog(directory / "positions"))
    for key in keys:
        appends.append(key, directory / "rows.csv", ROWS[key], header=b"n,x\n")
    return (directory / "rows.csv").read_bytes()


@pytest.mark.parametrize("size", [0, *range(len(b"n,x\n"), len(WHOLE) + 1)])
def test_next_run_completes_a_file_that_was_cut_short_anywhere(tmp_path, size):
    assert deliver(tmp_path) == WHOLE
    (tmp_path / "rows.csv").write_bytes(WHOLE[:size])
    assert deliver(tmp_path) == WHOLE


def test_reused_results_in_another_order_add_nothing(tmp_path):
    deliver(tmp_path)
    assert deliver(tmp_path, reversed(ROWS)) == WHOLE


def test_equal_rows_of_two_calls_both_arrive_in_a_file_that_was_removed(tmp_path):
    deliver(tmp_path)
    (tmp_path / "rows.csv").unlink()
    assert deliver(tmp_path, ["second", "first", "third"]) == WHOLE


def test_program_that_has_the_file_open_does_not_overwrite_the_rows(tmp_path):
    with open(tmp_path / "rows.csv", "wb", buffering=0) as file:
        file.write(b"n,x\n")
        deliver(tmp_path)
        file.write(b"end\n")
    assert (tmp_path / "rows.csv").read_bytes() == WHOLE + b"end\n"


@pytest.mark.parametrize(
    ("kind", "derived", "expected"),
    [
        pytest.param(APPENDED, {}, "h old h 1 h 2", id="blind appends"),
        pytest.param(APPENDED, {"headers": {"a": "h\n"}}, "h old 1 2", id="known header"),
        pytest.param(APPENDED, {"rewritten": ["a"]}, "h 1 h 2", id="cleared first"),
        pytest.param(BEGUN, {}, "h 1 2", id="untried, after a miss"),
        pytest.param(BEGUN, {"appended": ["a"]}, "h old 1 2", id="seen to continue"),
        pytest.param(BEGUN, {"overwritten": ["a"]}, "h 2", id="scratch file"),
    ],
)
def test_earlier_releases_trial_decides_what_two_calls_make_of_an_existing_file(
    tmp_path, kind, derived, expected
):
    (tmp_path / "a").write_text("h\nold\n")
    for _ in ("computed", "cached"):
        landing = Landing(tmp_path)
        landing.sent_with(landing.job.requirements, TrialRecord(is_complete=True, **derived))
        for number in (1, 2):
            landing.receive("a", b"h\n%d\n" % number, kind, sequence=number)
        RETURNED_PATHS.clear()
        assert (tmp_path / "a").read_text().split() == expected.split()


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_cached_rows_are_not_repeated_below_their_header(tmp_path, order):
    for numbers in [(1, 2), order]:
        landing = Landing(tmp_path)
        for number in numbers:
            landing.receive("a", b"h\n%d\n" % number, BEGUN, sequence=number)
        RETURNED_PATHS.clear()
        assert (tmp_path / "a").read_text().split() == ["h", "1", "2"]


def test_only_one_of_two_equal_appends_can_claim_the_start_of_a_file(tmp_path):
    path = tmp_path / "rows.csv"
    positions = SimpleNamespace(get=lambda key: appends_module._START)
    path.write_bytes(b"1,a\n")
    appends = Appends(positions)
    claims = [appends.claim_start(key, path, b"1,a\n") for key in ("first", "second")]
    assert claims == [True, False]
