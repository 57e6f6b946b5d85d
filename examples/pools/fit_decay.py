"""Fit the half-life and the background of a radioactive sample to counts, by SciPy."""

import math

from scipy.optimize import differential_evolution

from pyboinc import ProcessPoolExecutor

HOURS = range(0, 48, 4)
COUNTS = [1012, 822, 640, 529, 426, 338, 285, 240, 199, 171, 151, 138]


def misfit(parameters):
    """How far a decay with these parameters is from what was counted."""
    half_life, start, background = parameters
    expected = [start * 2 ** (-hour / half_life) + background for hour in HOURS]
    return math.fsum((c - e) ** 2 / e for c, e in zip(COUNTS, expected, strict=True))


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        fit = differential_evolution(
            misfit,
            bounds=[(5, 20), (500, 1500), (0, 200)],
            workers=pool.map,
            updating="deferred",
            polish=False,
            popsize=5,
            maxiter=5,
            seed=1,
        )
    half_life, start, background = fit.x
    print(f"half-life {half_life:.1f} h, {start:.0f} counts, and {background:.0f} of background")
    print(f"misfit {fit.fun:.2f} after {fit.nfev} calls")
