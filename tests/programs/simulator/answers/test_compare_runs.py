"""Comparing generated tables: their order never matters, and a changed row always does.

The quick tests are in ``test_compare.py``.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st
from pyboinc_simulator.answers.lines import ChangeKind, compare_lines

few_examples = settings(max_examples=40)
tables = st.dictionaries(st.integers(0, 99), st.integers(-999, 999), min_size=1, max_size=8)


def rows_of(table: Mapping[int, int], clock: int = 0) -> list[str]:
    return [f"at {clock}.5 job {key} gives {value}" for key, value in table.items()]


@few_examples
@given(tables, st.randoms())
def test_order_of_rows_and_times_never_matter(table: dict[int, int], random: Random) -> None:
    actual = rows_of(table, clock=1)
    random.shuffle(actual)
    assert not compare_lines(rows_of(table), actual, [rows_of(table, clock=2)]).change


@few_examples
@given(tables, st.randoms())
def test_changed_lost_or_doubled_row_always_matters(table: dict[int, int], random: Random) -> None:
    key = random.choice(list(table))
    rows = rows_of(table, clock=1)
    for actual in rows_of({**table, key: table[key] + 1}, clock=1), rows[1:], [*rows, rows[0]]:
        difference = compare_lines(rows_of(table), actual, [rows_of(table, clock=2)])
        assert difference.change is ChangeKind.VALUE
