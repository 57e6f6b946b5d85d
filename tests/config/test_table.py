"""The tables of the documents say what the source says."""

from __future__ import annotations

import functools
import re
from pathlib import Path

import pytest
from settings_table import DOCUMENT, with_table

from pyboinc.config import load
from pyboinc.config.limits import Limits
from pyboinc.faults import ACCOMPANYING_KINDS, ENDING_KINDS, FAILURE_MIX_PERCENT, FaultKind

FAULTS = (DOCUMENT.parent / "faults.md").read_text(encoding="utf-8")


def test_documented_settings_match_code() -> None:
    """Documents: docs/configuration.md lists every setting as the program knows it."""
    text = DOCUMENT.read_text(encoding="utf-8")

    assert text == with_table(text), "python tests/support/settings_table.py writes the table anew"


def test_documented_config_file_is_valid(tmp_path: Path) -> None:
    """Documents: the pyboinc.toml shown there is read without complaint, and gives what it says."""
    block = re.search(r"```toml\n(.*?)```", DOCUMENT.read_text(), re.DOTALL)
    assert block is not None
    (tmp_path / "pyboinc.toml").write_text(block[1])

    found = load(tmp_path, environ={})

    assert (found.seed, found.include, found.delay_bound) == (7, ("data/*.csv",), 3600)
    assert found.fault == {FaultKind.CRASH: 0.05, FaultKind.LATE: 0.02}


def test_documented_message_matches_output() -> None:
    """Documents: the message shown there is what a user reads."""
    with pytest.raises(ValueError, match="PYBOINC_FAILURE_RATE") as caught:
        load(Path("/nowhere"), environ={"PYBOINC_FAILURE_RATE": "1.5"})

    assert f"\n{caught.value}\n" in DOCUMENT.read_text(encoding="utf-8")


OF_NO_INSTANCE = tuple(
    kind for kind in FaultKind if kind not in (*ENDING_KINDS, *ACCOMPANYING_KINDS)
)
"""The faults of the project and of the master."""


@pytest.mark.parametrize("kinds", [ENDING_KINDS, ACCOMPANYING_KINDS, OF_NO_INSTANCE])
def test_the_tables_of_faults_are_complete(kinds: tuple[FaultKind, ...]) -> None:
    """Documents: docs/faults.md has a row for each kind of fault, in order, with its share."""
    rows = re.findall(r"^\| `(\w+)` \|.*\| ([^|]*) \|$", FAULTS, re.MULTILINE)
    shares = {
        kind: f"{FAILURE_MIX_PERCENT[kind]} %" if kind in FAILURE_MIX_PERCENT else "none"
        for kind in kinds
    }

    assert [(name, share) for name, share in rows if name in kinds] == list(shares.items())
    assert len(rows) == len(FaultKind)


def test_documented_failure_rate_matches_fault_mix() -> None:
    """Documents: how many jobs fail for good at the defaults, worked out from the mix."""
    row = Limits().workunit()
    counted = {FaultKind.CRASH, FaultKind.ERROR, FaultKind.GARBAGE, FaultKind.LOST_UPLOAD}
    errors = sum(FAILURE_MIX_PERCENT[kind] for kind in counted) / 100

    @functools.cache
    def fails(rate: float, failed: int = 0, total: int = 0) -> float:
        if failed > row["max_error_results"] or total == row["max_total_results"]:
            return 1.0
        again = fails(rate, failed, total + 1)
        return rate * (errors * fails(rate, failed + 1, total + 1) + (1 - errors) * again)

    assert fails(0.5) == pytest.approx(1 / 7_000, rel=0.05)
    assert fails(0.9) == pytest.approx(1 / 5, rel=0.1)
    words = " ".join(FAULTS.split())
    assert "one job in 7,000 fails permanently at a failure rate of 0.5, and one in five" in words
