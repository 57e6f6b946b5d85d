"""Tests of what a lab's status, dashboard and log say about its programs (batches) and computers.

``bench`` is a lab in this process, whose clock advances only in ``bench.wait()``.  ``client.ask()``
makes one scheduler request from a fake BOINC client, which reports its finished *tasks* (instances)
and gets new ones.  The status calls the first computer "pc1#1": its own name, and its host ID.
"""

from __future__ import annotations

import errno
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from servers.lab_bench import LabBench, fetch_results, finish_tasks, pages_of, tasks_of
from servers.lab_site import REQUEST
from servers.served_masters import square

from pyboinc.lab.server.hosts.account_manager import parse_request
from pyboinc.lab.server.members.access_keys import KeyOwner
from pyboinc.lab.server.members.master_requests import Start
from pyboinc.lab.server.members.master_session import MasterSession
from pyboinc.lab.server.monitoring.dashboard import dashboard
from pyboinc.lab.server.monitoring.load_history import INTERVAL_SECONDS
from pyboinc.server.batch_database.records import workunit_id
from pyboinc.server.web.page_jobs import JobState

SUSPENDED_PROJECT = "<project><url>/{name}/</url><suspended_via_gui>1</suspended_via_gui></project>"
PREFERENCES = (
    "<run_if_user_active>{}</run_if_user_active><override_file_present>{}</override_file_present>"
)
NO_ACTIVE_TIME = "<time_stats><total_duration>60</total_duration></time_stats>"
"""Makes a client report that it has run for a minute, but was never allowed to compute."""


def test_batch_whose_program_has_withdrawn_jobs_is_finished_rather_than_cancelled(
    bench: LabBench,
) -> None:
    batch = bench.submit("ann", 2)
    bench.call(batch.withdraw, [0, 1])
    bench.call(batch.poll)
    assert bench.status().programs[0].state == "finished"


def test_cancelled_is_not_failed(bench: LabBench) -> None:
    batch = bench.submit("ann", 4, max_errors=1)
    client = bench.client(cpus=4)
    client.ask()
    client.finish(next(iter(client.tasks)), square(0))
    for _ in range(2):
        client.fail(next(name for name, task in client.tasks.items() if task.sequence == 1))
        client.ask()
    bench.administer("cancel", batch.id)
    jobs = {"done": 1, "failed": 1, "cancelled": 2, "running": 0, "queued": 0}
    pages = pages_of(batch)
    assert bench.status().programs[0].jobs == jobs
    assert pages.overview.compute()["jobs"] == jobs | {"total": 4}
    for state, count in jobs.items():
        listed = pages.jobs.list_jobs(JobState(state), 0, 50)["jobs"]
        assert [job["state"] for job in listed] == [state] * count


@pytest.mark.parametrize(
    ("run_mode", "extra", "state", "reason"),
    [
        ("auto", "", "idle", "no job is waiting"),
        ("auto", PREFERENCES.format(0, 1), "idle", "no job is waiting"),
        ("auto", PREFERENCES.format(1, 0), "idle", "no job is waiting"),
        ("auto", PREFERENCES.format(1, 1), "idle", "override --hours or --while-in-use"),
        ("always", "", "idle", "overrides the schedule"),
        ("never", "", "suspended", 'set to "Suspend" there'),
        ("auto", SUSPENDED_PROJECT, "suspended", "project is suspended there"),
    ],
)
def test_settings_of_a_computer_are_explained(
    bench: LabBench, run_mode: str, extra: str, state: str, reason: str
) -> None:
    """A client reports its settings to the lab's account manager, not the scheduler.

    An *account manager* is a server that tells BOINC clients which projects to work for.  A lab is
    one, so it gets such requests besides those for its scheduler.  *run_mode* is the choice in the
    client's Activity menu in BOINC Manager, and *extra* is more XML for the request.
    """
    client = bench.client()
    client.ask()
    extra = extra.format(name=bench.project.name)
    text = REQUEST.format(name="", password="", cpid=client.cpid, domain="pc1", projects=extra)
    request = parse_request(text.replace(">auto<", f">{run_mode}<").encode())
    bench.call(bench.project.computers.record_manager_request, request, client.hostid)
    (computer,) = bench.status().computers
    assert (computer.state, computer.reason.endswith(reason)) == (state, True), computer


def test_each_computer_has_a_state(bench: LabBench) -> None:
    bench.client().ask()
    bench.wait(600.0)
    bench.submit("ann", 1)
    bench.client(more=NO_ACTIVE_TIME).ask()
    bench.client(cpus=4).ask()
    outdated = bench.client()
    outdated.ask()
    bench.password = "another"  # replaces the office password, with which computers attach
    outdated.ask()
    bench.wait()
    computers = bench.status().computers
    assert [(computer.name, computer.state, computer.busy_cores) for computer in computers] == [
        ("pc2#2", "suspended", 0),
        ("pc3#3", "working", 1),
        ("pc4#4", "idle", 0),
        ("pc1#1", "off", 0),
    ]
    assert "old office password" in computers[2].reason
    assert computers[3].silent_seconds == pytest.approx(601)


@pytest.mark.parametrize(
    ("intervals", "span", "width"), [(1, "hour", 4), (5, "2 hours", 8), (96, "day", 96)]
)
def test_chart_begins_with_the_first_load(
    bench: LabBench, intervals: int, span: str, width: int
) -> None:
    load = [{}] * (96 - intervals) + [{"ann": 1.0}] * intervals
    page = dashboard(replace(bench.status(), load=load), KeyOwner("bob"))
    assert f"Busy cores in the last {span}<" in page
    assert f'class="load" viewBox="0 0 {width} 1"' in page


def test_load_is_divided_at_the_start_of_an_interval(bench: LabBench) -> None:
    """The load is stored as a mean for each interval of time.

    Nine cores are busy from 20 s before an interval starts until 10 s after.  The first 20 s are
    averaged over the whole previous interval.  The current interval is averaged only over the 10 s
    that have passed, so its mean is 9.
    """
    history = bench.project.history
    start = 1000 * INTERVAL_SECONDS
    for now in (start - 20, start + 10):
        history.record(now, {"ann": 9}, {})
    assert history.last_day(start + 10)[-2:] == [{"ann": 9 * 20 / INTERVAL_SECONDS}, {"ann": 9}]


def test_end_of_a_program_is_logged_once(bench: LabBench, log_file: Path) -> None:
    batch = bench.submit("ann", 1)
    client = bench.client()
    client.ask()
    finish_tasks(client)
    client.ask()
    for step in (bench.wait, bench.wait, bench.restart, bench.wait):
        step()
    events = [line.partition(f"{batch} ")[2] for line in log_file.read_text().splitlines()]
    assert [*filter(None, events)] == ["has begun", "has finished: 1 done"]


def test_only_its_owner_sees_why_a_program_is_paused(
    bench: LabBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    batch = bench.submit("ann", 1)
    monkeypatch.setattr(batch.hosted, "wait", Mock(side_effect=OSError(errno.EIO, "<broken>")))
    bench.wait()
    status = bench.status()
    assert status.summary == "0 computers here, 0 programs at work, 1 paused."
    own, other = (dashboard(status, KeyOwner(name)) for name in ("ann", "bob"))
    for private in ("&lt;broken&gt;", batch.name, f"?cancel={batch.id}"):
        assert (private in own, private in other) == (True, False)
    assert "<b>paused</b>" in other
    assert "?clean" not in own


def test_full_disk_is_shown(bench: LabBench) -> None:
    bench.batches.space.is_full = True
    assert "disk is full" in dashboard(bench.status(), KeyOwner("ann"))
    assert "disk is full" in bench.administer("status")


def test_jobs_that_fit_no_computer_say_so_and_hold_up_no_other_member(bench):
    bench.submit("ann", 12, memory=32e9)
    small = bench.submit("bob", 2)
    client = bench.client(cpus=2, memory=24e9)
    client.ask()
    bench.wait(5)
    assert len(tasks_of(small, client)) == len(client.tasks) == 2

    reason = "12 jobs need 32 GB of memory; the only host has 24 GB"
    assert reason in bench.administer("status")
    assert reason in dashboard(bench.status(), KeyOwner("ann"))
    assert reason not in dashboard(bench.status(), KeyOwner("bob"))
    assert bench.status().computers[0].memory == 24e9


def test_jobs_that_wait_for_another_member_say_so(bench):
    bench.submit("ann", 2)
    client = bench.client(cpus=2)
    client.ask()
    later = bench.submit("bob", 3)
    for _ in range(2):
        client.ask()
        bench.wait(5)
    (reason,) = later.hosted.wait_reasons()
    assert reason.text == "3 jobs wait: 2 jobs of other members are ahead"


def test_disk_use_is_shown_for_each_member(bench):
    bench.submit("bob", 1)
    (bench.submit("ann", 1).directory.old / "1_9.out").write_bytes(bytes(5_000_000))
    ann, bob = bench.status().people
    assert ann.disk_bytes > 5_000_000 > bob.disk_bytes > 0


def test_full_disk_that_one_member_has_met_keeps_all_jobs_from_that_computer(bench):
    bench.submit("bob", 1)
    client = bench.client(free_space=15e6)
    client.ask()
    client.fail(next(iter(client.tasks)), stderr="OSError: [Errno 28] No space left on device")
    client.ask()
    bench.submit("ann", 1)
    bench.wait(60)
    client.ask()
    assert client.tasks == {}
    assert "has run out of disk space" in bench.status().computers[0].reason

    client.free_space = 10e9
    client.ask()
    assert client.tasks


def test_exceptions_count_until_the_program_runs_again(bench):
    batch = bench.submit("ann", 1)
    session = MasterSession(batch)

    def start(master, command_number):
        session.claim(master)
        bench.call(session.execute, Start(command_number, ()))
        bench.wait()
        return bench.status().programs[0].state

    start("folder-1", 1)
    client = bench.client()
    client.ask()
    finish_tasks(client)
    client.ask()
    jobs = batch.hosted.project.jobs
    bench.call(lambda: jobs.set_raised_calls(jobs.job(workunit_id(jobs.batch, 0)), 1))
    bench.wait()
    assert start("folder-2", 1) == "finished with failures, 1 result to fetch"
    fetch_results(batch)
    assert start("folder-2", 2) == "finished with failures"
    assert start("folder-3", 1) == "finished"


def test_computer_that_fails_its_jobs_does_not_look_healthy(bench: LabBench) -> None:
    bench.submit("ann", 8)
    client = bench.client(cpus=2)
    client.ask()
    for name in client.tasks:
        client.fail(name, stderr="OSError: <no> licence")
    client.ask()
    status = bench.status()
    assert status.computers[0].state == "failing"
    assert "the latest: OSError: &lt;no&gt; licence" in dashboard(status, KeyOwner("ann"))
    assert "2 of its last 2 jobs had an error<" in dashboard(status, KeyOwner("bob"))
    bench.wait()
    finish_tasks(client)
    client.ask()
    assert bench.status().computers[0].state != "failing"
