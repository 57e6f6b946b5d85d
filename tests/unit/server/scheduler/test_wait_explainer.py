"""Tests what a served project says about jobs that wait, and how it treats a faulty host."""

from __future__ import annotations

import re
import shutil
from dataclasses import replace

import pytest
from job_hosts.fake_client import names_in_reply
from runs.wait_views import agreed_reasons, announced
from servers.contract import LocalHarness
from servers.served_bench import HAS_LARGE_FILE, LARGE_FILE, ServedBench, output

from pyboinc.jobs.backend_api.causes import parse_stderr
from pyboinc.jobs.jobdir import locks
from pyboinc.server.web.page_jobs import JobQueries
from pyboinc.server.web.page_overview import Overview

DISK_FULL = "Traceback (most recent call last):\nOSError: [Errno 28] No space left on device"
RAISED = "pyboinc: calls that raised: 1, first ValueError"
DAMAGED = "this computer's copy of data.bin was damaged"


@pytest.fixture
def bench(tmp_path):
    return ServedBench(tmp_path, clients=2)


def wait(bench, seconds, *clients):
    """Let time pass, in which the *clients* ask for work as often as real ones."""
    for _ in range(seconds // 10):
        bench.jobs._clock_offset += 10
        for client in clients:
            client.ask()
        bench.work.review()
        bench.jobs.commit()


def reasons(bench):
    return {reason.cause: reason.text for reason in bench.jobs.store.wait_reasons()}


def sequences(client):
    return sorted(task.sequence for task in client.tasks.values())


@pytest.mark.parametrize(
    ("limits", "hosts", "cause", "text"),
    [
        ({}, [], "no_hosts", "3 jobs wait: no host is attached"),
        ({}, [{}], "busy", "2 jobs wait for a free core on 1 host"),
        ({"cores": 4}, [{"cpus": 2}], "cores", "3 jobs need 4 cores; the only host has 2; "),
        (
            {"memory": 32e9},
            [{"memory": 24e9}, {"memory": 8e9}],
            "memory",
            "3 jobs need 32 GB of memory; the largest of 2 hosts has 24 GB; ",
        ),
        (
            {"cores": 4, "memory": 16e9},
            [{"cpus": 2, "memory": 24e9}, {"cpus": 4, "memory": 8e9}],
            "memory",
            "3 jobs need 16 GB of memory; the only host with enough cores has 8 GB; ",
        ),
        ({"quorum": 2}, [{"cpus": 4}], "quorum", "a quorum needs a further host"),
    ],
)
def test_waiting_jobs_name_their_cause(bench, limits, hosts, cause, text):
    bench.create(3, **limits)
    wait(bench, 10, *(bench.client(number, **host) for number, host in enumerate(hosts)))
    assert list(reasons(bench)) == [cause]
    assert text in reasons(bench)[cause]


@pytest.fixture
def job_directory(bench, tmp_path_factory):
    """A job directory with three calls, whose running server is *bench*."""
    harness = LocalHarness(tmp_path_factory.mktemp("view") / "job")
    harness.call(1, 2, 3)
    directory = harness.directory
    directory.name_batch("1")
    directory.save(replace(directory.run_record, serve_settings={"serve": "127.0.0.1:0"}))
    directory.close()
    shutil.rmtree(directory.paths.server.root, ignore_errors=True)
    directory.paths.server.root.symlink_to(bench.project.paths.root)
    lock = locks.take_lock(bench.project.paths.lock)
    yield harness.path
    locks.release(lock)


def leave(bench, clients):
    wait(bench, 300)


def last_one_leaves(bench, clients):
    wait(bench, 300, *clients[:-1])


def fall_silent_before_the_master_starts(bench, clients):
    """A client that is set to "no new tasks", and has none, makes no request."""
    clients[0].finish("1_0_0", output(1))
    clients[0].ask(seconds=0)
    bench.reopen()
    wait(bench, 50)


def first_job_ends(bench, clients):
    clients[0].finish("1_0_0", output(1))
    wait(bench, 700, *clients)


@pytest.mark.parametrize(
    ("limits", "hosts", "then", "cause"),
    [
        ({}, [], None, "no_hosts"),
        ({}, [{}], None, "busy"),
        ({}, [{}], leave, "off"),
        ({}, [{}], fall_silent_before_the_master_starts, "off"),
        ({}, [{}, {"cpus": 2}], last_one_leaves, "host_off"),
        ({"memory": 32e9}, [{"memory": 8e9}], None, "memory"),
        ({"quorum": 2}, [{}], None, "quorum"),
        ({}, [{"cpus": 3}], first_job_ends, "long_job"),
    ],
)
def test_all_views_give_the_same_reason(bench, job_directory, limits, hosts, then, cause):
    bench.create(3, **limits)
    clients = [bench.client(number, **host) for number, host in enumerate(hosts)]
    wait(bench, 10, *clients)
    if then:
        then(bench, clients)
    else:
        wait(bench, 20, *clients)
    (reason,) = agreed_reasons(job_directory)
    assert reason["cause"] == cause
    page = Overview(JobQueries(bench.path, 1), bench.project.registry.host_named).compute()
    assert page["waiting"] == [reason]
    # The master has shown it earlier, with the figures of that moment.
    words = [re.sub(r"\d+( \w+)+", "", text) for text in announced(bench.jobs.first_errors)]
    expected = re.sub(r"\d+( \w+)+", "", reason["text"])
    assert words.count(expected) == (cause not in ("busy", "quorum"))


def test_hosts_that_have_gone_silent_are_the_cause(bench):
    bench.create(3)
    wait(bench, 10, bench.client())
    wait(bench, 600)
    assert re.match(r"3 jobs wait: the only host, \S+, is silent", reasons(bench)["off"])


def test_job_goes_only_to_a_host_with_its_memory_and_holds_up_no_other(bench):
    bench.create(memory=32e9)
    bench.create()
    small = bench.client(0, memory=24e9)
    large = bench.client(1, memory=64e9)
    wait(bench, 10, small)
    assert sequences(small) == [1]
    wait(bench, 10, large)
    assert (sequences(large), reasons(bench)) == ([0], {})


def test_host_that_reports_no_memory_gets_any_job(bench):
    bench.create(memory=32e9)
    client = bench.client()
    client.ask()
    assert sequences(client) == [0]


def test_lasting_cause_is_announced_once_to_each_master(bench):
    bench.create(memory=32e9)
    client = bench.client(memory=24e9)
    wait(bench, 10, client)
    assert bench.jobs.first_errors == []
    wait(bench, 60, client)
    assert len(bench.jobs.first_errors) == 1
    bench.work.explainer.announcer.announce_again()
    wait(bench, 10, client)
    assert len(bench.jobs.first_errors) == 2


@pytest.mark.parametrize(
    ("stderr", "is_disk_full", "is_file_damaged"),
    [
        (DISK_FULL, True, False),
        ("OSError: [Errno 122] Disk quota exceeded", True, False),
        (DAMAGED, False, True),
        (f"{DISK_FULL}\nwas handled\n\nTraceback\nValueError: mine", False, False),
    ],
)
def test_only_the_last_error_shows_a_fault_of_the_host(stderr, is_disk_full, is_file_damaged):
    facts = parse_stderr(stderr)
    assert (facts.found_disk_full, facts.found_damaged_file) == (is_disk_full, is_file_damaged)


@pytest.mark.parametrize("stderr", [DISK_FULL, ""], ids=["reported", "unable to report"])
def test_host_with_a_full_disk_is_named_and_gets_no_job_until_it_has_room(bench, stderr):
    bench.create(3)
    full = bench.client(0, free_space=15e6)
    full.ask()
    full.fail("1_0_0", stderr=stderr)
    wait(bench, 300, full)
    assert full.tasks == {}
    assert re.search(r": \S+ has run out of disk space \(15 MB", reasons(bench)["host_fault"])

    other = bench.client(1, cpus=3)
    other.ask(seconds=1000)
    assert sequences(other) == [0, 1, 2], "the job is tried elsewhere"

    bench.create()
    full.free_space = 10e9
    full.ask()
    assert sequences(full) == [3]


def test_pause_grows_if_the_full_disk_is_not_the_one_that_the_client_reports(bench):
    bench.create(20)
    client = bench.client(free_space=10e9)
    client.ask()
    pauses = []
    for _ in range(3):
        client.fail(next(iter(client.tasks)), stderr=DISK_FULL)
        client.ask()
        pauses.append(0)
        while not client.tasks:
            wait(bench, 10, client)
            pauses[-1] += 10
    assert pauses == [30, 60, 120]


def test_error_of_the_program_does_not_bar_its_host(bench):
    bench.create(2)
    client = bench.client(free_space=15e6)
    client.ask()
    client.fail("1_0_0", stderr="Traceback (most recent call last):\nValueError")
    client.ask()
    assert client.tasks


def test_host_deletes_its_damaged_large_file_before_it_gets_another_such_job(bench):
    bench.use_large_file()
    bench.create()
    client = bench.client()
    client.ask()
    client.more = HAS_LARGE_FILE
    client.fail("1_0_0", stderr=DAMAGED)
    assert f"<delete_file_info>{LARGE_FILE}<" in client.ask()
    wait(bench, 60, client)
    assert client.tasks == {}
    assert "has a damaged copy of a large file" in reasons(bench)["host_fault"]

    client.more = ""
    wait(bench, 20, client)
    (name,) = client.tasks
    client.finish(name, output(0))
    assert names_in_reply(client.ask(), "result_ack") == [name]
    assert bench.jobs.tally.done == 1


def test_job_that_keeps_filling_some_disk_bars_a_healthy_host_only_once(bench):
    bench.create()
    client = bench.client(free_space=500e9)
    client.ask()
    client.fail("1_0_0", stderr=DISK_FULL)
    wait(bench, 40, client)
    client.fail("1_0_1", stderr=DISK_FULL)
    client.ask()
    client.ask()
    assert list(client.tasks) == ["1_0_2"]


def test_jobs_that_were_too_large_for_one_host_are_still_prefetched_by_others(bench):
    bench.create(3, memory=32e9)
    wait(bench, 10, bench.client(memory=8e9))
    assert bench.jobs.unsent.peek(fits=lambda job: False) is None
    assert bench.jobs.unsent.peek(fits=lambda job: True).details.sequence == 0


@pytest.mark.parametrize(
    ("first_host", "second_host", "is_named"),
    [
        ("FFF", "...", True),
        ("RRR", "...", True),
        ("FF", "...", False),
        (".FFF", "...", False),
        ("FFF", "F...", False),
        ("FFF", "", False),
    ],
)
def test_host_is_named_if_jobs_go_wrong_only_there(bench, first_host, second_host, is_named):
    """A letter stands for an instance that has failed, or in which a call has raised."""
    bench.create(10)
    for number, outcomes in ((1, second_host), (0, first_host)):
        client = bench.client(number, cpus=5)
        client.ask(seconds=1000)
        for name, outcome in zip(list(client.tasks), outcomes, strict=False):
            if outcome == "F":
                client.fail(name)
            else:
                client.finish(name, output(0))
                client.reports[-1].stderr = RAISED if outcome == "R" else ""
        client.ask(seconds=0)
    assert any("have had an error" in note for note in bench.jobs.first_errors) == is_named


def report_as_unstarted(bench, client):
    estimate = bench.jobs.store.find_job("1_0").executions[0].estimate
    client.more = (
        "<in_progress_results><ip_result><name>1_0_0</name>"
        f"<report_deadline>{client.tasks['1_0_0'].deadline}</report_deadline>"
        f"<time_remaining>{estimate:.2f}</time_remaining></ip_result></in_progress_results>"
    )


def test_host_that_works_for_another_project_is_not_busy_with_this_batch(bench):
    bench.create(3)
    client = bench.client(share=0.5)
    client.ask()
    report_as_unstarted(bench, client)
    bench.project.unfetched_files.clear()
    wait(bench, 50, client)
    held, unsent = bench.jobs.store.wait_reasons()
    assert (held.cause, unsent.cause, held.jobs + unsent.jobs) == ("not_started", "not_started", 3)
    assert "has not started any; it also has another project" in held.text
    assert announced(bench.jobs.first_errors) == [held.text]


def test_host_that_does_not_start_its_jobs_is_named(bench):
    bench.create()
    client = bench.client()
    client.ask()
    report_as_unstarted(bench, client)
    wait(bench, 20, client)
    assert reasons(bench) == {}
    wait(bench, 10, client)
    assert "has not downloaded their files" in reasons(bench)["downloading"]
    bench.project.unfetched_files.clear()
    wait(bench, 10, client)
    assert "where BOINC has not started any" in reasons(bench)["not_started"]
