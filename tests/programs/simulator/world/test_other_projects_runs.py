"""Over many seeds, a project waits for other projects' jobs, and gets its resource share.

The quick tests are in ``test_other_projects.py``.
"""

from dataclasses import replace
from statistics import fmean

import pytest
from pyboinc_simulator.volunteers.availability import HOUR
from simulations.plans import SHARED, durations, for_all_schedulers

from pyboinc.config.faults.distributions import constant


@for_all_schedulers
def test_job_waits_for_the_end_of_another_projects_job(scheduler):
    group = replace(SHARED, other_job_hours=constant(0.2))
    waits = [seconds - 60 for seconds in durations(group, 1, 60, scheduler)]
    assert max(waits) < 0.3 * HOUR + 90
    assert fmean(waits) == pytest.approx(0.11 * HOUR, rel=0.3)


def test_project_with_a_tiny_share_gets_a_core_at_first():
    assert max(durations(replace(SHARED, resource_share=constant(0.01)), 1, 60)) < 1.1 * HOUR


@pytest.mark.parametrize("scheduler", ["served", "stock"])
@pytest.mark.parametrize("share", [0.25, 0.5])
def test_project_gets_its_resource_share_in_the_long_run(share, scheduler):
    group = replace(SHARED, cores=constant(4), resource_share=constant(share))

    def hours_for(jobs):
        return durations(group, jobs, HOUR, scheduler, seeds=1)[0] / HOUR

    assert hours_for(200) < 52, "its recent credit is low at first"
    assert 1000 / (hours_for(2500) - hours_for(1500)) == pytest.approx(4 * share, rel=0.1)
