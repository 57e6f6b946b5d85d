"""Divides the computers equally among the people who have work.

A computer works for one program at a time, because BOINC's own resource shares take weeks to even
out.  Each person and each program is charged for the core seconds that their jobs use.  When a
computer polls the lab, it switches to the person with the lowest usage, unless the person it works
for has used only slightly more.

A fallback program supplies work when the chosen program has none or can't be reached.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

_LOOKAHEAD_SECONDS = 60.0
"""A *score* is past usage plus this many seconds for each core that is currently assigned."""

_MAX_CHARGED_SECONDS = 120.0
"""The most time charged per request; a computer that was silent for longer was switched off."""

_Usage = dict[str, float]
"""Core seconds, by name."""


class LabProgram(NamedTuple):
    """A program's unique name, and its owner."""

    name: str
    person: str


@dataclass(slots=True)
class LabComputer:
    """An office computer, as of its last request."""

    cores: int
    name: str = ""
    system: str = ""
    works_for: LabProgram | None = None
    running: Collection[LabProgram] = ()
    last_request: float = 0.0

    @property
    def programs(self) -> Collection[LabProgram]:
        """The programs whose jobs it is running or, if there are none, its assigned program."""
        return self.running or ([self.works_for] if self.works_for else [])


class FairShare:
    """Assigns computers to programs according to the past usage of each person and program."""

    def __init__(self) -> None:
        self.computers: dict[str, LabComputer] = {}
        self._person_usage: _Usage = {}
        self._program_usage: _Usage = {}
        """Only of programs that have had a computer."""
        self._previously_waiting: Sequence[LabProgram] = ()

    def choose(
        self,
        identity: str,
        cores: int,
        running: Collection[LabProgram],
        waiting: Sequence[LabProgram],
        now: float,
    ) -> LabProgram | None:
        """Record a computer's request, and assign it a program; None if no program has work.

        *running* lists the programs it is running now, *waiting* the programs with unsent jobs.
        """
        computer = self.computers.setdefault(identity, LabComputer(cores))
        seconds = min(now - computer.last_request, _MAX_CHARGED_SECONDS)
        computer.cores, computer.running, computer.last_request = cores, running, now
        for name, person in running:
            core_seconds = seconds * cores / len(running)
            self._program_usage[name] = self._program_usage.get(name, 0.0) + core_seconds
            self._person_usage[person] = self._person_usage.get(person, 0.0) + core_seconds
        self._level_returners(waiting)
        computer.works_for = self._start_new(waiting) or self._least_served(computer, waiting)
        return computer.works_for

    def choose_fallback(
        self, chosen: LabProgram | None, waiting: Sequence[LabProgram]
    ) -> LabProgram | None:
        """Return the program that a computer should ask if the *chosen* one has no job for it."""
        person_scores, _ = self._scores()
        others = [program for program in waiting if program != chosen]
        return min(others, key=lambda program: person_scores[program.person], default=None)

    def _level_returners(self, waiting: Sequence[LabProgram]) -> None:
        """Keep people and programs from building up credit while they have no work."""
        before, self._previously_waiting = self._previously_waiting, waiting
        people = {program.person for program in waiting}
        _level(self._person_usage, people, {program.person for program in before})
        programs = {program.name for program in waiting} & self._program_usage.keys()
        _level(self._program_usage, programs, {program.name for program in before})

    def _start_new(self, waiting: Sequence[LabProgram]) -> LabProgram | None:
        """Start the account of a program that has never had a computer, and return the program.

        Such a program comes first, so that its author soon sees whether it works.
        """
        usage = self._program_usage
        new = next((program for program in waiting if program.name not in usage), None)
        if new is not None:
            others = [usage[program.name] for program in waiting if program.name in usage]
            usage[new.name] = min(others, default=0.0)
        return new

    def _least_served(
        self, computer: LabComputer, waiting: Sequence[LabProgram]
    ) -> LabProgram | None:
        """Return the lowest-scoring program of the person with the lowest score."""
        if not waiting:
            return None
        person_scores, program_scores = self._scores()
        # Switching moves the computer's lookahead between two scores, so it counts twice.
        margin = 2 * computer.cores * _LOOKAHEAD_SECONDS
        current = computer.works_for if computer.works_for in waiting else None
        people = [program.person for program in waiting]
        person = _lowest(people, person_scores, current.person if current else None, margin)
        names = [program.name for program in waiting if program.person == person]
        name = _lowest(names, program_scores, current.name if current else None, margin)
        return LabProgram(name, person)

    def _scores(self) -> tuple[_Usage, _Usage]:
        """Return the scores of the people, and those of the programs."""
        people = defaultdict(float, self._person_usage)
        programs = defaultdict(float, self._program_usage)
        for computer in self.computers.values():
            if program := computer.works_for:
                people[program.person] += computer.cores * _LOOKAHEAD_SECONDS
                programs[program.name] += computer.cores * _LOOKAHEAD_SECONDS
        return people, programs


def _level(usage: _Usage, waiting: set[str], waiting_before: set[str]) -> None:
    """Raise the usage of names that have just begun to wait to the lowest of the others."""
    lowest = min((usage[name] for name in waiting & waiting_before), default=0.0)
    for name in waiting - waiting_before:
        usage[name] = max(usage.get(name, 0.0), lowest)


def _lowest(names: list[str], scores: _Usage, current: str | None, margin: float) -> str:
    """Return the name with the lowest score, or *current* if that is within the *margin*."""
    best = min(names, key=scores.__getitem__)
    if current in names and scores[current] - scores[best] <= margin:
        return current
    return best
