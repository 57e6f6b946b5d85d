"""Draws whether each job instance on a simulated host is right, wrong or an error."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
from numpy.typing import NDArray

from pyboinc_simulator.volunteers import draws
from pyboinc_simulator.volunteers.population import Population
from pyboinc_simulator.world.jobs import DecideEnd
from pyboinc_simulator.world.state_table import Event

# One numpy call costs as much as thousands of draws, so draw in large blocks.
_HOSTS_PER_DRAW = 64
_FIRST_INSTANCES = 192
_LATER_INSTANCES = 512


class Reliability:
    """Draws the reports of hosts' instances in advance, from each host's error rates.

    Reports are returned as a bytearray of Event values in reverse order, ready for ``pop()``.  If
    *decide_end* is given, hosts call it instead.
    """

    def __init__(self, population: Population, decide_end: DecideEnd | None) -> None:
        self.decide_end = decide_end
        self._population = population

    def first_reports(self) -> Iterator[bytearray]:
        """Yield the reports of each host's first instances."""
        size = self._population.size
        count = _FIRST_INSTANCES if self.decide_end is None else 0
        for start in range(0, size, _HOSTS_PER_DRAW):
            hosts = np.arange(start, min(start + _HOSTS_PER_DRAW, size))
            yield from map(bytearray, self._draw(hosts, 0, count))

    def later_reports(self, host: int, first: int) -> bytearray:
        """Return the next block of reports for *host*, starting at its instance number *first*."""
        return bytearray(self._draw(np.array([host]), first, _LATER_INSTANCES))

    def _draw(self, hosts: NDArray[np.int64], first: int, count: int) -> NDArray[np.uint8]:
        """Return a row of *count* reports for each of *hosts*."""
        population, rows = self._population, hosts[:, np.newaxis]
        streams = draws.streams(population.seed, rows, draws.ERROR)
        chances = draws.uniforms(streams, np.arange(first, first + count)[::-1])
        error_rate, wrong_rate = population.error_rate[rows], population.wrong_rate[rows]
        reports = np.full(chances.shape, Event.RIGHT, np.uint8)
        reports[chances < error_rate + (1.0 - error_rate) * wrong_rate] = Event.WRONG
        reports[chances < error_rate] = Event.ERROR
        return reports
