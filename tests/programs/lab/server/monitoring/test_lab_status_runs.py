"""Tests how a lab's status and log follow its jobs, programs and load over time.

The quick tests are in ``test_lab_status.py``.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from pathlib import Path

import pytest
from job_hosts.fake_client import Report
from servers.lab_bench import LabBench, fetch_results, finish_tasks, pages_of

from pyboinc.lab.server import batch_manager
from pyboinc.lab.server.members.access_keys import KeyOwner
from pyboinc.lab.server.monitoring import monitor
from pyboinc.lab.server.monitoring.dashboard import dashboard
from pyboinc.lab.server.monitoring.load_history import INTERVAL_SECONDS


def test_job_that_waits_at_a_computer_is_queued(bench: LabBench) -> None:
    batch = bench.submit("ann", 40)
    client = bench.client(cpus=2)
    client.ask()
    finish_tasks(client)
    client.ask()
    bench.wait(0.0)
    assert len(client.tasks) > 2
    states = Counter(job["state"] for job in pages_of(batch).jobs.list_jobs(None, 0, 50)["jobs"])
    assert (
        states == Counter(bench.status().programs[0].jobs) == Counter(done=2, running=2, queued=36)
    )


@pytest.mark.parametrize("has_counts", [True, False], ids=["current", "0b6a8a18"])
def test_finished_program_is_listed_until_fetched(bench: LabBench, has_counts: bool) -> None:
    """Without *has_counts*, the metadata lacks the job counts, as in the release 0b6a8a18."""
    batch = bench.submit("ann", 3)
    client = bench.client()
    client.ask()
    finish_tasks(client)
    client.ask()
    bench.administer("cancel", batch.id)
    bench.call(batch.retire)  # closes the batch, as the lab does once it has been idle for a while
    if not has_counts:
        metadata = {
            key: value
            for key, value in batch.metadata.items()
            if key not in ("counts", "cancelled")
        }
        (batch.directory.state / "about.json").write_text(json.dumps(metadata))
    bench.restart()
    (program,) = bench.status().programs
    assert (program.state, program.jobs["cancelled"]) == ("cancelled, 1 result to fetch", 2)
    fetch_results(batch, "*.out")
    assert (bench.status().programs, bench.status().earlier_programs) == ([], 1)


def test_load_is_kept_for_a_day_and_processor_time_forever(bench: LabBench) -> None:
    """The *load* is a history of each person's busy cores.

    The processor time is first estimated from how long the two tasks have run, 2 x 60 s.  It is
    then replaced by what the client reports, 2 x 55 s.
    """
    bench.submit("ann", 2)
    client = bench.client(cpus=2)
    for _ in range(6):
        client.ask()
        bench.wait(10.0)
    assert bench.status().people[0].seconds == pytest.approx(120)
    finish_tasks(client, elapsed=55.0)
    client.ask()
    bench.wait()
    bench.restart()
    status = bench.status()
    assert status.people[0].seconds == 110
    assert any(cores.get("ann") for cores in status.load)
    assert "ann: " in dashboard(status, KeyOwner("bob")).partition('class="load"')[2]
    bench.wait(86_400.0)
    status = bench.status()
    assert (status.people[0].seconds, any(status.load)) == (110, False)


def test_no_more_cores_are_busy_than_a_computer_has(bench: LabBench) -> None:
    """Each of the two batches believes that its own task is running on the only core."""
    bench.submit("ann", 20)
    client = bench.client()
    client.ask()
    bench.wait()
    finish_tasks(client, elapsed=1.0)
    client.ask()
    bench.submit("bob", 1)
    client.reports.append(Report(next(iter(client.tasks))))
    client.ask()
    bench.wait(-bench.now % INTERVAL_SECONDS + INTERVAL_SECONDS)
    for _ in range(3):
        client.ask()
        bench.wait()
    assert all(batch.running for batch in bench.batches.hosted().values())
    status = bench.status()
    assert [person.busy_cores for person in status.people] == [1, 0]
    assert sum(status.load[-1].values()) <= 1


def test_start_does_not_wait_for_finished_programs(
    bench: LabBench, log_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They are opened later, and their ends are not logged again."""
    finished = bench.submit("ann", 1)
    client = bench.client()
    client.ask()
    finish_tasks(client)
    client.ask()
    unfinished = bench.submit("bob", 1)
    with monkeypatch.context() as patch:
        patch.setattr(batch_manager, "_REOPEN_SECONDS", -1.0)
        bench.restart()
    assert [batch.id for batch in bench.batches.open_batches()] == [unfinished.id]
    assert bench.batches.is_paused(finished.name)
    monkeypatch.setattr(batch_manager, "_REOPEN_SECONDS", math.inf)
    monkeypatch.setattr(monitor, "_QUIET_SECONDS", -1.0)
    bench.wait()
    bench.wait()
    assert len(bench.batches.open_batches()) == 2
    assert log_file.read_text().count("has finished") == 1


def test_endless_job_is_shown_and_logged_once(bench: LabBench, log_file: Path) -> None:
    batch = bench.submit("ann", 1)
    # A client that gives the lab only half of its time is told to make requests less often.  With
    # the full share, a 30 s gap would make it overdue, and the lab would stop timing its job.
    client = bench.client(share=0.5)
    for _ in range(125):
        client.ask()
        bench.wait(30.0)
    assert bench.status().programs[0].longest == (0, "pc1#1", pytest.approx(3750))
    (line,) = (line for line in log_file.read_text().splitlines() if "has run for" in line)
    assert "pyboinc lab cancel " in line and line.endswith(f" {batch.id}")
