"""A population of simulated hosts, stored as one numpy array (column) per property.

A :class:`HostGroup` describes similar hosts by distributions.  :class:`Population` samples groups
from a seed, at a million hosts in a second or two.  A host's properties depend only on the seed,
its number and its own group.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from pyboinc.errors import ConfigurationError
from pyboinc.faults.distributions import Distribution, constant
from pyboinc_simulator.volunteers import draws
from pyboinc_simulator.volunteers.availability import (
    DAY,
    TICKS_PER_SECOND,
    AlwaysUp,
    Availability,
    AvailabilityModel,
    HostTraces,
)
from pyboinc_simulator.volunteers.draws import FloatArray

GIGA = 1e9
ZERO, ONE, FIVE, INFINITE = map(constant, (0.0, 1.0, 5.0, math.inf))
ALWAYS = AlwaysUp()

MAX_HOSTS = 10_000_000
"""The largest population: more hosts than BOINC has ever had, and about 1 GB of arrays."""


@dataclass(frozen=True)
class HostGroup:
    """A group of hosts: how many, and the distributions of their properties.

    * ``speed_gflops``: the speed of one core; ``cores``: their number, rounded to an integer;
    * ``availability``: when the hosts are switched on;
    * ``joining_days``: when a host joins; ``lifetime_days``: how long it stays after that;
    * ``error_rate``: the probability that an instance ends in a client error; ``wrong_rate``: that
      the output of an instance without an error is wrong.  Both are drawn once for each host, so
      some hosts are good and some are bad;
    * ``downstream``, ``upstream`` (bytes/s) and ``latency`` (s) of the host's own connection.
    """

    count: int = 0
    speed_gflops: Distribution = FIVE
    cores: Distribution = ONE
    availability: AvailabilityModel | HostTraces = ALWAYS
    joining_days: Distribution = ZERO
    lifetime_days: Distribution = INFINITE
    error_rate: Distribution = ZERO
    wrong_rate: Distribution = ZERO
    downstream: Distribution = INFINITE
    upstream: Distribution = INFINITE
    latency: Distribution = ZERO


class Population:
    """The hosts of *groups*, sampled from *seed*.  Raises ``ConfigurationError`` if empty.

    Each array has one element per host.  ``flops`` is per core.  ``joins_at``, ``leaves_at`` and
    ``latency`` are in seconds, ``downstream`` and ``upstream`` in bytes per second.  ``leaves_at``
    and the bandwidths may be infinite.
    """

    flops: FloatArray
    cores: NDArray[np.int32]
    joins_at: FloatArray
    leaves_at: FloatArray
    error_rate: FloatArray
    wrong_rate: FloatArray
    downstream: FloatArray
    upstream: FloatArray
    latency: FloatArray

    def __init__(self, groups: Sequence[HostGroup], seed: int) -> None:
        self.seed = seed
        self.size = sum(group.count for group in groups)
        if not self.size:
            raise ConfigurationError("there are no hosts; say how many, as in --hosts 200")
        if self.size > MAX_HOSTS:
            raise ConfigurationError(
                f"{self.size} hosts are too many; at most {MAX_HOSTS} are possible"
            )
        self._first_hosts = np.cumsum([0] + [group.count for group in groups[:-1]])
        self._models = [group.availability for group in groups]
        columns = [
            _GroupDraws(group, seed, int(first)).columns()
            for group, first in zip(groups, self._first_hosts, strict=True)
            if group.count
        ]
        for name in columns[0]:
            setattr(self, name, np.concatenate([part[name] for part in columns]))

    def availability(self, host: int) -> Availability:
        """Return a new cursor over *host*'s up- and down-times, positioned at its join time."""
        group = 0
        if len(self._models) > 1:
            group = int(np.searchsorted(self._first_hosts, host, "right")) - 1
        model = self._models[group]
        if isinstance(model, HostTraces):
            model = model.of_host(host - int(self._first_hosts[group]))
        stream = draws.stream(self.seed, host, draws.UP)
        joins_at, leaves_at = float(self.joins_at[host]), float(self.leaves_at[host])
        return Availability(model, stream, joins_at, leaves_at)


class _GroupDraws:
    """Draws the columns of one group, whose hosts are numbered from *first*."""

    def __init__(self, group: HostGroup, seed: int, first: int) -> None:
        self.group, self.seed = group, seed
        self.hosts = np.arange(first, first + group.count)

    def columns(self) -> dict[str, NDArray[np.float64] | NDArray[np.int32]]:
        group = self.group
        joins_at = self._round_to_ticks(self._draw(group.joining_days, draws.JOINING) * DAY)
        lifetime = self._draw(group.lifetime_days, draws.LIFETIME) * DAY
        # Round to 1,000 FLOPS, to hide last-bit differences between platforms' logarithms.
        kiloflops = np.rint(self._draw(group.speed_gflops, draws.SPEED) * 1e6)
        cores = np.rint(self._draw(group.cores, draws.CORES))
        return {
            "flops": np.maximum(kiloflops, 1) * 1e3,
            "cores": np.maximum(cores, 1).astype(np.int32),
            "joins_at": joins_at,
            "leaves_at": self._round_to_ticks(joins_at + lifetime),
            "error_rate": self._draw(group.error_rate, draws.RELIABILITY, 0).clip(0, 1),
            "wrong_rate": self._draw(group.wrong_rate, draws.RELIABILITY, 1).clip(0, 1),
            "downstream": self._draw(group.downstream, draws.CONNECTION, 0),
            "upstream": self._draw(group.upstream, draws.CONNECTION, 1),
            "latency": self._draw(group.latency, draws.CONNECTION, 2),
        }

    def _draw(self, distribution: Distribution, purpose: int, n: int = 0) -> FloatArray:
        if distribution.family == "constant":  # the common case
            return np.full(len(self.hosts), distribution.quantile(0.0))
        drawn = draws.uniforms(draws.streams(self.seed, self.hosts, purpose), n)
        # Avoid numpy's functions here: their last bit differs from machine to machine.
        return np.fromiter(map(distribution.quantile, drawn.tolist()), np.float64, len(drawn))

    def _round_to_ticks(self, times: FloatArray) -> FloatArray:
        return np.floor(np.maximum(times, 0) * TICKS_PER_SECOND) / TICKS_PER_SECOND
