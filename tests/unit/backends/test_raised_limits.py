"""How far a default limit is raised on a BOINC project."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyboinc.backends.boinc.scheduling.raised_limits import RaisedLimits
from pyboinc.config.limits import Limits
from pyboinc.jobs.jobdir import JobDirectory


@pytest.mark.parametrize(
    ("hosts", "steps", "of_other_jobs"),
    [
        ([], [2e9, 8e9], 8e9),
        ([0.4e9], [], 0.5e9),
        ([12e9], [2e9, 8e9, 12e9], 12e9),
        ([1e9, 3e9, 20e9], [2e9, 3e9, 12e9, 20e9], 3e9),
    ],
)
def test_limit_grows_up_to_the_largest_host(
    tmp_path: Path, hosts: list[float], steps: list[float], of_other_jobs: float
) -> None:
    raised = RaisedLimits(JobDirectory(tmp_path))
    for count, size in enumerate(steps):
        raised.grow(0, count, "memory", hosts)
        assert raised.apply(0, Limits()) == Limits(memory=size)
    raised.grow(0, len(steps), "memory", hosts)
    assert raised.of_job(0, "memory").is_final
    assert raised.apply(1, Limits()).memory == of_other_jobs
    assert raised.apply(0, Limits(memory=1e8)).memory == 1e8
