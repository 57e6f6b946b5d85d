"""Computes the exact mean of a distribution, for tests that compare random samples with it."""

from __future__ import annotations

import math
from itertools import pairwise

from pyboinc.config.faults.distributions import Distribution


def mean(distribution: Distribution) -> float:
    """Return the mean of *distribution*, which must not be clipped."""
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
            return math.fsum(
                (low + high) / 2 * (end - start)
                for (start, low), (end, high) in pairwise(quantiles)
            )
    # For constant, exponential and normal distributions, the first parameter is the mean.
    return distribution.parameters[0]
