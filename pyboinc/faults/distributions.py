"""Probability distributions, and the short notation in which users write them.

::

    3.5                         a constant
    uniform:LOW,HIGH
    exponential:MEAN
    weibull:SHAPE,SCALE         with a shape below 1: many short values, and a few very long ones
    lognormal:MU,SIGMA          the natural logarithm is normal
    normal:MEAN,DEVIATION
    gamma:SHAPE,SCALE
    hyperexponential:P,RATE,... exponential with the mean 1 / RATE, with the probability P
    empirical:U=VALUE,...       measured quantiles, from 0=SMALLEST to 1=LARGEST

The notation is used for result delays (``--latency``) and the properties of simulated hosts.  To
sample, call :meth:`Distribution.quantile` with a number from :mod:`pyboinc.faults.draws`.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cache
from typing import NamedTuple

from pyboinc.errors import ConfigurationError
from pyboinc.printed import pluralize
from pyboinc.typed.quantities import Units, parse_number
from pyboinc.typed.spelling import suggest_name

_NO_UNITS: Units = {}

_ALMOST_ZERO = 2.0**-54
"""Substitutes for a draw of 0, whose quantile may be infinite; all other draws are larger."""


@cache
def _standard_normal() -> Callable[[float], float]:
    from statistics import NormalDist  # slow to import, and rarely needed

    return NormalDist().inv_cdf


def _constant_quantile(u: float, value: float) -> float:
    return value


def _uniform_quantile(u: float, low: float, high: float) -> float:
    return low + (high - low) * u


def _exponential_quantile(u: float, mean: float) -> float:
    return -mean * math.log1p(-u)


def _weibull_quantile(u: float, shape: float, scale: float) -> float:
    return scale * math.pow(-math.log1p(-u), 1 / shape)


def _lognormal_quantile(u: float, mu: float, sigma: float) -> float:
    return math.exp(_normal_quantile(u, mu, sigma))


def _normal_quantile(u: float, mean: float, deviation: float) -> float:
    return mean + deviation * _standard_normal()(u if u > _ALMOST_ZERO else _ALMOST_ZERO)


def _gamma_quantile(u: float, shape: float, scale: float) -> float:
    return scale * _gamma_table(shape).quantile(u)


def _hyperexponential_quantile(u: float, *phases: float) -> float:
    return _hyperexponential_table(phases).quantile(u)


def _empirical_quantile(u: float, *points: float) -> float:
    """Interpolate linearly in *points*, which alternate between shares and values."""
    shares, values = points[::2], points[1::2]
    above = bisect_right(shares, u)
    if above == len(shares):
        return values[-1]
    u0, u1 = shares[above - 1], shares[above]
    value0, value1 = values[above - 1], values[above]
    return value0 + (value1 - value0) * (u - u0) / (u1 - u0)


_ANY_NUMBER = (-math.inf, math.inf)
_NOT_NEGATIVE = (0.0, 1e12)
_POSITIVE = (math.ulp(0.0), 1e12)


class _Family(NamedTuple):
    """A family of distributions: its *quantile* function, and the range of each parameter."""

    quantile: Callable[..., float]
    ranges: Mapping[str, tuple[float, float]]


_FAMILIES = {
    "constant": _Family(_constant_quantile, {"value": _ANY_NUMBER}),
    "uniform": _Family(_uniform_quantile, {"low": _ANY_NUMBER, "high": _ANY_NUMBER}),
    "exponential": _Family(_exponential_quantile, {"mean": _NOT_NEGATIVE}),
    "weibull": _Family(_weibull_quantile, {"shape": _POSITIVE, "scale": _POSITIVE}),
    "lognormal": _Family(_lognormal_quantile, {"mu": (-50.0, 50.0), "sigma": _NOT_NEGATIVE}),
    "normal": _Family(_normal_quantile, {"mean": _ANY_NUMBER, "deviation": _NOT_NEGATIVE}),
    "gamma": _Family(_gamma_quantile, {"shape": (0.05, 50.0), "scale": _POSITIVE}),
    # These two take any number of pairs of parameters.
    "hyperexponential": _Family(_hyperexponential_quantile, {}),
    "empirical": _Family(_empirical_quantile, {}),
}

_UNITLESS_FAMILIES = {"lognormal", "hyperexponential"}
"""Families whose parameters are not in the unit of the values."""


@dataclass(frozen=True)
class Distribution:
    """A probability distribution whose values are clamped to the range *low* to *high*.

    Raises ``ConfigurationError`` if the family or its parameters are invalid.
    """

    family: str
    parameters: tuple[float, ...]
    low: float = -math.inf
    high: float = math.inf

    def __post_init__(self) -> None:
        if self.family not in _FAMILIES:
            raise ConfigurationError(
                f"there is no distribution {self.family!r}; {suggest_name(self.family, _FAMILIES)}"
            )
        if self.family == "hyperexponential":
            _check_phases(self.parameters)
        elif self.family == "empirical":
            _check_quantiles(self.parameters)
        else:
            _check_parameters(self.family, self.parameters)

    def __str__(self) -> str:
        numbers = [repr(float(number)).removesuffix(".0") for number in self.parameters]
        if self.family == "constant":
            return numbers[0]
        if self.family == "empirical":
            pairs = zip(numbers[::2], numbers[1::2], strict=True)
            numbers = [f"{share}={value}" for share, value in pairs]
        return f"{self.family}:{','.join(numbers)}"

    def quantile(self, u: float) -> float:
        """Return the quantile at *u* in [0, 1), that is, the inverse of the CDF."""
        try:
            value = _FAMILIES[self.family].quantile(u, *self.parameters)
        except OverflowError:
            value = math.inf
        if value < self.low:
            return self.low
        return self.high if value > self.high else value

    def clipped(self, low: float, high: float) -> Distribution:
        """Return the same distribution, with no value below *low* or above *high*."""
        return replace(self, low=max(low, self.low), high=min(high, self.high))


def constant(value: float) -> Distribution:
    """Return the distribution whose values are all the same."""
    return Distribution("constant", (value,))


def exponential(mean: float) -> Distribution:
    """Return the exponential distribution with this *mean*."""
    return Distribution("exponential", (mean,))


def _check_parameters(family: str, parameters: tuple[float, ...]) -> None:
    ranges = _FAMILIES[family].ranges
    if len(parameters) != len(ranges):
        raise ConfigurationError(
            f"{family} takes {pluralize(len(ranges), 'number')}"
            f" ({', '.join(ranges)}), not {len(parameters)}; write decimals with a point"
        )
    for (name, (min_value, max_value)), value in zip(ranges.items(), parameters, strict=True):
        if not min_value <= value <= max_value:  # also rejects NaN
            lower = "above 0" if min_value == _POSITIVE[0] else f"from {min_value:g}"
            raise ConfigurationError(
                f"{family}: {name} can not be {value:g}; give a number {lower} to {max_value:g}"
            )
    if family == "uniform" and parameters[0] > parameters[1]:
        raise ConfigurationError(
            f"uniform: low ({parameters[0]:g}) is above high ({parameters[1]:g}); swap them"
        )


def _check_phases(phases: tuple[float, ...]) -> None:
    if len(phases) % 2:
        raise ConfigurationError("hyperexponential: each probability needs its rate")
    total = math.fsum(phases[::2])
    if abs(total - 1) > 1e-6 or min(phases[::2]) < 0:
        raise ConfigurationError(
            f"hyperexponential: the probabilities add up to {total:g}; they must make 1"
        )
    for rate in phases[1::2]:
        if not 0 < rate <= _POSITIVE[1]:
            raise ConfigurationError(
                f"hyperexponential: rate can not be {rate:g}; give a number above 0"
            )


def _check_quantiles(points: tuple[float, ...]) -> None:
    shares, values = list(points[::2]), list(points[1::2])
    is_rising = shares == sorted(set(shares)) and values == sorted(values)
    if len(shares) < 2 or not is_rising or (shares[0], shares[-1]) != (0, 1):
        raise ConfigurationError(
            "empirical: give quantiles that rise, from 0=SMALLEST to 1=LARGEST,"
            " as in empirical:0=1,0.5=4,1=64"
        )


# Parsing.


def parse(text: str, units: Units = _NO_UNITS) -> Distribution:
    """Parse *text* as a distribution; its numbers may end in one of the *units*."""
    return Distribution(*read_family(text, units))


def read_family(text: str, units: Units) -> tuple[str, tuple[float, ...]]:
    """Split *text* into family and parameters; a bare number is a constant.

    Raises ``ConfigurationError`` if anything but numbers follows the name.
    """
    family, colon, rest = text.strip().partition(":")
    if not colon:
        family, rest = "constant", family
    family = family.strip().lower()
    if family == "fixed":  # an alias used in host description files
        family = "constant"
    # In a bare number a comma is a decimal comma, not a separator: 0,5 means 0.5.
    separator = "," if colon and ";" not in rest else ";"
    parts = rest.split(separator)
    if family == "empirical":
        points = []
        for part in parts:
            share, _, value = part.partition("=")
            points += [_read_number(text, share, _NO_UNITS), _read_number(text, value, units)]
        return family, tuple(points)
    if family in _UNITLESS_FAMILIES:
        units = _NO_UNITS
    return family, tuple(_read_number(text, part, units) for part in parts)


def _read_number(text: str, part: str, units: Units) -> float:
    part = part.strip()
    where = "" if part == text.strip() else f"{text!r}: "
    try:
        number = parse_number(part, units)
    except ValueError as error:
        raise ConfigurationError(f"{where}{part!r} {error}") from None
    if number is None or not math.isfinite(number):
        raise ConfigurationError(
            f"{where}{part!r} is not a number; write for example 3.5, uniform:1,4 or exponential:2"
        )
    return float(number)


# Quantiles that have no closed form.


class _QuantileTable:
    """Inverts a CDF F by interpolating in a table of its cumulative hazard, -log(1 - F(x)).

    The error is below 1e-4.  Both axes are logarithmic, which makes a power-law start and an
    exponential tail nearly straight, so values outside the table are extrapolated linearly.
    """

    STEP = 0.02

    def __init__(self, hazard: Callable[[float], float], low: float, high: float) -> None:
        count = math.ceil(math.log(high / low) / self.STEP) + 1
        self.log_values = [math.log(low) + i * self.STEP for i in range(count)]
        self.log_hazards = [math.log(hazard(math.exp(log_x))) for log_x in self.log_values]

    def quantile(self, u: float) -> float:
        log_hazard = math.log(-math.log1p(-max(u, _ALMOST_ZERO)))
        index = min(max(bisect_right(self.log_hazards, log_hazard), 1), len(self.log_hazards) - 1)
        below, above = self.log_hazards[index - 1], self.log_hazards[index]
        offset = self.STEP * (log_hazard - below) / (above - below)
        return math.exp(self.log_values[index - 1] + offset)


@cache
def _gamma_table(shape: float) -> _QuantileTable:
    # Below the table's range the CDF is a power of x; above the range it rounds to 1.
    return _QuantileTable(lambda x: _gamma_hazard(shape, x), min(1e-4, shape / 1e3), 50 + 4 * shape)


def _gamma_hazard(shape: float, x: float) -> float:
    """-log(Q(shape, x)), where Q is the regularised upper incomplete gamma function."""
    factor = shape * math.log(x) - x - math.lgamma(shape)
    if x < shape + 1:  # the series of P = 1 - Q
        term = total = 1 / shape
        n = shape
        while term > total * 1e-15:
            n += 1
            term *= x / n
            total += term
        return -math.log1p(-total * math.exp(factor))
    value = 0.0  # the continued fraction of Q, evaluated from the innermost term outwards
    for n in range(200, 0, -1):
        value = n * (shape - n) / (x + 2 * n + 1 - shape + value)
    return math.log(x + 1 - shape + value) - factor


@cache
def _hyperexponential_table(phases: tuple[float, ...]) -> _QuantileTable:
    pairs = [(p, rate) for p, rate in zip(phases[::2], phases[1::2], strict=True) if p]

    def hazard(x: float) -> float:
        return -math.log1p(math.fsum(p * math.expm1(-rate * x) for p, rate in pairs))

    rates = [rate for _, rate in pairs]
    return _QuantileTable(hazard, 1e-4 / max(rates), 30 / min(rates))
