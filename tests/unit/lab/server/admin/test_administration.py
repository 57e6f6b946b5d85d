"""The administrator cancels, deletes and cleans programs, and removes computers.

A *program* is one user's batch, and a *task* is an instance that a computer holds.  ``bench`` is a
lab in this process, and ``client.ask()`` makes one scheduler request from a fake BOINC client.

The first computer is called "pc1", or "pc1#1" with its host ID.  A *closed* batch is on disk but
not running, and a *retired* one was closed because it is finished.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from servers.lab_bench import LabBench

from pyboinc.errors import ConfigurationError
from pyboinc.lab.server.admin.administration import Action
from pyboinc.lab.server.members.access_keys import KeyOwner

DAY = 86_400.0


def test_cancel_aborts_only_that_programs_tasks(bench: LabBench, log_file: Path) -> None:
    batch = bench.submit("ann", 1)
    other = bench.submit("ann", 1)
    client = bench.client(cpus=2)
    client.ask()
    assert bench.administer("cancel", batch.id).startswith(f"1 job of {batch} cancelled")
    client.ask()
    client.ask()
    assert [name.startswith(other.name) for name in client.tasks] == [True]
    assert f"{batch} is cancelled by somebody: 1 job" in log_file.read_text()
    assert "has no unfinished job" in bench.administer("cancel", batch.id)


def test_closed_batch_is_cancelled_when_it_resumes(bench: LabBench, log_file: Path) -> None:
    batch = bench.submit("ann", 2)
    bench.call(batch.close)
    bench.administer("cancel", batch.id)
    assert bench.status().programs[0].state == "to be cancelled"
    bench.restart()
    assert bench.status().programs[0].state == "cancelled"
    assert "is cancelled by somebody: 2 jobs" in log_file.read_text()


@pytest.mark.parametrize(
    ("action", "target", "message"),
    [
        ("cancel", "ann", "has no program 'ann'"),
        ("cancel", "ann/0", "could be ann/0+, ann/0+1"),
        ("delete", "ann/00000001", "cancel it first"),
        ("remove", "pc9", "has no computer 'pc9'"),
        ("remove", "twin", "could be twin#1, twin#2"),
        ("clean", "nan", "is not a number of days"),
    ],
)
def test_unclear_or_unsafe_action_is_refused(
    bench: LabBench, action: str, target: str, message: str
) -> None:
    for _ in range(2):
        bench.submit("ann", 1)
        bench.client(domain_name="twin").ask()
    with pytest.raises(ConfigurationError, match=message):
        bench.administer(action, target)


def test_members_may_only_cancel_and_delete_their_own_programs() -> None:
    targets = ("ann/1", "anna/1", "bob/1", "ann", "")
    allowed = [
        (action, target)
        for action in Action
        for target in targets
        if action.is_allowed(KeyOwner("ann"), target)
    ]
    assert allowed == [("cancel", "ann/1"), ("delete", "ann/1")]


def test_clean_keeps_computers_that_may_hold_tasks_of_a_closed_batch(bench: LabBench) -> None:
    batch = bench.submit("ann", 1, delay_bound=90 * DAY)
    client = bench.client()
    client.ask()
    bench.call(batch.close)
    bench.now += 31 * DAY
    bench.administer("clean", "30")
    assert [computer.name for computer in bench.status().computers] == ["pc1#1"]


def test_batch_deleted_by_hand_is_forgotten(bench: LabBench, log_file: Path) -> None:
    batch = bench.submit("ann", 1)
    client = bench.client()
    client.ask()
    shutil.rmtree(batch.directory.path)
    bench.wait()
    client.ask()
    client.ask()
    assert (client.tasks, bench.status().programs) == ({}, [])
    assert not batch.directory.path.exists()
    assert "was deleted, so its tasks are aborted" in log_file.read_text()
