"""Tests are in the first or the second tier, by their marks and their measured durations."""

from __future__ import annotations

import pytest
import tiers
from source import ROOT, TESTS


@pytest.mark.parametrize(
    ("node_id", "marks", "is_in_first_tier"),
    [
        ("a.py::test_new", [], True),
        ("a.py::test_new", ["slow"], False),
        ("a.py::test_new", ["sweep"], False),
        ("a.py::test_costly[1]", [], False),
        ("a.py::test_costly[1]", ["smoke"], True),
        ("a.py::test_costly[1]", ["smoke", "slow"], True),
        ("a.py::test_costly[1]", ["smoke", "sweep"], False),
    ],
)
def test_tier_follows_from_marks_and_cost(node_id, marks, is_in_first_tier):
    assert tiers.is_in_first_tier(node_id, marks, {"a.py::test_costly"}) is is_in_first_tier


def test_function_is_costly_by_the_mean_of_its_cases_with_their_fixtures():
    durations = [
        ("a.py::test_with_fixture", 0.06),
        ("a.py::test_with_fixture", 0.06),
        ("a.py::test_table[1]", 0.15),
        ("a.py::test_table[2]", 0.01),
    ]
    assert tiers.find_costly(durations) == ["a.py::test_with_fixture"]


@pytest.mark.parametrize(
    ("node_id", "is_listed"),
    [
        ("a.py::test_whole", True),
        ("a.py::test_whole[1]", True),
        ("a.py::test_table[1]", True),
        ("a.py::test_table[2]", False),
    ],
)
def test_list_names_a_function_or_one_of_its_cases(node_id, is_listed):
    assert tiers.is_listed(node_id, {"a.py::test_whole", "a.py::test_table[1]"}) is is_listed


def test_tests_left_to_the_sweep_exist_and_back_no_guarantee():
    guarantees = "".join((TESTS / name).read_text() for name in ("guarantees.toml", "safety.toml"))
    for node_id in tiers.load_sweep_only():
        path, *_, name = tiers.function_of(node_id).split("::")
        assert f"def {name}(" in (ROOT / path).read_text(), node_id
        assert f'"{name}"' not in guarantees, node_id
