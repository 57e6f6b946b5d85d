"""The administrator removes a computer that has a job, and cleans old programs and computers.

A *silent* computer has made no request for a long time.  To *fetch* results is to deliver them to
their master.

The quick tests are in ``test_administration.py``.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from servers.lab_bench import LabBench, fetch_results, finish_tasks

from pyboinc.lab.server.lab_batch import LabBatch

DAY = 86_400.0


def finished_batch(bench: LabBench, person: str) -> LabBatch:
    """Submit a batch of one job for *person*, and let a new computer finish it."""
    batch = bench.submit(person, 1)
    client = bench.client()
    client.ask()
    finish_tasks(client)
    client.ask()
    bench.wait()
    return batch


@pytest.mark.parametrize("is_open", [True, False])
def test_removed_computers_job_goes_to_another(bench: LabBench, is_open: bool) -> None:
    batch = bench.submit("ann", 1)
    removed = bench.client()
    other = bench.client()
    removed.ask()
    if not is_open:
        bench.call(batch.close)
    bench.administer("remove", "pc1")
    if not is_open:
        bench.restart()
    other.ask()
    assert len(other.tasks) == 1
    bench.submit("bob", 1)
    removed.ask()
    removed.ask()
    assert (removed.tasks, bench.status().computers[1].state) == ({}, "removed")
    bench.administer("readmit", "pc1#1")
    removed.ask()
    assert len(removed.tasks) == 1


def test_clean_deletes_only_old_programs_that_were_fetched(bench: LabBench, log_file: Path) -> None:
    old, unfetched, recent = (finished_batch(bench, name) for name in ("ann", "bob", "cyd"))
    for batch in (old, unfetched, recent):
        bench.call(batch.retire)
    fetch_results(old)
    fetch_results(recent)
    unfinished = bench.submit("dan", 1)
    bench.now += 31 * DAY
    # The time of this file says when the batch was last used.
    os.utime(recent.directory.state / "about.json", (bench.now - DAY,) * 2)
    message = bench.administer("clean", "30")
    assert message.startswith("Cleaned 1 finished program, 3 silent computers and 0 unused files")
    assert "Kept 1 old program" in message
    assert bench.batches.all() == [unfetched, recent, unfinished]
    assert f"({old.id}) is cleaned" in log_file.read_text()
    bench.administer("delete", unfetched.id)
    assert sorted(path.parent.name for path in bench.path.glob("people/*/*")) == ["cyd", "dan"]
    assert not list(bench.path.glob("deleted-*"))


def test_clean_forgets_silent_computers_without_reusing_ids(bench: LabBench) -> None:
    """pc1 holds a task and pc2 was removed, so both stay listed.  pc3 and pc4 are forgotten.

    When they return, pc3 gets a new ID.  pc4 gets its old one, because the row with the highest ID
    stays in the database, so that no other computer is given a used ID.
    """
    bench.submit("ann", 1, delay_bound=90 * DAY)
    busy, removed, silent, newest = (bench.client() for _ in range(4))
    for client in (busy, removed, silent, newest):
        client.ask()
    bench.administer("remove", "pc2")
    bench.now += 31 * DAY
    bench.administer("clean", "30")
    bench.restart()
    assert [computer.name for computer in bench.status().computers] == ["pc1#1", "pc2#2"]
    for client in (bench.client(), silent, newest):
        client.ask()
    assert [computer.name for computer in bench.status().computers][:3] == [
        "pc3#6",
        "pc4#4",
        "pc5#5",
    ]
