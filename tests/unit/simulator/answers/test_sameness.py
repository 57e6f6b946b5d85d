"""The user can define which answers count as the same, by a tolerance or by a function.

``ChangeKind`` grades a difference: NONE, ROUNDING (a rounding error explains it), or VALUE (a real
change).  A part of the answer that also varies between fault-free runs is *masked*: left out of the
comparison.
"""

from __future__ import annotations

import pytest
from pyboinc_simulator.answers.compare import Answer
from pyboinc_simulator.answers.lines import ChangeKind, Tolerance
from pyboinc_simulator.answers.sameness import ProgramAnswer, Sameness
from pyboinc_simulator.checks.running.compared_run import TOLERANCE_HINT, ComparedRun


def compare_texts(sameness: Sameness, *texts: str):
    """Compare printed *texts*: the expected one, the actual one, and any fault-free repeats."""
    expected, actual, *repeats = (Answer(tuple(text.splitlines())) for text in texts)
    return sameness.compare(expected, actual, repeats)


@pytest.mark.parametrize(
    ("tolerance", "texts", "change"),
    [
        (Tolerance(0.05), ("mean 1.00 cost 6100", "mean 1.04 cost 6300"), ChangeKind.NONE),
        (Tolerance(0.05), ("mean 1.00", "mean 1.06"), ChangeKind.VALUE),
        (Tolerance(0.05), ("mass 1e-30", "mass 2e-30"), ChangeKind.VALUE),
        (Tolerance(0.05), ("mean 0.01", "mean -0.02"), ChangeKind.NONE),
        (Tolerance(1e-6), ("residual 0", "residual 7e-12"), ChangeKind.NONE),
        (Tolerance(0.0, 0.1), ("mean 0.01", "mean 0.09"), ChangeKind.NONE),
        (Tolerance(0.05), ("mean 1.0", "mean nan"), ChangeKind.VALUE),
        (Tolerance(0.5), ("best job_10", "best job_11"), ChangeKind.VALUE),
        (Tolerance(0.5), ("row 1.0", "row 1.0\nrow 1.0"), ChangeKind.VALUE),
        # The third text is a fault-free repeat.  "pi" varies within the tolerance there, so it is
        # compared.  The seconds vary by more, so they are masked.
        (
            Tolerance(0.05),
            ("pi 3.14 in 1.0 s", "pi 2.51 in 1.0 s", "pi 3.12 in 2.0 s"),
            ChangeKind.VALUE,
        ),
        (
            Tolerance(0.05),
            ("pi 3.14 in 1.0 s", "pi 3.15 in 9.0 s", "pi 3.12 in 2.0 s"),
            ChangeKind.NONE,
        ),
        # Without a tolerance, tiny numbers differ only by rounding if they look like the remainder
        # of a sum that should be 0: between 1e-18 and 1e-9, and 0 or a small multiple of a power of
        # two.
        (None, ("balance 0.00e+00", "balance 7.28e-12"), ChangeKind.ROUNDING),
        (None, ("sum 40000.5\nrest 1.46e-11", "sum 40000.5\nrest 7.28e-12"), ChangeKind.ROUNDING),
        (None, ("at 2.5e6 rate 4e-08", "at 2.5e6 rate 5e-08"), ChangeKind.VALUE),
        (None, ("It is 10000000000001.", "It is 10000000000002."), ChangeKind.VALUE),
        (Tolerance(0.001), ("p 1.5e-200", "p 4.5e-200"), ChangeKind.VALUE),
        (None, ("length 5.00e-10", "length 7.00e-10"), ChangeKind.VALUE),
        (None, ("at 13.6 area 0.0", "at 13.6 area 3.00e-34"), ChangeKind.VALUE),
    ],
)
def test_numbers_are_compared_within_the_tolerance(
    tolerance: Tolerance | None, texts: tuple[str, ...], change: ChangeKind
) -> None:
    assert compare_texts(Sameness(tolerance), *texts).change is change


@pytest.mark.parametrize(
    ("actual", "has_hint"),
    [("mean 1.00002 of 50", True), ("mean 1.02 of 50", False), ("mean 1.00 of 51", False)],
)
def test_small_difference_suggests_a_tolerance(actual: str, has_hint: bool) -> None:
    compared_run = ComparedRun(None, compare_texts(Sameness(), "mean 1.00 of 50", actual))
    assert (TOLERANCE_HINT in compared_run.evidence) == has_hint


def test_function_gets_the_numbers_of_the_final_lines() -> None:
    answer = Answer(("3 done", "E2 = -1.5e-3 +- .5 (12), nan"), progress_lines=1)
    assert str(ProgramAnswer.of(answer).numbers) == "[-0.0015, 0.5, 12.0, nan]"


@pytest.mark.parametrize(
    ("texts", "change", "is_masked"),
    [
        (("best 10 at 1", "best 11 at 7"), ChangeKind.NONE, False),
        (("best 10 at 1", "best 20 at 1"), ChangeKind.VALUE, False),
        (("best 10 at 1", "nothing"), ChangeKind.VALUE, False),
        (("best 10 at 1", "best 20 at 1", "best 30 at 1"), ChangeKind.NONE, True),
    ],
)
def test_same_answer_function_decides(
    texts: tuple[str, ...], change: ChangeKind, is_masked: bool
) -> None:
    """If the function rejects even a fault-free repeat (a third text), its verdict is ignored."""
    sameness = Sameness(function=lambda old, new: abs(old.numbers[0] - new.numbers[0]) < 2)
    comparison = compare_texts(sameness, *texts)
    assert (comparison.change, bool(comparison.masked)) == (change, is_masked)
