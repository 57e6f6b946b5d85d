"""A line says so if all jobs of a slave draw the same random numbers."""

from __future__ import annotations

from pathlib import Path

import pytest
from masters import Place

SLAVE = """
import random
import numpy as np
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

def main():
    number = pyboinc_get_input().number
    draw = DRAW
    pyboinc_return_output(Output(number if draw() < 2 else 0))

main()
"""

SAME = ["np.random.default_rng(1).random", "random.Random(1).random"]
OTHERS = [
    "np.random.default_rng([1, number]).random",
    "np.random.rand",
]


@pytest.mark.parametrize("draw", [*SAME, "np.random.seed(1) or np.random.rand", *OTHERS])
def test_jobs_that_draw_the_same_numbers(tmp_path: Path, draw: str) -> None:
    """It is the seed that tells, wherever the generator is."""
    place = Place(tmp_path, {"app_slave.py": SLAVE.replace("DRAW", draw)})
    ran = place.run()
    assert ran.code == 0, ran
    assert ("jobs draw the same random numbers" in ran.stderr) == (draw not in OTHERS), ran.stderr
