"""Sample the slope and the intercept of a line through measured points, by emcee."""

import emcee
import numpy as np

from pyboinc import Pool

X = np.array([0.5, 1.5, 2.5, 3.5, 4.5])
Y = np.array([1.9, 4.2, 5.8, 8.1, 10.0])
ERROR = 0.2


def log_probability(line):
    """The logarithm of how probable a line is, but for a constant."""
    slope, intercept = line
    return -0.5 * np.sum(((Y - slope * X - intercept) / ERROR) ** 2)


if __name__ == "__main__":
    np.random.seed(1)
    start = np.random.normal([2, 1], 0.1, size=(12, 2))
    with Pool() as pool:
        sampler = emcee.EnsembleSampler(12, 2, log_probability, pool=pool)
        sampler.run_mcmc(start, 6)
    slope, intercept = sampler.get_chain(discard=3, flat=True).mean(axis=0)
    print(f"slope {slope:.3f}, intercept {intercept:.3f}")
