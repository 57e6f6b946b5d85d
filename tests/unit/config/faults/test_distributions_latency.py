"""Tests of `Latency`, the distribution of result delays that ``--latency`` specifies."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.config.faults.distributions import MAX_LATENCY_SECONDS, Latency
from pyboinc.config.faults.draws import uniform
from pyboinc.errors import ConfigurationError

SECONDS = st.floats(0, MAX_LATENCY_SECONDS)
POSITIVE = st.floats(1e-3, 1e6)
LATENCIES = st.one_of(
    st.builds(lambda a: Latency("constant", (a,)), SECONDS),
    st.builds(lambda a, b: Latency("uniform", (min(a, b), max(a, b))), SECONDS, SECONDS),
    st.builds(lambda a: Latency("exponential", (a,)), SECONDS),
    st.builds(lambda a, b: Latency("lognormal", (a, b)), st.floats(-50, 20), SECONDS),
    st.builds(lambda a, b: Latency("weibull", (a, b)), POSITIVE, POSITIVE),
)
UNIT_INTERVAL = st.floats(0, 1, exclude_max=True)


@pytest.mark.parametrize(
    ("text", "family", "parameters"),
    [
        ("0", "constant", (0.0,)),
        (" 2.5 ", "constant", (2.5,)),
        ("exponential:0.5", "exponential", (0.5,)),
        ("weibull:0.393,10670", "weibull", (0.393, 10670.0)),
        ("0.5s", "constant", (0.5,)),
        ("Uniform:1min,1h", "uniform", (60.0, 3600.0)),
    ],
)
def test_latency_is_parsed_from_seconds_or_unit(
    text: str, family: str, parameters: tuple[float, ...]
) -> None:
    assert Latency.parse(text) == Latency(family, parameters)


@given(LATENCIES)
def test_latency_text_round_trips(latency: Latency) -> None:
    assert Latency.parse(str(latency)) == latency


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("soon", "'soon' is not a number; write for example"),
        ("lognormal:1h,1", "'1h' is not a number"),
        ("-1", "a delay of -1 seconds is impossible; give 0 to 1,000,000,000"),
        ("40 years", "'40 years' is not a number"),
        ("2000 weeks", "a delay of 1.2096e\\+09 seconds is impossible"),
    ],
)
def test_invalid_latency_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        Latency.parse(text)


@given(LATENCIES, UNIT_INTERVAL, UNIT_INTERVAL)
def test_samples_are_finite_and_rise_with_the_quantile(
    latency: Latency, first_draw: float, second_draw: float
) -> None:
    low = latency.sample(min(first_draw, second_draw))
    high = latency.sample(max(first_draw, second_draw))

    assert 0 <= low <= high <= MAX_LATENCY_SECONDS


def test_delays_have_the_mean_of_their_distribution() -> None:
    latency = Latency.parse("exponential:0.5")

    total = sum(latency.sample(uniform(1, "latency", i)) for i in range(4_000))

    assert total / 4_000 == pytest.approx(0.5, rel=0.03)


def test_the_default_is_no_delay() -> None:
    assert Latency().sample(0.99) == 0
    assert str(Latency()) == "0"
