"""Tests how a lab shares its GPUs, and shows them."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from job_hosts.fake_client import GPU_SUSPENDED
from servers.lab_bench import finish_tasks, tasks_of

from pyboinc.config.limits import Limits
from pyboinc.lab.server.monitoring.dashboard import dashboard
from pyboinc.lab.server.monitoring.status_text import status_text
from pyboinc.pools.dispatch.call_grouper import capacity_by_host
from pyboinc.slave.gpus import NO_GPU_FILE


def test_people_get_equal_gpu_time_whatever_cores_they_use(bench):
    plain = bench.submit("ann", 40)
    used = {bench.submit(person, 10, gpus=1): 0 for person in ("ann", "bob")}
    client = bench.client(cpus=4, gpus=1)
    for _ in range(6):
        client.ask()
        assert len(tasks_of(plain, client)) == 3
        for batch in used:
            used[batch] += len(tasks_of(batch, client))
        finish_tasks(client, elapsed=600)
        bench.wait(600)
    assert list(used.values()) == [3, 3]


def test_computer_that_is_full_of_other_jobs_gets_gpu_jobs_and_shows_them(bench):
    bench.submit("bob", 20)
    client = bench.client(cpus=4, gpus=2)
    client.ask()
    batch = bench.submit("ann", 3, gpus=1)
    client.ask(seconds=0)
    bench.wait()
    assert len(tasks_of(batch, client)) == 2

    status = bench.status()
    assert [(each.busy_cores, each.busy_gpus) for each in status.people] == [(2, 2), (2, 0)]
    assert "4 of 4 (GPUs: 2 of 2)" in status_text(status, is_running=True)
    assert "<b>2 of 2</b>GPUs busy" in dashboard(status, Mock())


def test_first_gpu_job_hides_the_gpus_from_everybody_also_after_a_restart(bench):
    bench.submit("bob", 20)
    assert NO_GPU_FILE not in bench.client(gpus=1).ask()
    batch = bench.submit("ann", 1, gpus=1)
    assert NO_GPU_FILE in bench.client().ask()
    bench.administer("cancel", batch.id)
    bench.administer("delete", batch.id)
    bench.restart()
    assert NO_GPU_FILE in bench.client().ask()


def test_gpus_are_hidden_before_a_submitted_gpu_job_is_made(bench):
    batch = bench.submit("ann", 1)
    spool = batch.directory.spool
    (call,) = spool.calls(0, 1)
    spool.append(call.slave, call.bundle, 1, {"gpus": 1}, b"an input")
    spool.sync()
    bench.call(batch.backend.submit, 1, 2)
    assert NO_GPU_FILE in bench.client().ask()


def test_computer_with_a_suspended_gpu_gets_only_other_jobs(bench):
    bench.submit("ann", 1, gpus=1)
    plain = bench.submit("bob", 1)
    client = bench.client(cpus=4, gpus=1, more=GPU_SUSPENDED)
    client.ask()
    bench.wait()
    assert list(client.tasks) == tasks_of(plain, client)
    assert bench.status().computers[0].reason == "for bob; GPU computing is suspended"


@pytest.mark.parametrize(("gpus", "cores", "places"), [(0, 1, 12), (1, 1, 2), (1, 4, 1)])
def test_pool_counts_the_jobs_that_can_run_at_once(bench, gpus, cores, places):
    bench.client(cpus=4, gpus=2).ask()
    bench.client(cpus=8).ask()
    backend = bench.submit("ann", 1).backend
    assert sum(capacity_by_host(backend, Limits(gpus=gpus, cores=cores), since=0.0)) == places
