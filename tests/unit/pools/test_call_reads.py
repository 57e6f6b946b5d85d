"""Tests how a pool stores the dependencies of a call, such as files it read."""

from __future__ import annotations

import pytest

from pyboinc.pools.call_reads import Dependency, ReadKind, as_record, reads_in

STORED_NAMES = {
    "data/a.csv": (ReadKind.PATH, "data/a.csv"),
    "$RATE": (ReadKind.ENVIRONMENT, "RATE"),
}
"""Names that released versions have stored, each with its kind and its subject."""


@pytest.mark.parametrize("name", STORED_NAMES)
def test_released_name_is_read_as_its_kind(name: str) -> None:
    assert reads_in({name: "state"}) == {STORED_NAMES[name]: "state"}


def test_file_that_is_named_like_another_kind_stays_a_path() -> None:
    reads = {Dependency(ReadKind.PATH, name): "state" for name in STORED_NAMES}
    assert reads_in(as_record(reads)) == reads


def test_kinds_that_only_earlier_releases_stored_are_skipped() -> None:
    stored = {"paths": {"a.csv": "9f"}, "programs": {"gmx": "b3"}}
    assert reads_in(stored) == {Dependency(ReadKind.PATH, "a.csv"): "9f"}
