"""Collections of jobs that take a few bytes for each job, because a batch may have a million.

Tuples and integers of Python would take hundreds of bytes for each.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from copy import deepcopy
from itertools import chain, groupby
from typing import NamedTuple

KINDS = ("out", "error")
"""What an outcome can be: the output of a job, or the report that it can not be done."""

_KIND_NUMBERS = {kind: number for number, kind in enumerate(KINDS)}
_NO_CALL = -1


class HandledOutcome(NamedTuple):
    """A handled outcome."""

    sequence: int
    """The number of its job."""
    kind: str
    calls_made: int
    """How many calls its handler made."""
    first_call: int
    """The number of the first of these calls."""


class HandledLog:
    """The handled outcomes in the recorded order: they take 32 bytes each."""

    def __init__(self) -> None:
        self._numbers = array("Q")  # the four fields of each outcome, with the kind as a number

    def append(self, sequence: int, kind: str, made: int, first: int) -> None:
        """Add an outcome; ``KeyError`` for an unknown kind, ``OverflowError`` for a number."""
        self._numbers += array("Q", (sequence, _KIND_NUMBERS[kind], made, first))

    def forget(self, sequences: Collection[int]) -> None:
        """Remove the outcomes of these jobs."""
        remaining = (outcome for outcome in self._rows() if outcome[0] not in sequences)
        self._numbers = array("Q", chain.from_iterable(remaining))

    @property
    def jobs(self) -> Sequence[int]:
        """The job of each outcome."""
        return self._numbers[::4]

    @property
    def failures(self) -> int:
        """How many of the outcomes are reports that a job can not be done."""
        return self._numbers[1::4].count(_KIND_NUMBERS["error"])

    def _rows(self) -> Iterator[tuple[int, int, int, int]]:
        numbers = iter(self._numbers)
        return zip(numbers, numbers, numbers, numbers, strict=True)

    def __len__(self) -> int:
        return len(self._numbers) // 4

    def __iter__(self) -> Iterator[HandledOutcome]:
        return (
            HandledOutcome(job, KINDS[kind], made, first) for job, kind, made, first in self._rows()
        )


class CallRange(NamedTuple):
    """Adjacent calls of one phase that are adjacent jobs: the first job, and how many."""

    phase: int
    job: int
    length: int


class ProgramCalls:
    """Which job each call of a program is, in the order of the calls.

    Call n is job n until the program is changed and makes its calls anew.  Then a call with the
    slave and input of an earlier job is that job, and no call may be left for some jobs.
    """

    def __init__(self) -> None:
        self._jobs = array("Q")  # by the number of the call
        self._phases = array("H")  # by the number of the call
        self._calls = array("q")  # by the number of the job
        self._calls_per_phase: Counter[int] = Counter()  # the number of calls, by their phase

    def __len__(self) -> int:
        return len(self._jobs)

    def add(self, job: int, phase: int, count: int = 1) -> None:
        """Append *count* calls, made in *phase*, that are *job* and the jobs after it."""
        first, end = len(self._jobs), job + count
        missing = end - len(self._calls)
        if missing > 0:
            self._calls.extend([_NO_CALL] * missing)
        self._calls[job:end] = array("q", range(first, first + count))
        self._jobs.extend(range(job, end))
        self._phases.extend([phase] * count)
        self._calls_per_phase[phase] += count

    def truncate(self, count: int) -> None:
        """Remove all calls but the first *count*."""
        for job in self._jobs[count:]:
            self._calls[job] = _NO_CALL
        self._calls_per_phase.subtract(self._phases[count:])
        del self._jobs[count:], self._phases[count:]

    def swap(self, call: int, other: int) -> None:
        """Let each of two calls of the same phase be the job that the other was."""
        jobs = self._jobs
        jobs[call], jobs[other] = jobs[other], jobs[call]
        self._calls[jobs[call]], self._calls[jobs[other]] = call, other

    def first_calls(self, count: int) -> ProgramCalls:
        """Return the first *count* calls."""
        calls = deepcopy(self)
        calls.truncate(count)
        return calls

    def job_of(self, call: int) -> int:
        """Return the job that call number *call* is."""
        return self._jobs[call]

    def jobs(self, first: int = 0, last: int | None = None) -> Sequence[int]:
        """Return the jobs that the calls *first* <= call < *last* are, or all from *first* on."""
        return self._jobs[first:last]

    def call_of(self, job: int) -> int | None:
        """Return which call *job* is, or None if the program does not call for it."""
        call = self._calls[job] if job < len(self._calls) else _NO_CALL
        return None if call == _NO_CALL else call

    def phase_of(self, job: int) -> int | None:
        """Return the phase (which pyboinc_master, from 1) that called for *job*, or None."""
        call = self.call_of(job)
        return None if call is None else self._phases[call]

    def count_up_to(self, phase: int) -> int:
        """Return how many calls were made in the phases up to *phase*."""
        return sum(count for number, count in self._calls_per_phase.items() if number <= phase)

    def jobs_up_to(self, phase: int) -> Iterator[int]:
        """Yield the jobs that were called for in the phases up to *phase*."""
        return (job for job, made in zip(self._jobs, self._phases, strict=True) if made <= phase)

    def ranges(self, first: int) -> Iterator[CallRange]:
        """Yield the calls from number *first* on, adjacent ones as one range."""
        while first < len(self._jobs):
            phase, job = self._phases[first], self._jobs[first]
            last = first + 1
            while (
                last < len(self._jobs)
                and self._phases[last] == phase
                and self._jobs[last] == job + last - first
            ):
                last += 1
            yield CallRange(phase, job, last - first)
            first = last


class JobSet:
    """A set of job numbers that takes a byte for each number up to the largest."""

    def __init__(self, jobs: Iterable[int] = ()) -> None:
        self._marks = bytearray()
        self._count = 0
        for job in jobs:
            self.add(job)

    def add(self, sequence: int) -> None:
        """Add a job."""
        missing = sequence + 1 - len(self._marks)
        if missing > 0:
            self._marks += bytes(missing)
        self._count += not self._marks[sequence]
        self._marks[sequence] = 1

    def __contains__(self, sequence: int) -> bool:
        return sequence < len(self._marks) and self._marks[sequence] == 1

    def __len__(self) -> int:
        return self._count


def as_ranges(jobs: Sequence[int]) -> list[list[int]]:
    """Return ascending job numbers as ranges ``[first, count]``, the form that ``run.json`` has."""
    runs = [list(run) for _, run in groupby(enumerate(jobs), lambda pair: pair[1] - pair[0])]
    return [[run[0][1], len(run)] for run in runs]


def jobs_in(ranges: Iterable[Sequence[int]]) -> Iterator[int]:
    """Yield the job numbers in ranges that :func:`as_ranges` made."""
    return (job for first, count in ranges for job in range(first, first + count))
