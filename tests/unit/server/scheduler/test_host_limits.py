"""A default limit gives way to what a BOINC client has, and the user's own limit does not."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts.fake_client import FakeClient, element_text
from servers.served_bench import ServedBench, checked_bench, output

from pyboinc.config.limits import Limits
from pyboinc.config.soft_limits import with_given
from pyboinc.jobs.backend_api.attempts import is_program_at_fault
from pyboinc.server.batch.job_maker import change_limits
from pyboinc.server.batch_database.attempts_from_rows import attempts_of, failure_of
from pyboinc.server.batch_database.records import workunit_id
from pyboinc.slave.memory_use import LIMIT_FILE_PREFIX, limit_line, peak_line

MEMORY = 198
DISK = 196
JOB = workunit_id(1, 0)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[ServedBench]:
    yield from checked_bench(tmp_path, clients=2)


def stop(client: FakeClient, status: int = MEMORY, stderr: str = "") -> str:
    """Report that all tasks have exceeded a limit, and return the reply."""
    assert client.tasks
    for name in client.tasks:
        client.fail(name, status, stderr=stderr)
    return client.ask()


def test_default_lets_a_task_use_what_its_host_has(bench: ServedBench) -> None:
    bench.create()
    reply = bench.client(memory=10e9, free_space=50e9).ask()
    assert float(element_text(reply, "rsc_memory_bound")) == 500e6
    assert float(reply.partition(LIMIT_FILE_PREFIX)[2].partition("<")[0]) >= 9e9
    assert float(element_text(reply, "rsc_disk_bound")) > 45e9


@pytest.mark.parametrize("status", [MEMORY, DISK])
def test_given_limit_is_hard_even_if_it_equals_the_default(bench: ServedBench, status: int) -> None:
    limits = with_given({"memory": 500e6, "disk": 1e9}, Limits())
    bench.create(memory=limits.memory, disk=limits.disk)
    client = bench.client(memory=10e9, free_space=50e9)
    reply = client.ask()
    assert LIMIT_FILE_PREFIX not in reply
    assert float(element_text(reply, "rsc_disk_bound")) <= 1.25e9
    stop(client, status)
    stop(client, status)
    assert (bench.jobs.tally.failed, client.tasks) == (1, {})


def test_stops_at_a_lower_limit_do_not_count(bench: ServedBench) -> None:
    bench.create(memory=1e8)
    client = bench.client()
    client.ask()
    stop(client)
    change_limits(bench.jobs, JOB, Limits(memory=1e9))
    assert float(element_text(stop(client), "rsc_memory_bound")) == 1e9


def test_job_is_not_given_up_while_an_older_instance_runs(bench: ServedBench) -> None:
    bench.create(memory=1e8, quorum=2)
    bench.client(1).ask()
    client = bench.client(2)
    client.ask()
    for _ in range(3):
        stop(client)
    assert bench.jobs.tally.failed == 0


def test_batch_remembers_the_use_and_says_so_once(bench: ServedBench) -> None:
    client = bench.client(memory=10e9)
    seen = []
    for used in (800e6, 900e6):
        bench.create()
        reserved = float(element_text(client.ask(), "rsc_memory_bound"))
        (name,) = client.tasks
        client.finish(name, output(1))
        client.reports[-1].stderr = peak_line(used)
        client.ask()
        seen.append((reserved, len(bench.jobs.first_errors)))
        bench.reopen()
    assert seen == [(500e6, 1), (800e6, 0)]


@pytest.mark.parametrize(
    ("cores", "used", "jobs_at_once"),
    [(4, 0, 40), (64, 0, 65), (128, 0, 80), (64, 400e6, 50), (64, 800e6, 25)],
)
def test_default_reservation_leaves_no_core_idle_until_jobs_need_it(
    bench: ServedBench, cores: int, used: float, jobs_at_once: int
) -> None:
    bench.jobs.memory_reservation.raise_to(used)
    bench.create()
    reply = bench.client(memory=20e9, cpus=cores).ask()
    assert round(20e9 / float(element_text(reply, "rsc_memory_bound"))) == jobs_at_once


def test_one_hosts_report_keeps_no_job_from_smaller_hosts(bench: ServedBench) -> None:
    bench.jobs.memory_reservation.raise_to(1e12)
    bench.create()
    assert float(element_text(bench.client(memory=2e9).ask(), "rsc_memory_bound")) <= 2e9


def test_job_that_an_older_app_version_stops_is_sent_with_more(bench: ServedBench) -> None:
    bench.create(max_errors=1)
    client = bench.client(memory=20e9)
    client.ask()
    for limit, used in (500e6, 600e6), (2.4e9, 2.5e9):
        reply = stop(client, stderr=limit_line(limit, used))
        assert float(element_text(reply, "rsc_memory_bound")) == 4 * used
    assert not is_program_at_fault(attempts_of(bench.jobs.job(JOB)))
    assert [error.partition(":")[0] for error in bench.jobs.first_errors] == ["note"]


def test_false_stops_do_not_go_on_forever(bench: ServedBench) -> None:
    bench.create()
    client = bench.client()
    client.ask()
    for _ in range(8):
        stop(client, stderr=limit_line(1e6, 2e6))
    assert bench.jobs.tally.failed == 1


@pytest.mark.parametrize("status", [MEMORY, DISK])
def test_job_moves_to_a_larger_host_until_there_is_none(bench: ServedBench, status: int) -> None:
    small, twin, large = (
        bench.client(number, memory=size, free_space=size)
        for number, size in enumerate([4e9, 4e9, 32e9])
    )
    bench.create()
    small.ask()
    large.ask()
    stop(small, status)
    twin.ask()
    assert (small.tasks, twin.tasks, bench.jobs.first_errors) == ({}, {}, [])
    large.ask()
    stop(large, status)
    twin.ask()
    stop(twin, status)
    assert bench.jobs.tally.failed == 1
    assert "use less, or add a larger host" in failure_of(bench.jobs.job(JOB)).cause
