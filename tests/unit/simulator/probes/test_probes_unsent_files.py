"""A probe copies only a bounded part of the user's directory."""

from itertools import count

from pyboinc_simulator.probes.unsent_files import MAX_BYTES, choose_entries


def test_smallest_entries_are_copied_and_a_huge_one_is_not_listed_to_its_end() -> None:
    entries = {
        "large": iter([("large", MAX_BYTES)]),
        "endless": ((f"endless/{number}", 0) for number in count()),
        "empty": iter([]),
        "small": iter([("small/a", 1), ("small/b", 1)]),
    }
    assert choose_entries(entries) == ({"small": ["small/a", "small/b"]}, ["endless", "large"])
