"""Tests that users' own pickles of public classes load, whichever release wrote them."""

from __future__ import annotations

import pickle

from pyboinc.backends import Attempt, Failure, Job


def test_pickles_of_earlier_releases_find_the_public_classes() -> None:
    for module, expected in ("jobs", Job), ("jobs", Failure), ("attempts", Attempt):
        reference = f"cpyboinc.backends.{module}\n{expected.__name__}\n."
        assert pickle.loads(reference.encode()) is expected
