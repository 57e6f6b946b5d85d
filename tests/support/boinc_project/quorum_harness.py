"""Provides the fixture ``harness``, for tests of a BOINC project with a quorum of two."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from servers.contract import BoincHarness

from boinc_project import mariadb
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BoincHarness]:
    """A harness for a job directory with quorum 2, at a stand-in BOINC project."""
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    boinc_harness = BoincHarness(tmp_path / "job", quorum=2)
    yield boinc_harness
    boinc_harness.close()
    StandIn.close_all()
