"""Each row of the table of requirements reaches storage, comparison and the queue's key."""

from dataclasses import fields

import pytest

from pyboinc.config.limits import RESOURCE_LIMITS, Limits
from pyboinc.jobs.project import fit
from pyboinc.server.batch_database.records import WorkunitDetails
from pyboinc.server.scheduler.accounts_and_hosts import Host


def test_jobs_and_hosts_have_a_field_for_each_requirement():
    from_each_request = {"cores", "disk"}

    assert RESOURCE_LIMITS.keys() - {field.name for field in fields(WorkunitDetails)} == set()
    assert RESOURCE_LIMITS.keys() - {field.name for field in fields(Host)} == from_each_request


@pytest.mark.parametrize("name", RESOURCE_LIMITS)
def test_each_requirement_is_compared_and_separates_the_queue(name):
    needs = fit.needs_of(Limits(**dict.fromkeys(RESOURCE_LIMITS, 1)))
    less = needs | {name: 0}

    assert fit.HostComparison("pc", needs, needs).fits
    assert not fit.HostComparison("pc", needs, less).fits
    assert fit.find_shortage(1, [fit.HostComparison("pc", needs, less)]).resource == name
    assert fit.queue_key(needs) != fit.queue_key(less)
    assert fit.queue_key(needs, sorted_by=name) == fit.queue_key(less, sorted_by=name)


def test_gpu_memory_counts_only_with_a_gpu():
    assert fit.needs_of(Limits(gpu_memory=8e9)) == fit.needs_of(Limits())
