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
"""Scores count each assigned computer as this many seconds of work already done."""

_MAX_CHARGED_SECONDS = 120.0
"""The most time charged per request; a computer that was silent for longer was switched off."""


class Program(NamedTuple):
    """A program and its owner.  Both names are charged for the program's jobs."""

    name: str
    person: str


@dataclass(slots=True)
class Computer:
    """An office computer, as of its last request."""

    cores: int
    name: str = ""
    system: str = ""
    works_for: Program | None = None
    running: Collection[Program] = ()
    last_request: float = 0.0
    projects: Collection[str] = ()
    """The URLs of the projects that it was told to attach."""

    @property
    def programs(self) -> Collection[Program]:
        """The programs whose jobs the computer is running or, if none, its assigned program."""
        return self.running or ([self.works_for] if self.works_for is not None else [])


class FairShare:
    """Assigns computers to programs according to the past usage of each person and program."""

    def __init__(self) -> None:
        self.computers: dict[str, Computer] = {}
        self._usage: dict[str, float] = {}
        """Core seconds, by the name of a person or a program."""
        self._waiting: Sequence[Program] = ()

    def choose(
        self,
        identity: str,
        cores: int,
        running: Collection[Program],
        waiting: Sequence[Program],
        now: float,
    ) -> Program | None:
        """Return the program that a computer should work for; None if no program has work.

        *running* lists the programs it is running now, *waiting* the programs with unsent jobs.
        """
        computer = self.computers.setdefault(identity, Computer(cores))
        computer.cores = cores
        self._charge(computer, running, now)
        self._level_newcomers(waiting)
        computer.works_for = self._best_program(computer, waiting) if waiting else None
        return computer.works_for

    def choose_fallback(self, chosen: Program | None, waiting: Sequence[Program]) -> Program | None:
        """Return the program that a computer should ask if the *chosen* one has no job for it."""
        scores = self._scores()
        others = [program for program in waiting if program != chosen]
        return min(others, key=lambda program: scores[program.person], default=None)

    def _best_program(self, computer: Computer, waiting: Sequence[Program]) -> Program:
        """Choose the person with the lowest score, then that person's lowest-scoring program.

        A program that has never had a computer comes first, so that its author soon sees whether
        it works.
        """
        usages = [self._usage[program.name] for program in waiting if program.name in self._usage]
        for program in waiting:
            if program.name not in self._usage:
                self._usage[program.name] = min(usages, default=0.0)
                return program
        scores, margin = self._scores(), 2 * computer.cores * _LOOKAHEAD_SECONDS

        def lowest(names: Collection[str], current: str) -> str:
            """Return the name with the lowest score, or *current* if that is within the margin."""
            best = min(names, key=scores.__getitem__)
            is_close = current in names and scores[current] - scores[best] <= margin
            return current if is_close else best

        current = computer.works_for
        if current is None or current not in waiting:
            current = Program("", "")
        person = lowest([program.person for program in waiting], current.person)
        names = [program.name for program in waiting if program.person == person]
        return Program(lowest(names, current.name), person)

    def _scores(self) -> defaultdict[str, float]:
        """Return the usage of each name, plus what the computers assigned to it will add soon."""
        scores = defaultdict(float, self._usage)
        for computer in self.computers.values():
            for name in computer.works_for or ():
                scores[name] += computer.cores * _LOOKAHEAD_SECONDS
        return scores

    def _charge(self, computer: Computer, running: Collection[Program], now: float) -> None:
        """Charge the time since the computer's last request to the *running* programs."""
        seconds = min(now - computer.last_request, _MAX_CHARGED_SECONDS)
        computer.last_request, computer.running = now, running
        for program in running:
            core_seconds = seconds * computer.cores / len(running)
            for name in program:
                self._usage[name] = self._usage.get(name, 0.0) + core_seconds

    def _level_newcomers(self, waiting: Sequence[Program]) -> None:
        """Raise the usage of new or returning people and programs to the lowest active usage.

        This prevents anybody from building up credit while idle.
        """
        already_waiting = {name for program in self._waiting for name in program}
        self._waiting = waiting
        people = {program.person for program in waiting}
        programs = {program.name for program in waiting if program.name in self._usage}
        for names in (people, programs):
            lowest = min((self._usage[name] for name in names & already_waiting), default=0.0)
            for name in names - already_waiting:
                self._usage[name] = max(self._usage.get(name, 0.0), lowest)
