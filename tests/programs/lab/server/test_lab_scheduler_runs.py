"""Tests that a lab shares its time fairly, and that a failing batch stops no other.

A batch that meets an error is paused, and ``batch.problem`` says why.

The quick tests are in ``test_lab_scheduler.py``.
"""

from __future__ import annotations

import errno
import os
from collections import Counter
from unittest.mock import Mock

import pytest
from servers.lab_bench import UPTIME, LabBench, finish_all, tasks_of
from servers.served_masters import square

from pyboinc.lab.server import batch_manager
from pyboinc.server.batch.uploads import Uploads

# A client's report of how long it has been running, and for how much of that it could compute.


@pytest.mark.parametrize("has_night", [False, True])
def test_people_get_equal_processor_time(bench: LabBench, has_night: bool) -> None:
    """Ann's jobs take six times as long as Bob's.

    With *has_night*, the computers are suspended for ten minutes while Ann's jobs occupy all cores.
    That time must not count as used by her.
    """
    seconds = {bench.submit("ann", 40).name: 60.0}
    clients = [bench.client(cpus=2) for _ in range(2)]
    progress: Counter[str] = Counter()
    uptime = Counter(total=0.0, active=0.0)

    def run(duration: int, is_active: bool = True) -> Counter[str]:
        used: Counter[str] = Counter()
        for _ in range(duration // 10):
            uptime.update(total=10, active=10 * is_active)
            for client in clients:
                for name in list(client.tasks)[: 2 * is_active]:
                    batch = name.rsplit("_", 3)[0]
                    progress[name] += 10
                    used[batch] += 10
                    if progress[name] == seconds[batch]:
                        client.finish(name, square(0), elapsed=seconds[batch])
                client.more = UPTIME.format(uptime["total"], uptime["active"])
                client.ask()
            bench.wait(10.0)
        return used

    run(30)
    seconds[bench.submit("bob", 200).name] = 10.0
    run(600 * has_night, is_active=False)
    ann, bob = run(900).values()
    assert ann == pytest.approx(bob, rel=0.1)


def test_a_failing_batch_keeps_its_results_and_stops_no_other(
    bench: LabBench, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    ann = bench.submit("ann", 1)
    bob = bench.submit("bob", 1)
    client = bench.client(cpus=2)
    client.ask()
    finish_all(client)
    sync = Uploads.sync

    def sync_unless_anns(uploads: Uploads) -> None:
        if "/ann/" in uploads.path("any"):
            raise OSError(errno.ENOSPC, "full")
        sync(uploads)

    with monkeypatch.context() as full_disk:
        full_disk.setattr(Uploads, "sync", sync_unless_anns)
        for _ in range(2):
            client.ask()
            bench.wait()
            assert list(client.tasks) == tasks_of(ann, client) != []
    assert (os.listdir(bob.directory.new), bool(ann.problem)) == (["1_0.out"], True)
    assert capsys.readouterr().err.count("No space left on device") == 1
    # Skip the pause after which the lab tries a failed batch again.
    monkeypatch.setattr(batch_manager, "time", Mock(monotonic=lambda: float("inf")))
    bench.wait()
    client.ask()
    assert (os.listdir(ann.directory.new), ann.problem, client.tasks) == (["1_0.out"], "", {})


def test_a_computer_keeps_its_name_and_tasks_across_a_restart(bench: LabBench) -> None:
    batch = bench.submit("ann", 1)
    client = bench.client(domain_name="host-1")
    client.ask()
    bench.restart()
    client.tasks.clear()  # the reply was lost
    client.ask()
    (attempt,) = bench.call(bench.batches.find(batch.name).backend.describe, "1_0")
    assert (attempt.host, len(client.tasks)) == ("host-1#1", 1)


def test_a_bug_in_one_batch_stops_no_other(bench: LabBench) -> None:
    ann = bench.submit("ann", 1)
    bob = bench.submit("bob", 1)
    client = bench.client()
    ann.hosted.dispatcher.observe = Mock(side_effect=TypeError)
    client.ask()
    assert list(client.tasks) == tasks_of(bob, client) != []
    # Now damage Ann's stored settings, so that her batch also fails when the lab starts.
    ann.directory.run_record.limits = {"unknown": 1}
    bench.call(ann.directory.save, ann.directory.run_record)
    bench.restart()
    assert {batch.person: bool(batch.problem) for batch in bench.batches.all()} == {
        "ann": True,
        "bob": False,
    }


def test_missing_archive_is_logged_once_until_a_job_finishes(
    bench: LabBench, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The batch opens without its archive, and fails again whenever a computer asks for a job."""
    monkeypatch.setattr(batch_manager, "_RETRY_SECONDS", -1.0)
    ann = bench.submit("ann", 1)
    client = bench.client()
    (archive,) = ann.directory.state.glob("bundles/*.zip")
    saved = archive.rename(bench.path / "saved")
    for _ in range(3):
        client.ask()
        bench.wait()
        assert "is missing" in ann.problem
        bench.wait()
    log = capsys.readouterr().err
    assert (log.count("is paused"), log.count("has resumed")) == (1, 0)

    saved.rename(archive)
    client.ask()
    finish_all(client)
    client.ask()
    bench.wait()
    assert (ann.counts.done, capsys.readouterr().err.count("has resumed")) == (1, 1)
