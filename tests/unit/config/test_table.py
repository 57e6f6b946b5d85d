"""Checks that docs/configuration.md and docs/faults.md agree with the code."""

from __future__ import annotations

import functools
import re
from pathlib import Path

import pytest
from runs.doc_sessions import section
from tooling.settings_table import DOCUMENT, with_table

from pyboinc.config import load
from pyboinc.config.faults import ACCOMPANYING_KINDS, ENDING_KINDS, FAILURE_MIX_PERCENT, FaultKind
from pyboinc.config.limits import Limits

FAULTS_PAGE = section((DOCUMENT.parent / "faults.md").read_text("utf-8"), "## Random faults")


def test_documented_settings_match_code() -> None:
    text = DOCUMENT.read_text(encoding="utf-8")

    assert text == with_table(text), "tooling.settings_table says how to regenerate the table"


def test_documented_config_file_is_valid(tmp_path: Path) -> None:
    block = re.search(r"```toml\n(.*?)```", DOCUMENT.read_text(), re.DOTALL)
    assert block is not None
    (tmp_path / "pyboinc.toml").write_text(block[1])

    settings = load(tmp_path, environ={})

    assert (settings.seed, settings.include, settings.delay_bound) == (7, ("data/*.csv",), 3600)
    assert settings.fault == {FaultKind.CRASH: 0.05, FaultKind.LATE: 0.02}


def test_documented_message_matches_output() -> None:
    with pytest.raises(ValueError, match="PYBOINC_FAILURE_RATE") as caught:
        load(Path("/nowhere"), environ={"PYBOINC_FAILURE_RATE": "1.5"})

    assert f"\n{caught.value}\n" in DOCUMENT.read_text(encoding="utf-8")


PROJECT_AND_MASTER_KINDS = tuple(
    kind for kind in FaultKind if kind not in (*ENDING_KINDS, *ACCOMPANYING_KINDS)
)
"""The faults that affect the project or the master, rather than one instance.

Of the others, an *ending* fault makes an instance end badly, and an *accompanying* one, such as a
restart, happens on the way.
"""


@pytest.mark.parametrize("kinds", [ENDING_KINDS, ACCOMPANYING_KINDS, PROJECT_AND_MASTER_KINDS])
def test_the_tables_of_faults_are_complete(kinds: tuple[FaultKind, ...]) -> None:
    # The first column has the fault's name, and the last its share of `--failure-rate`.
    rows = re.findall(r"^\| `(\w+)` \|.*\| ([^|]*) \|$", FAULTS_PAGE, re.MULTILINE)
    shares = {
        kind: f"{FAILURE_MIX_PERCENT[kind]} %" if kind in FAILURE_MIX_PERCENT else "none"
        for kind in kinds
    }

    assert [(name, share) for name, share in rows if name in kinds] == list(shares.items())
    assert len(rows) == len(FaultKind)


def test_documented_failure_rate_matches_fault_mix() -> None:
    """Compute how often a job fails permanently under the default limits and mix of faults."""
    row = Limits().workunit()
    # These faults count against max_error_results; the others only against max_total_results.
    error_kinds = {FaultKind.CRASH, FaultKind.ERROR, FaultKind.GARBAGE, FaultKind.LOST_UPLOAD}
    error_share = sum(FAILURE_MIX_PERCENT[kind] for kind in error_kinds) / 100
    late_share = FAILURE_MIX_PERCENT[FaultKind.LATE] / 100  # a late output completes its job

    @functools.cache
    def job_failure_probability(
        rate: float, error_count: int = 0, instance_count: int = 0
    ) -> float:
        if error_count > row["max_error_results"] or instance_count == row["max_total_results"]:
            return 1.0
        after_non_error = job_failure_probability(rate, error_count, instance_count + 1)
        return rate * (
            error_share * job_failure_probability(rate, error_count + 1, instance_count + 1)
            + (1 - error_share - late_share) * after_non_error
        )

    assert job_failure_probability(0.5) == pytest.approx(1 / 12_000, rel=0.05)
    assert job_failure_probability(0.9) == pytest.approx(1 / 15, rel=0.05)
    page_text = " ".join(FAULTS_PAGE.split())
    assert "one in 12,000 at a failure rate of 0.5, and one in 15 at 0.9" in page_text
