"""The means of distributions, from their parameters."""

from __future__ import annotations

import math
from itertools import pairwise

from pyboinc.faults.distributions import Distribution


def mean(distribution: Distribution) -> float:
    """The mean of all values of a distribution that is not clipped."""
    match distribution.family, distribution.parameters:
        case "uniform", (low, high):
            return (low + high) / 2
        case "weibull", (shape, scale):
            return scale * math.gamma(1 + 1 / shape)
        case "lognormal", (mu, sigma):
            return math.exp(mu + sigma**2 / 2)
        case "gamma", (shape, scale):
            return shape * scale
        case "hyperexponential", phases:
            return math.fsum(p / rate for p, rate in zip(phases[::2], phases[1::2], strict=True))
        case "empirical", points:
            quantiles = zip(points[::2], points[1::2], strict=True)
            return math.fsum((v + w) / 2 * (b - a) for (a, v), (b, w) in pairwise(quantiles))
    return distribution.parameters[0]  # constant, exponential and normal
