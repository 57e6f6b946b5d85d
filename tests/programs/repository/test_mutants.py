"""Tests the mutation testing tool.

A mutant is a small deliberate change to the source.  It is "killed" if a test fails, and "survives"
otherwise.  The tool swaps changed function bodies into a running process, which does not work for
code that runs at import time.  The baseline is a test run without a mutant.
"""

from __future__ import annotations

import importlib.util
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from mutants.alone import LEAST, TIMES, fair_limit, verdict
from mutants.places import Statements
from mutants.report import Score, record, section
from mutants.swapping import Functions, only_functions_differ

SOURCE = """
LIMIT = 5

def plain(value, more=1):
    return value + more

class Kind:
    size = 2

    @property
    def double(self):
        return 2 * self.size

def outer(value):
    def inner():
        return value + 1
    return inner

made = outer(1)
"""


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("value + more", "value - more"),
        ("2 * self.size", "3 * self.size"),
        ("value + 1", "value + 2"),
    ],
)
def test_swapped_code_reaches_existing_references(tmp_path: Path, before: str, after: str) -> None:
    path = tmp_path / "changed.py"
    path.write_text(SOURCE)
    spec = importlib.util.spec_from_file_location("changed", path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    held = [module.plain, module.Kind(), module.made, module.outer(1)]
    changed = SOURCE.replace(before, after)
    assert only_functions_differ(str(path), SOURCE, changed)

    Functions(str(tmp_path)).swap(str(path), SOURCE, changed)

    actual = [held[0](7), held[1].double, held[2](), module.outer(1)()]
    expected = {"plain": [6, 4, 2, 2], "double": [8, 6, 2, 2], "inner": [8, 4, 3, 3]}
    name = {"value + more": "plain", "2 * self.size": "double", "value + 1": "inner"}[before]
    assert actual == expected[name]


@pytest.mark.parametrize("before", ["LIMIT = 5", "more=1", "size = 2", "outer(1)"])
def test_import_time_change_is_detected_as_not_swappable(before: str) -> None:
    # Change the number at the end of `before`: "LIMIT = 9", or "outer(19)".
    changed = SOURCE.replace(before, before[:-1] + "9" + before[-1:] * (before[-1] == ")"))
    assert changed != SOURCE
    assert not only_functions_differ("changed.py", SOURCE, changed)


@pytest.mark.parametrize(
    ("codes", "slower", "expected"),
    [
        ([0], False, "survived"),
        ([1], False, "killed"),
        ([2], False, "killed"),
        ([None], False, "timeout"),
        ([None, 0], True, "survived"),
        ([None, 1], True, "killed"),
    ],
)
def test_timed_out_mutant_is_retried_if_baseline_is_slower(
    codes: list[int | None], slower: bool, expected: str
) -> None:
    """A mutant that times out gets another try if the baseline now justifies a longer limit.

    *codes* are the exit codes of the mutant's runs, where None is a timeout.  A fair limit is
    ``LEAST`` seconds plus ``TIMES`` the baseline's duration.  The baseline here takes no time, so
    *slower* is imitated by starting with a limit below ``LEAST``.
    """
    limits = []
    runs = iter(codes)

    def mutated(limit: float) -> int | None:
        limits.append(limit)
        return next(runs)

    actual, final_limit = verdict(mutated, lambda limit: 0, LEAST - 1 if slower else LEAST + TIMES)

    assert actual == expected and next(runs, "none left") == "none left"
    assert final_limit == limits[-1] and len(limits) == len(codes)


def test_failing_baseline_kills_no_mutants() -> None:
    with pytest.raises(SystemExit, match="fail in a process of their own, without any"):
        fair_limit(lambda limit: 1)


def test_results_are_recorded_target_by_target(tmp_path: Path) -> None:
    """A *target* is a part of the source; its new score replaces only its own earlier one.

    Of ``all`` its mutants, the ``chosen`` ones were tried, and ``late`` ones were killed by a
    timeout.
    """
    place = {"file": "pyboinc/x.py", "function": "f", "before": "a", "after": "b"}
    survivor: Any = SimpleNamespace(**place)
    score = Score("codec", all=50, chosen=10, late=1, alive=[survivor], seed=3)
    path = tmp_path / "results.json"
    record(Score("project", all=9, chosen=9, late=0, alive=[survivor], seed=None), path)
    record(Score("project", all=9, chosen=9, late=0, alive=[], seed=None), path)
    record(score, path)
    results = json.loads(path.read_text())
    assert [(name, entry["killed"], entry["survivors"]) for name, entry in results.items()] == [
        ("project", 9, []),
        ("codec", 9, [place]),
    ]
    assert "9 of 10 killed (1 by the time they took), 1 survive" in section(score)


def test_tests_of_any_line_cover_whole_statement() -> None:
    """``around`` gives the lines whose tests are run for a mutant in a given line.

    These are the lines of its statement, but only the first line of an ``if``.  A function's
    signature runs at import time, so the whole function stands in for it.
    """
    function = "def f(\n    a=1,\n):\n"
    statements = Statements(
        function + "    x = (\n        a\n    )\n    if x:\n        return 2\n    return 3\n"
    )
    places = {1: (1, 9), 2: (1, 9), 4: (4, 6), 5: (4, 6), 7: (7, 7), 8: (8, 8), 9: (9, 9)}
    assert {line: statements.around(line) for line in places} == places
