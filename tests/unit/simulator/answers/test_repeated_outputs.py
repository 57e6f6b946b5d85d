"""Jobs that repeat one sample are told from jobs that only share their data."""

from __future__ import annotations

import pytest
from pyboinc_simulator.answers.repeated_outputs import find_twin

CASES = {
    "equal": (["0.5", "0.5", "0.5", "0.5"], "", 1),
    "with the input": (["10 0.5", "20 0.5", "40 0.5", "80 0.5"], "", 1),
    "with a counter": (["run-1 0.5", "run-2 0.5", "run-3 0.5", "run-4 0.5"], "", 1),
    "with a duration": (["0.5 1.1", "0.5 1.4", "0.5 1.2", "0.5 1.3"], "0.5 1.7", 1),
    "replicates of two settings": (["0.5", "0.7", "0.5", "0.7"], "", 2),
    "smaller last job": (["0.5 0.6", "0.5 0.6", "0.5 0.6", "0.5"], "", 1),
    "sweep": (["0.5 1.1", "0.5 1.4", "0.5 1.2", "0.5 1.3"], "0.5 1.1", None),
    "sweep with a plateau": (["0.5", "0.9", "0.9", "0.9"], "", None),
    "other signs": (["0.5", "-0.5", "0.7", "-0.7"], "", None),
}


@pytest.mark.parametrize(("outputs", "repeat", "twin"), CASES.values(), ids=CASES)
def test_twin_of_the_first_job(outputs, repeat, twin):
    inputs = [["10"], ["20"], ["40"], ["80"]]
    assert find_twin(inputs, [[output] for output in outputs], [repeat]) == twin
