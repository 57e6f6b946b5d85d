"""Tests of the notation for probability distributions, and of their quantile functions."""

from __future__ import annotations

import math
import re
from statistics import fmean

import pytest
from hypothesis import given
from hypothesis import strategies as st
from simulations.formulas import mean
from source import ROOT

from pyboinc.config.faults.distributions import Distribution, constant, exponential, parse
from pyboinc.errors import ConfigurationError
from pyboinc.utils.parsing.quantities import DAYS

MIXTURE = (0.338, 0.029, 0.390, 30.121, 0.272, 1.069)  # three pairs of probability and rate
TEXTS: dict[str, tuple[str, tuple[float, ...]]] = {
    "3.5": ("constant", (3.5,)),
    "uniform:1,3": ("uniform", (1, 3)),
    "exponential:5": ("exponential", (5,)),
    "weibull:0.8,2": ("weibull", (0.8, 2)),
    "lognormal:-0.5,0.8": ("lognormal", (-0.5, 0.8)),
    "normal:4,0.5": ("normal", (4, 0.5)),
    "gamma:0.357,43.652": ("gamma", (0.357, 43.652)),
    "gamma:7,2": ("gamma", (7, 2)),
    "hyperexponential:0.338,0.029,0.39,30.121,0.272,1.069": ("hyperexponential", MIXTURE),
    "empirical:0=1,0.5=4,1=64": ("empirical", (0, 1, 0.5, 4, 1, 64)),
}
"""An example of each notation, with the family and the parameters that it describes."""
each_distribution = pytest.mark.parametrize("text", TEXTS)
UNIT_INTERVAL = st.floats(0, 1, exclude_max=True)


@each_distribution
def test_every_documented_form_round_trips(text: str) -> None:
    assert parse(text) == Distribution(*TEXTS[text])
    assert str(parse(text)) == text


@pytest.mark.parametrize(
    ("text", "canonical_text"),
    [
        ("fixed:3.5", "3.5"),
        ("constant:3.5", "3.5"),
        (" Exponential: 2 weeks ", "exponential:14"),
        ("uniform:0,5;1,5", "uniform:0.5,1.5"),
        ("0,5", "0.5"),
        ("empirical:0=12h,1=1 week", "empirical:0=0.5,1=7"),
    ],
)
def test_units_and_decimal_commas_are_accepted(text: str, canonical_text: str) -> None:
    assert str(parse(text, DAYS)) == canonical_text


@each_distribution
def test_sample_mean_matches_formula(text: str) -> None:
    distribution = parse(text)
    sample_count = 20_000
    sample_mean = fmean(
        distribution.quantile((i + 0.5) / sample_count) for i in range(sample_count)
    )
    assert sample_mean == pytest.approx(mean(distribution), rel=2e-3)


@given(text=st.sampled_from(list(TEXTS)), first_draw=UNIT_INTERVAL, second_draw=UNIT_INTERVAL)
def test_quantiles_are_finite_and_monotonic(
    text: str, first_draw: float, second_draw: float
) -> None:
    distribution = parse(text)
    low = distribution.quantile(min(first_draw, second_draw))
    high = distribution.quantile(max(first_draw, second_draw))
    minimum = distribution.quantile(0)
    maximum = distribution.quantile(1 - 2**-53)
    assert -math.inf < minimum <= low <= high <= maximum < math.inf


def test_every_distribution_is_documented() -> None:
    document = (ROOT / "docs" / "configuration.md").read_text("utf-8")
    table = document.partition("| Syntax | Distribution |")[2]
    documented = re.findall(r"^\| `(\w+):", table, re.MULTILINE)
    assert sorted(documented) == sorted({family for family, _ in TEXTS.values()})


def hyperexponential_cdf(x: float) -> float:
    pairs = zip(MIXTURE[::2], MIXTURE[1::2], strict=True)
    return -math.fsum(p * math.expm1(-rate * x) for p, rate in pairs)


@pytest.mark.parametrize("x", [1e-6, 1e-3, 0.02, 0.5, 3, 20, 200, 900])
def test_the_hyperexponential_inverts_its_distribution_function(x: float) -> None:
    """The hyperexponential is a mixture of exponentials; its quantile must invert its CDF."""
    quantile = Distribution("hyperexponential", MIXTURE).quantile(hyperexponential_cdf(x))
    assert quantile == pytest.approx(x, 1e-4)


@pytest.mark.parametrize("u", [1e-6, 0.01, 0.3, 0.5, 0.9, 0.999, 1 - 1e-9])
def test_gamma_matches_known_special_cases(u: float) -> None:
    """Gamma is exponential for shape 1, a squared normal for 1/2, and has a simple CDF for 2."""
    assert parse("gamma:1,3").quantile(u) == pytest.approx(exponential(3).quantile(u), 1e-4)
    squared = parse("normal:0,1").quantile((1 + u) / 2) ** 2
    assert parse("gamma:0.5,2").quantile(u) == pytest.approx(squared, 2e-4)
    x = parse("gamma:2,1").quantile(u)
    assert math.exp(-x) * (1 + x) == pytest.approx(1 - u, rel=3e-3)


def test_clipped_values_stay_in_their_range() -> None:
    speeds = exponential(1 / 0.1734).clipped(0.07, 117.71)

    assert (speeds.quantile(0), speeds.quantile(1 - 2**-53)) == (0.07, 117.71)
    assert speeds.clipped(1, 1e9).quantile(1 - 2**-53) == 117.71
    assert speeds.clipped(0, 10) == exponential(1 / 0.1734).clipped(0.07, 10)
    assert constant(5).clipped(0, 1).quantile(0.5) == 1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("soon", "^'soon' is not a number; write for example 3.5, uniform:1,4 or"),
        ("uniform:a,2", "^'uniform:a,2': 'a' is not a number; write for example"),
        ("1,500", "^'1,500' can be 1.5 or 1500; write the one that is meant"),
        ("nan", "not a number"),
        ("inf", "not a number"),
        ("weibul:1,2", "no distribution 'weibul'; did you mean weibull"),
        ("uniform:1", r"takes 2 numbers \(low, high\), not 1"),
        ("exponential:1,2", r"takes 1 number \(mean\), not 2; write decimals with a point"),
        ("uniform:2,1", r"low \(2\) is above high \(1\); swap them"),
        ("exponential:-1", "mean cannot be -1; give a number from 0"),
        ("weibull:0,1", "shape cannot be 0; give a number above 0"),
        ("lognormal:51,1", "mu cannot be 51; give a number from -50 to 50"),
        ("lognormal:1,-1", "sigma cannot be -1"),
        ("normal:1,-1", "deviation cannot be -1"),
        ("gamma:0.01,1", "shape cannot be 0.01; give a number from 0.05"),
        ("hyperexponential:0.5,1,0.4,2", "add up to 0.9"),
        ("hyperexponential:0.5,1,0.5", "each probability needs its rate"),
        ("hyperexponential:0.5,1,0.5,0", "rate cannot be 0"),
        ("empirical:0=1", "quantiles that rise"),
        ("empirical:0=1,1", "'' is not a number"),
        ("empirical:0=1,0.5=0.5,1=2", "quantiles that rise"),
    ],
)
def test_invalid_distribution_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        parse(text)
