"""Tests how a served project divides its hosts between GPU jobs and other jobs."""

from __future__ import annotations

from dataclasses import replace

import pytest
from job_hosts.fake_client import GPU_SUSPENDED, NVIDIA
from servers.served_bench import LARGE_FILE, ServedBench, output

from pyboinc.config.limits import Limits
from pyboinc.server.batch.job_maker import change_limits
from pyboinc.server.batch_database.records import workunit_id
from pyboinc.slave.gpus import NO_GPU_FILE

AMD = NVIDIA.format(count=1).replace("coproc_cuda", "coproc_ati")
WITHOUT_CUDA = NVIDIA.format(count=1).replace("<have_cuda>1", "<have_cuda>0")
NOT_ASKING = NVIDIA.format(count=1).replace("<req_secs>1000", "<req_secs>0")


@pytest.fixture
def bench(tmp_path):
    return ServedBench(tmp_path, clients=2)


def wait(bench, seconds, *clients):
    for _ in range(seconds // 10):
        bench.jobs._clock_offset += 10
        for client in clients:
            client.ask()
        bench.work.review()


def sequences(client):
    return sorted(task.sequence for task in client.tasks.values())


@pytest.mark.parametrize(
    ("cpus", "gpus", "cores", "expected"),
    [
        (4, 0, 1, [0, 1, 2, 3]),
        (4, 2, 1, [0, 1, 10, 11]),
        (4, 1, 3, [0, 10]),
        (4, 2, 3, [0, 10]),
        (2, 2, 1, [10, 11]),
        (1, 2, 1, [10]),
    ],
)
def test_gpu_jobs_go_first_and_others_fill_the_remaining_cores(bench, cpus, gpus, cores, expected):
    bench.create(10, fpops=1e13)
    bench.create(10, fpops=1e13, gpus=1, cores=cores)
    client = bench.client(cpus=cpus, gpus=gpus)
    wait(bench, 20, client)
    assert sequences(client) == expected
    assert bench.counts().running == len(expected)

    bench.reopen()
    wait(bench, 10, client)
    assert sequences(client) == expected
    assert bench.jobs.store.host_gpus(since=0.0) == ({"boinc-1": gpus} if gpus else {})


@pytest.mark.parametrize(("cores", "plan_class"), [(1, "cuda"), (3, "cuda_mt3")])
def test_client_that_wants_only_gpu_work_is_told_what_to_reserve(bench, cores, plan_class):
    bench.create(gpus=1, cores=cores)
    bench.create()
    client = bench.client(cpus=4, gpus=1)
    reply = client.ask(seconds=0)
    assert sequences(client) == [0]
    assert reply.count(f"<plan_class>{plan_class}</plan_class>") == 2
    assert f"{cores}</avg_ncpus>\n<coproc>\n<type>NVIDIA</type>\n<count>1</count>" in reply
    assert NO_GPU_FILE not in reply


def test_gpus_are_hidden_only_once_the_batch_has_a_gpu_job(bench):
    bench.create()
    assert NO_GPU_FILE not in bench.client(0, gpus=1).ask()
    bench.create()
    bench.create(gpus=1)
    bench.reopen()
    assert NO_GPU_FILE in bench.client(1).ask()


@pytest.mark.parametrize(
    ("limits", "host", "cause", "text"),
    [
        ({}, {}, "gpus", "3 jobs need 1 NVIDIA GPU; the only host has 0; "),
        ({}, {"more": WITHOUT_CUDA}, "gpus", "the only host has 0; "),
        ({}, {"more": AMD}, "gpus", "other makers' GPUs, as in boinc-1, are not supported"),
        ({"gpu_memory": 16e9}, {"gpus": 1}, "gpu_memory", "GPU memory; the only host has 8 GB"),
        ({}, {"gpus": 1, "more": GPU_SUSPENDED}, "gpu_suspended", "is suspended on boinc-1"),
        ({}, {"more": NOT_ASKING}, "not_asking", "taking no GPU work"),
        ({}, {"gpus": 2}, "busy", "1 job waits for a free GPU on 1 host"),
    ],
)
def test_waiting_gpu_job_says_why_and_holds_up_no_other(bench, limits, host, cause, text):
    bench.create(3, gpus=1, fpops=1e13, **limits)
    bench.create()
    client = bench.client(cpus=4, **host)
    wait(bench, 10, client)
    (reason,) = bench.work.explainer.reasons
    assert reason.cause == cause
    assert text in reason.text
    assert 3 in sequences(client)


def test_job_for_which_gpu_jobs_leave_too_few_cores_holds_up_no_other(bench):
    bench.create(gpus=1)
    bench.create(cores=4)
    bench.create()
    client = bench.client(cpus=4, gpus=1)
    wait(bench, 10, client)
    assert sequences(client) == [0, 2]
    assert [reason.cause for reason in bench.work.explainer.reasons] == ["gpu_jobs"]


def test_released_app_version_gets_only_the_other_jobs(bench):
    catalogue = bench.project.catalogue
    catalogue._script_version = replace(catalogue._script_version, supports_gpus=False)
    bench.create(gpus=1)
    bench.create()
    client = bench.client(cpus=4, gpus=1)
    wait(bench, 10, client)
    assert sequences(client) == [1]
    assert "is too old for GPUs" in bench.work.explainer.reasons[0].text


def test_host_without_a_gpu_gets_neither_files_nor_backups(bench):
    bench.use_large_file()
    bench.create(gpus=1)
    plain = bench.client(0, cpus=4)
    assert LARGE_FILE not in plain.ask()
    assert LARGE_FILE in bench.client(1, gpus=1).ask()
    wait(bench, 100, plain)
    assert (plain.tasks, bench.jobs.tally.backups) == ({}, 0)


def test_gpu_job_is_backed_up_when_suspended_but_not_for_outlasting_other_jobs(bench):
    bench.create(gpus=1, fpops=400e9)
    bench.create()
    first, second = (bench.client(number, cpus=4, gpus=1) for number in range(2))
    first.ask()
    first.finish("1_1_0", output(0))
    wait(bench, 100, first, second)
    assert second.tasks == {}

    first.more = GPU_SUSPENDED
    wait(bench, 10, first)
    assert [reason.cause for reason in bench.work.explainer.reasons] == ["gpu_suspended"]
    wait(bench, 100, first, second)
    assert list(second.tasks) == ["1_0_1"]


def test_jobs_of_a_gpu_that_disappears_go_elsewhere_without_an_error(bench):
    bench.create(gpus=1)
    first, second = (bench.client(number, gpus=1) for number in range(2))
    first.ask()
    first.gpus = 0
    wait(bench, 20, first, second)
    assert (sequences(first), sequences(second)) == ([], [0])
    assert bench.states()[0] == ("OVER", "CLIENT_DETACHED")
    (note,) = bench.jobs.first_errors
    assert "boinc-1 reports no NVIDIA GPU now" in note


def test_short_gpu_jobs_are_queued(bench):
    bench.create(50, gpus=1, cores=2)
    client = bench.client(cpus=4, gpus=1)
    client.ask()
    client.finish("1_0_0", output(0))
    wait(bench, 10, client)
    assert len(client.tasks) > 4
    assert (bench.counts().running, bench.jobs.tally.capacity) == (1, 1)


@pytest.mark.parametrize(("gpus", "expected"), [(0, [0]), (1, [])])
def test_waiting_job_follows_a_change_of_the_setting(bench, gpus, expected):
    bench.create(gpus=1 - gpus)
    change_limits(bench.jobs, workunit_id(1, 0), Limits(gpus=gpus))
    client = bench.client()
    client.ask()
    assert sequences(client) == expected
