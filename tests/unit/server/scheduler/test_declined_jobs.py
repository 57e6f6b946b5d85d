"""Tests what a served project does when a host lacks a program, or has a small second GPU."""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256

import pytest
from servers.served_bench import ServedBench, output

from pyboinc.jobs.backend_api import NOTE
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.project import Report
from pyboinc.server.batch_database.records import InstanceExecution
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.files import PROGRAMS_MEMBER
from pyboinc.slave.gpus import SMALL_CARD_LINE
from pyboinc.slave.memory_use import limit_line
from pyboinc.slave.needed_programs import NeededPrograms, missing_line
from pyboinc.slave.raised_calls import IMPORT_FAILED

XTB = NeededPrograms(required=("xtb",))
LACKS_XTB = missing_line(["xtb"])


@pytest.fixture
def bench(tmp_path):
    bench = ServedBench(tmp_path, clients=2)
    bench.time = bench.jobs.now()
    bench.jobs.now = lambda: bench.time
    use_archive(bench, XTB.as_members())
    return bench


def use_archive(bench, members):
    archive = uncompressed_zip({"app_slave.py": b"pass\n", **members})
    bench.bundle = sha256(archive).hexdigest()
    JobDirectory(bench.path).archives.path_of(bench.bundle).write_bytes(archive)


def ask_after(bench, seconds, client):
    """Return how many tasks *client* has after its next request."""
    bench.time += seconds
    client.ask()
    bench.work.review()
    return len(client.tasks)


def decline(bench, client, stderr=LACKS_XTB):
    assert client.tasks
    for name in client.tasks:
        client.fail(name, stderr=stderr)
    return ask_after(bench, 5, client)


def declining_client(bench, number=0, stderr=LACKS_XTB, **fields):
    client = bench.client(number, **fields)
    client.ask()
    decline(bench, client, stderr)
    return client


def finish(bench, client):
    for name in client.tasks:
        client.finish(name, output(1))
    return ask_after(bench, 5, client)


@pytest.mark.parametrize("name", ["xtb", '/opt/é <a> & "b"]; c'])
def test_job_goes_elsewhere_without_an_error(bench, name):
    use_archive(bench, NeededPrograms(possible=(name,)).as_members())
    bench.create()
    lacking = declining_client(bench, stderr=f"{missing_line([name])}\r\n")
    other = bench.client(1)
    other.ask()
    finish(bench, other)

    (note,) = bench.jobs.first_errors
    assert note.startswith(f"{NOTE}: the program {name} is missing on boinc-1; ")
    assert lacking.tasks == {}
    for tally in bench.jobs.tally, bench.jobs.store.tally(1):
        assert (tally.done, tally.retries) == (1, 0)
    assert bench.jobs.store.retried_job_ids(1) == []


def test_app_version_that_would_not_check_gets_no_job_of_a_slave(bench):
    catalogue = bench.project.catalogue
    catalogue._script_version = replace(catalogue._script_version, supports_programs=False)
    bench.create()
    client = bench.client()
    client.ask()
    assert not client.tasks
    assert "too old for the setting programs" in bench.jobs.first_errors[0]


def test_waiting_jobs_say_which_program_is_missing_where(bench):
    use_archive(bench, NeededPrograms(("bc", "xtb")).as_members())
    bench.create(3)
    declining_client(bench, 0)
    declining_client(bench, 1, missing_line(["xtb", "bc"]))

    (reason,) = bench.work.explainer.reasons
    assert (reason.cause, reason.jobs) == ("programs", 3)
    assert "xtb is missing on boinc-1; the programs bc, xtb are missing on boinc-2" in reason.text


@pytest.mark.parametrize(
    ("members", "tasks"),
    [
        ({}, 1),
        ({PROGRAMS_MEMBER: b"malformed"}, 1),
        (NeededPrograms(("bc",)).as_members(), 1),
        (NeededPrograms(("bc", "xtb")).as_members(), 0),
        (XTB._replace(named_packages=("xtb=6.7",)).as_members(), 1),
        (XTB._replace(owner_packages=("xtb==6.7.1",)).as_members(), 1),
    ],
)
def test_host_still_gets_other_jobs(bench, members, tasks):
    bench.create(3)
    client = declining_client(bench)
    use_archive(bench, members)
    bench.create()
    assert ask_after(bench, 5, client) == tasks


def test_host_is_probed_ever_less_often_with_one_job(bench):
    bench.create(4)
    client = declining_client(bench, cpus=4)
    for pause in 30, 60, 120, 240, 300, 300:
        assert ask_after(bench, pause - 1, client) == 0
        assert ask_after(bench, 2, client) == 1
        decline(bench, client)


@pytest.mark.parametrize("is_long", [False, True])
def test_host_is_filled_once_it_runs_the_probe(bench, is_long):
    bench.create(8, fpops=1e13)
    client = declining_client(bench, cpus=4)
    assert ask_after(bench, 31, client) == 1
    assert (ask_after(bench, 61, client) if is_long else finish(bench, client)) >= 4


def test_declining_uses_up_neither_instances_nor_raised_limits(bench):
    bench.create(max_errors=1)
    client = declining_client(bench)
    for _ in range(15):
        ask_after(bench, 301, client)
        decline(bench, client)
    ask_after(bench, 301, client)
    client.fail(*client.tasks, status=198, stderr=limit_line(500e6, 600e6))
    client.ask()
    finish(bench, client)
    assert (bench.jobs.tally.done, bench.jobs.tally.retries) == (1, 0)


@pytest.mark.parametrize(
    "stderr", [missing_line(["other"]), LACKS_XTB.replace('"', ""), SMALL_CARD_LINE]
)
def test_report_of_a_need_that_the_job_does_not_have_is_an_error(bench, stderr):
    bench.create()
    declining_client(bench, stderr=stderr)
    assert bench.jobs.tally.retries == 1
    assert bench.project.declined.describe("boinc-1") == ""


def test_failed_import_is_tried_once_on_each_host(bench):
    use_archive(bench, {})
    bench.create()
    stderr = f"{IMPORT_FAILED}ImportError\nImportError: no solver"
    first = bench.client(0)
    first.ask()
    second = bench.client(1)
    second.ask()
    assert decline(bench, first, stderr) == 0
    assert (ask_after(bench, 1, second), bench.jobs.tally.failed) == (1, 0)
    assert decline(bench, second, stderr) == 0
    assert bench.jobs.tally.failed == 1


@pytest.mark.parametrize("stderr", [LACKS_XTB, f"{IMPORT_FAILED}ImportError"])
def test_job_fails_at_once_on_an_emulated_host(bench, stderr):
    bench.create()
    job, _ = bench.jobs.unsent.take()
    bench.jobs.send(job, 0, "host-1", InstanceExecution(stderr=stderr))
    bench.jobs.report(job.workunit.id, Report.error(0, 1))
    assert (bench.jobs.tally.failed, bench.jobs.tally.retries) == (1, 0)


def test_job_that_got_a_small_card_waits_for_the_large_one(bench):
    bench.create(2, gpus=1, gpu_memory=4e9)
    client = bench.client(cpus=2, gpus=2)
    assert "<open_name>gpu_memory_4000000000<" in client.ask()

    client.fail("1_1_0", stderr=SMALL_CARD_LINE)
    assert ask_after(bench, 5, client) == 1
    assert "GPUs of boinc-1 has less than the 4 GB" in bench.work.explainer.reasons[0].text

    finish(bench, client)
    assert (list(client.tasks), bench.jobs.tally.retries) == (["1_1_1"], 0)


def test_no_jobs_are_kept_back_for_a_host_that_lacks_their_program(bench):
    bench.create(12)
    declining_client(bench, cpus=16)
    other = bench.client(1, cpus=2)
    other.ask()
    assert finish(bench, other) > 4
