"""Tests the warning that all jobs of a slave draw the same random numbers."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from runs.masters import Workdir

from pyboinc.slave.seeds import seeds_record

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

CONSTANT_SEEDS = ["np.random.default_rng(1).random", "random.Random(1).random"]
VARYING_SEEDS = [
    "np.random.default_rng([1, number]).random",
    "np.random.rand",
]


@pytest.mark.parametrize(
    "draw", [*CONSTANT_SEEDS, "np.random.seed(1) or np.random.rand", *VARYING_SEEDS]
)
def test_jobs_drawing_same_numbers_trigger_warning(tmp_path: Path, draw: str) -> None:
    workdir = Workdir(tmp_path, {"app_slave.py": SLAVE.replace("DRAW", draw)})
    run = workdir.run()
    assert run.code == 0, run
    assert ("jobs draw the same random numbers" in run.stderr) == (draw not in VARYING_SEEDS), (
        run.stderr
    )


def test_an_unknown_seed_is_not_recorded() -> None:
    """A generator whose seed can't be read must be left out of the recorded seeds.

    A substitute for the seed, such as the generator's address, could be equal in two forked slaves,
    and would cause a false warning.
    """

    def count_seeds(_generator: object) -> int:
        return len(seeds_record(b"").splitlines())

    # This generator was seeded, but the bit generator of a RandomState does not keep its seed.
    with_unreadable_seed = np.random.Generator(np.random.RandomState(1)._bit_generator)
    # seeds_record() finds generators in the local variables of all its callers, such as the
    # argument `_generator`.  In a new thread, it can't also find those of this test or of pytest.
    with ThreadPoolExecutor(1) as thread:
        baseline, unknown, known = thread.map(
            count_seeds, [None, with_unreadable_seed, np.random.default_rng(1)]
        )
    assert (unknown, known) == (baseline, baseline + 1)
