"""Divides the tests into two tiers, by their marks and their measured durations.

``make tiers`` measures the tests that are not marked ``slow``, and writes the names of the costly
ones to ``tests/costly.txt``.  A test function counts as a whole, with all its cases.

The tests in ``tests/sweep_only.txt`` are in neither tier.  They get the mark ``sweep``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable
from statistics import mean

from source import TESTS

COSTLY_FILE = TESTS / "costly.txt"
SWEEP_ONLY_FILE = TESTS / "sweep_only.txt"

MAX_SECONDS = 0.1
"""A function whose cases take longer on average, with their fixtures, is in the second tier."""

_HEADER = f"# Written by `make tiers`: the tests that take more than {MAX_SECONDS} s.\n"


def function_of(node_id: str) -> str:
    """Return a test's ID without its parameters."""
    return node_id.partition("[")[0]


def is_listed(node_id: str, names: Container[str]) -> bool:
    """Return whether *names* has this case of a test, or its whole function."""
    return node_id in names or function_of(node_id) in names


def is_in_first_tier(node_id: str, marks: Container[str], costly: Container[str]) -> bool:
    if "sweep" in marks:
        return False
    return "smoke" in marks or not ("slow" in marks or function_of(node_id) in costly)


def find_costly(durations: Iterable[tuple[str, float]]) -> list[str]:
    """Return the costly functions, given a test's ID and the seconds for each of its phases."""
    seconds = defaultdict(lambda: defaultdict(float))
    for node_id, duration in durations:
        seconds[function_of(node_id)][node_id] += duration
    return sorted(name for name, cases in seconds.items() if mean(cases.values()) > MAX_SECONDS)


def load_costly() -> set[str]:
    return set(COSTLY_FILE.read_text().removeprefix(_HEADER).splitlines())


def load_sweep_only() -> set[str]:
    lines = SWEEP_ONLY_FILE.read_text("utf-8").splitlines()
    return {line for line in lines if not line.startswith("#")}


def save_costly(names: Iterable[str]) -> None:
    COSTLY_FILE.write_text(_HEADER + "".join(f"{name}\n" for name in names))
