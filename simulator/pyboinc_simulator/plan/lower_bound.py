"""The least time in which given hosts could finish a batch, with no failure and no idle core."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from math import fsum, inf

from pyboinc_simulator.volunteers.population import Population

_STEPS_PER_CORE = 50
"""Uneven jobs are treated as divisible work, in this many steps: the bound is up to 2 % too low."""


def least_seconds(population: Population, job_flops: Sequence[float], quorum: int) -> float:
    """Return a lower bound for computing each of the jobs *quorum* times; it may be infinite."""
    largest = max(job_flops)
    first_ends = sorted(
        computer.availability.time_of_uptime(largest / computer.flops)
        for computer in population.computers()
    )
    largest_job = first_ends[min(quorum, population.size) - 1]
    if largest == min(job_flops):
        return max(largest_job, _time_of_pieces(population, largest, len(job_flops) * quorum))
    cores = int(population.cores.sum())
    piece = fsum(job_flops) * quorum / (_STEPS_PER_CORE * cores)
    # Each core may be most of the way through one more piece.
    return max(largest_job, _time_of_pieces(population, piece, (_STEPS_PER_CORE - 1) * cores))


def _time_of_pieces(population: Population, flops: float, count: int) -> float:
    """Return when the cores would have finished *count* pieces of work of this size."""
    computers = list(population.computers())
    ends = [
        (computer.availability.time_of_uptime(flops / computer.flops), computer.number, 1)
        for computer in computers
    ]
    heapq.heapify(ends)
    while True:
        time, number, done = ends[0]
        computer = computers[number]
        count -= computer.cores
        if count <= 0 or time == inf:
            return time
        computer.availability.advance_to(time)
        next_end = computer.availability.time_of_uptime((done + 1) * flops / computer.flops)
        heapq.heapreplace(ends, (next_end, number, done + 1))
