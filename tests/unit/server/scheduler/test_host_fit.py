"""Tests which hosts of a served project get jobs with large files or several cores."""

from __future__ import annotations

import re
from dataclasses import replace
from hashlib import md5

import pytest
from servers.served_bench import HAS_LARGE_FILE, LARGE_CONTENT, LARGE_FILE, ServedBench, output

from pyboinc.errors import RejectedArchive
from pyboinc.slave.archive import signed_part
from pyboinc.slave.large_files import stored_name


@pytest.fixture
def bench(tmp_path):
    bench = ServedBench(tmp_path, clients=2)
    bench.notes = []
    bench.jobs.first_errors.note = lambda kind, text: bench.notes.append(text)
    return bench


def file_info(reply):
    return re.search(f"<file_info>\\s*<name>{LARGE_FILE}<.*?</file_info>", reply, re.DOTALL)[0]


def sequences(client):
    return sorted(task.sequence for task in client.tasks.values())


def test_file_of_the_program_is_sticky_and_has_its_md5(bench):
    bench.use_large_file()
    bench.create()
    info = file_info(bench.client().ask())

    assert "<sticky/>" in info
    assert md5(LARGE_CONTENT).hexdigest() in info
    assert bench.project.find_download(LARGE_FILE).read_bytes() == LARGE_CONTENT


def test_host_is_told_to_delete_only_files_that_the_batch_no_longer_has(bench):
    bench.use_large_file()
    gone = stored_name("0" * 64)
    reply = bench.client(more=HAS_LARGE_FILE + HAS_LARGE_FILE.replace(LARGE_FILE, gone)).ask()
    assert re.findall("<delete_file_info>(.*)</delete_file_info>", reply) == [gone]


def test_host_without_the_disk_gets_no_such_job_and_the_user_is_told(bench):
    bench.use_large_file()
    bench.create()
    client = bench.client()
    client.free_space = len(LARGE_CONTENT) - 1

    client.ask()
    assert client.tasks == {}
    assert re.search("gets no job that needs 14 kB of large files", bench.notes[0])

    client.more = HAS_LARGE_FILE
    client.ask()
    assert sequences(client) == [0], "it needs no space for a file that it has"


def test_released_app_version_is_sent_nothing_that_it_cannot_run(bench):
    bench.create()
    bench.create(cores=2)
    archive = bench.use_large_file()
    bench.create()
    version = bench.project.catalogue.version_for(("x86_64-pc-linux-gnu",))
    released = replace(version, supports_files_and_cores=False)
    plain, *others = (bench.jobs.store.find_job(f"1_{number}") for number in range(3))

    assert bench.project.job_files(plain, released)
    for job in others:
        with pytest.raises(RejectedArchive, match="too old for large files, output files"):
            bench.project.job_files(job, released)
    assert b'"pyboinc-slave 2"' in signed_part(archive, "app_slave.py")


def test_client_is_told_to_reserve_the_cores(bench):
    bench.create(cores=3)
    reply = bench.client(cpus=4).ask()
    assert "<avg_ncpus>3</avg_ncpus>" in reply
    assert reply.count("<plan_class>mt3</plan_class>") == 2  # in the app version and in the task


def test_host_can_never_start_more_cores_than_it_has_and_no_job_is_overtaken(bench):
    widths = [1, 2, 4, 1, 1, 3, 2, 2, 1]
    for cores in widths:
        bench.create(cores=cores)
    client = bench.client(cpus=4)
    finished = []
    for _ in widths:
        client.ask(seconds=1000)
        held = [widths[sequence] for sequence in sequences(client)]
        assert sum(held) <= 4 or set(held) in ({1}, {2}, {4})
        name = next(iter(client.tasks))
        finished.append(client.tasks[name].sequence)
        client.finish(name, output(0))

    assert finished == list(range(len(widths)))


def test_job_that_no_present_host_can_run_says_so_and_blocks_no_other(bench):
    bench.create(300, cores=8)
    bench.create()
    small = bench.client(0, cpus=4)
    small.ask()
    assert sequences(small) == [300]
    bench.work.review()
    (reason,) = bench.work.explainer.reasons
    assert reason.text.startswith("300 jobs need 8 cores; the only host has 4; ")

    large = bench.client(1, cpus=8)
    large.ask()
    assert sequences(large) == [0]


def test_only_one_host_waits_for_a_job_with_many_cores(bench):
    first, second = (bench.client(number, cpus=2) for number in range(2))
    for client in (first, second):
        bench.create()
        client.ask()
    bench.create(cores=2)
    bench.create(2)

    first.ask()
    second.ask()
    assert (sequences(first), sequences(second)) == ([0], [1, 3])


def test_job_whose_own_file_is_too_large_blocks_no_smaller_one(bench):
    for size in (15_000, 10_000, 10_001):
        bench.use_large_file(is_of_call=True, content=bytes(size))
        bench.create()
    client = bench.client(cpus=4)
    client.free_space = 12_000
    for sequence in (1, 2):
        client.ask()
        assert sequences(client) == [sequence]
        client.finish(next(iter(client.tasks)), output(0))


@pytest.mark.parametrize(("own_bytes", "cores"), [(100, 8), (50_000, 1)])
def test_many_unfit_jobs_with_own_files_block_no_others(bench, own_bytes, cores):
    bench.use_large_file(is_of_call=True, content=bytes(own_bytes))
    bench.create(200, cores=cores)
    bench.use_large_file(is_of_call=True, content=bytes(100))
    bench.create(3)
    client = bench.client(cpus=4)
    client.free_space = 12_000
    client.ask()
    assert sequences(client) == [200, 201, 202]
