"""The ``latency`` setting: how long results take to come back from hosts."""

from __future__ import annotations

from pyboinc.errors import ConfigurationError
from pyboinc.faults.distributions import Distribution, split_notation
from pyboinc.typed.quantities import SECONDS

#: No delay is longer than this (seconds, about 30 years), whatever the distribution says.
MAX_LATENCY_SECONDS = 1e9


class Latency(Distribution):
    """The distribution of a result's delay in seconds; :meth:`parse` reads its ``str()`` back."""

    def __init__(self, family: str = "constant", parameters: tuple[float, ...] = (0.0,)) -> None:
        super().__init__(family, parameters, 0.0, MAX_LATENCY_SECONDS)
        low_quantile = Distribution(family, parameters).quantile(0.01)
        if not 0 <= low_quantile <= MAX_LATENCY_SECONDS:
            raise ConfigurationError(
                f"a delay of {low_quantile:g} seconds is impossible; give 0 to"
                f" {MAX_LATENCY_SECONDS:,.0f}"
            )

    @classmethod
    def parse(cls, text: str) -> Latency:
        """The delay that *text* describes, in seconds or with a unit of time."""
        return cls(*split_notation(text, SECONDS))

    def sample(self, u: float) -> float:
        """The delay in seconds at quantile *u* (in [0, 1)).

        Rounded to a microsecond, so that platform differences in ``log`` don't change the result.
        """
        return round(self.quantile(u), 6)
