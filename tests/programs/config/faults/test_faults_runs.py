"""Tests injected faults and garbage outputs over many draws.

The quick tests are in ``test_faults.py``.
"""

from __future__ import annotations

import pickle
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.codec import Registry, decode
from pyboinc.config.faults import (
    ACCOMPANYING_KINDS,
    ENDING_KINDS,
    FaultKind,
    FaultPlan,
    format_faults,
    parse_faults,
)
from pyboinc.config.faults.garbage import (
    EVIDENCE_FILE,
    HOSTILE_SAMPLES,
    choose_variant,
    make_garbage,
)
from pyboinc.errors import RejectedResult

# Probabilities that are small enough for the eight ending kinds to sum to less than 1.
SMALL_PROBABILITIES = st.dictionaries(st.sampled_from(list(FaultKind)), st.floats(1e-9, 0.12))


def count_faults(plan: FaultPlan, jobs: int) -> Counter[FaultKind]:
    return Counter(kind for i in range(jobs) for kind in plan.draw(i, i % 3))


def test_each_probability_is_the_share_of_its_kind() -> None:
    requested = {
        FaultKind.WRONG: 0.2,
        FaultKind.LATE: 0.1,
        FaultKind.DUPLICATE: 0.3,
        FaultKind.SUSPEND: 0.05,
    }

    counts = count_faults(FaultPlan(0.0, requested, seed=12), 20_000)

    assert set(counts) == set(requested)
    for kind, probability in requested.items():
        assert counts[kind] / 20_000 == pytest.approx(probability, abs=0.015)


@given(SMALL_PROBABILITIES, st.floats(0, 0.04), st.integers(0, 10**9), st.integers(0, 30))
def test_instance_gets_at_most_one_ending_fault(
    faults: dict[FaultKind, float], rate: float, sequence: int, attempt: int
) -> None:
    plan = FaultPlan(rate, faults, seed=1)

    drawn = plan.draw(sequence, attempt)

    assert drawn == plan.draw(sequence, attempt)
    assert sum(kind in ENDING_KINDS for kind in drawn) <= 1
    assert all(kind in ACCOMPANYING_KINDS for kind in drawn[1:])
    assert set(drawn) <= plan.kinds


# ---------------------------------------------------------------- parsing


@given(SMALL_PROBABILITIES)
def test_fault_text_round_trips(faults: dict[FaultKind, float]) -> None:
    assert parse_faults(format_faults(faults)) == faults


# ---------------------------------------------------------------- garbage


OUTPUT = pickle.dumps({"value": list(range(20))}, protocol=4)


@given(st.integers(0, 10**6), st.integers(0, 10), st.binary(max_size=40))
def test_garbage_matches_its_variant(sequence: int, attempt: int, output: bytes) -> None:
    drawn = make_garbage(3, sequence, attempt, output, max_output=100)

    assert drawn == make_garbage(3, sequence, attempt, output, max_output=100)
    match choose_variant(3, sequence, attempt):
        case "truncated" if len(output) > 1:
            assert 0 < len(drawn) < len(output)
            assert output.startswith(drawn)
        case "oversized":
            assert len(drawn) == 101
        case "hostile":
            assert drawn in HOSTILE_SAMPLES
        case _:
            assert drawn == b""


def test_no_garbage_is_ever_loaded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    pieces = {make_garbage(1, i, 0, OUTPUT, max_output=1_000) for i in range(150)}

    assert pieces >= set(HOSTILE_SAMPLES)
    for piece in pieces:
        with pytest.raises(RejectedResult):
            decode(piece, Registry.from_modules([]))
    # A hostile sample would create this file if its code were run.
    assert not Path(EVIDENCE_FILE).exists()
