"""Tests the states by which a changed file is recognized."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyboinc.reuse.record import quick_state


@pytest.mark.parametrize("size", [10, 2_000_000])
def test_quick_state_of_a_database_covers_its_write_ahead_log(tmp_path: Path, size: int) -> None:
    database = tmp_path / "data.db"
    database.write_bytes(bytes(size))
    states = {quick_state(str(database))}
    for log_size in (0, 10, 100_000, 200_000):
        (tmp_path / "data.db-wal").write_bytes(bytes(log_size))
        states.add(quick_state(str(database)))
    assert len(states) == 4  # an empty log makes no difference
