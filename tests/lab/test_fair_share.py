"""Who gets which computer of a lab."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pyboinc.lab.fair_share import FairShare, LabProgram

SECONDS = 20
"""Between two requests of a computer."""

HOUR = 3600


def shares(
    computers: Mapping[str, int], waiting: Callable[[int], list[LabProgram]], start: int, end: int
) -> tuple[Counter[str], dict[str, int]]:
    """What each person and program has of the cores from *start* on, and when it begins."""
    sharing, had, begun = FairShare(), Counter[str](), dict[str, int]()
    running: dict[str, list[LabProgram]] = {name: [] for name in computers}
    for now in range(0, end, SECONDS):
        for name, cores in computers.items():
            chosen = sharing.choose(name, cores, running[name], waiting(now), float(now))
            running[name] = [] if chosen is None else [chosen]
            if chosen is None:
                continue
            begun.setdefault(chosen.name, now)
            if now >= start:
                had[chosen.person] += cores
                had[chosen.name] += cores
    return had, begun


@settings(max_examples=4)
@given(
    st.lists(st.integers(1, 16), min_size=1, max_size=6),
    st.lists(st.integers(1, 3), min_size=2, max_size=4),
)
def test_users_get_equal_shares(cores: list[int], programs: list[int]) -> None:
    """Sharing: each person has the same, however many programs and whatever computers there are."""
    computers = {str(number): each for number, each in enumerate(cores)}
    waiting = [
        LabProgram(f"{person}-{n}", str(person))
        for person, number in enumerate(programs)
        for n in range(number)
    ]
    had, _ = shares(computers, lambda now: waiting, HOUR, 6 * HOUR)
    people = [had[str(person)] for person in range(len(programs))]
    assert max(people) < 1.1 * min(people)


def test_new_program_gets_next_available_host() -> None:
    """Sharing: ten programs that come one after the other each get the next computer that asks."""
    waiting = [LabProgram(str(n), "abc"[n % 3]) for n in range(10)]
    _, begun = shares({"x": 4, "y": 4}, lambda now: waiting[: 1 + now // 600], 0, 2 * HOUR)
    assert all(begun[str(n)] <= 600 * n + SECONDS for n in range(10))


def test_idle_user_accumulates_no_share() -> None:
    """Sharing: who comes back after hours without work gets half from then on, and not all."""
    ann, bob = LabProgram("1", "ann"), LabProgram("2", "bob")

    def waiting(now: int) -> list[LabProgram]:
        return [ann] if HOUR < now < 5 * HOUR else [ann, bob]

    had, _ = shares({"x": 2, "y": 2}, waiting, 5 * HOUR, 6 * HOUR)
    assert had["ann"] == pytest.approx(had["bob"], rel=0.1)


def test_idle_host_goes_to_first_user_with_work() -> None:
    """Sharing: it works for nobody, and for the first who comes."""
    sharing = FairShare()
    assert sharing.choose("x", 2, [], [], 0.0) is None
    assert sharing.choose("x", 2, [], [program := LabProgram("1", "ann")], 20.0) == program


def test_host_without_job_is_not_charged_to_user() -> None:
    """Sharing: who is chosen, but has no job for it, loses nothing; another program helps out."""
    sharing, waiting = FairShare(), [LabProgram("1", "ann"), LabProgram("2", "bob")]
    for now in range(0, HOUR, SECONDS):
        sharing.choose("x", 2, [waiting[1]], waiting, float(now))
    ann, bob = waiting
    assert sharing.choose("x", 2, [bob], waiting, float(HOUR)) == ann
    assert sharing.choose_fallback(ann, waiting) == bob
    assert sharing.choose_fallback(ann, [ann]) is None
