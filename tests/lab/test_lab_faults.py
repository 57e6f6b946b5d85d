"""Tests that a lab gives right answers after a restore, a deleted batch or a full disk.

Some tests run real processes: ``make_program`` creates a job directory whose master sums squares,
and ``start_master`` starts that master.  The others use ``bench``, a lab in this process.

A batch's *revision* counts the commands that have made its outcomes obsolete, such as reruns.  If
the lab's revision is lower than the master's, the lab was restored from a backup and its outcomes
are *outdated*.  The master then sends a ``Repair`` command.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest
from lab_bench import LabBench
from lab_site import LabSite, OfficeComputer, kill, make_program, start_master
from masters import Workdir, finish
from served_masters import square, wait_briefly
from starter import Process

from pyboinc.backends import Counts
from pyboinc.errors import BackendError, JobDirectoryError
from pyboinc.lab import disk_space
from pyboinc.lab.members import master_session
from pyboinc.lab.members.master_requests import CallsUpload, Reissue, Repair, SettledJobs
from pyboinc.lab.members.master_session import MasterSession

ANSWER = "The answer is 140\n"  # the sum of the squares of 0 to 7


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[LabSite]:
    site = LabSite(tmp_path)
    yield site
    site.kill(signal.SIGTERM)


@contextmanager
def stopped(lab: LabSite) -> Iterator[Path]:
    """Stop the lab for the duration of the context, and yield its directory."""
    lab.kill(signal.SIGTERM)
    yield lab.workdir.path
    lab.start()


def back_up(lab: LabSite) -> None:
    with stopped(lab) as path:
        shutil.copytree(path, path.with_name("copy"))


def restore(lab: LabSite) -> None:
    with stopped(lab) as path:
        shutil.rmtree(path)
        path.with_name("copy").rename(path)


def wait_until(condition: Callable[[], object], master: Process) -> None:
    while not condition():
        assert wait_briefly(master), master.communicate()


def handled_jobs(workdir: Workdir) -> set[int]:
    return {int(path.stem.partition("_")[2]) for path in workdir.path.glob("old/*.out")}


def compute_some(lab: LabSite, workdir: Workdir, master: Process) -> set[int]:
    """Let the master get the results of one computer's first jobs, and return those jobs."""
    client = OfficeComputer(lab.address, lab.password, 1).client_with_tasks(master)
    jobs = {task.sequence for task in client.tasks.values()}
    for name, task in list(client.tasks.items()):
        client.finish(name, square(task.sequence))
    client.ask(seconds=0.0)
    wait_until(lambda: handled_jobs(workdir) == jobs, master)
    return jobs


def compute_the_rest(lab: LabSite, master: Process) -> list[int]:
    """Work until the master has ended, and return the jobs that were computed."""
    jobs: list[int] = []
    computer = OfficeComputer(lab.address, lab.password, 2)
    computer.answer = lambda job: jobs.append(job) or square(job)
    computer.ask_lab()
    while wait_briefly(master):
        computer.work()
    return sorted(jobs)


def count_repairs(lab: LabSite) -> int:
    """Return how often a master has resent what the lab had lost, according to the log."""
    return (lab.workdir / "log").read_text().count("the lab had lost some of it")


@pytest.mark.slow
def test_commands_that_only_look_end_while_the_lab_is_away(lab: LabSite, tmp_path: Path) -> None:
    workdir = make_program(tmp_path / "job", 8)
    environ = lab.invite("ann")
    master = start_master(workdir, environ)
    compute_some(lab, workdir, master)
    kill(master)
    lab.kill(signal.SIGKILL)
    for command in "status", "jobs":
        run = workdir.run(command, environ=environ, command=[sys.executable, "-m", "pyboinc"])
        assert run.stderr.count("showing only what is in the job directory") == 1, run
    lab.start()


@pytest.mark.slow
def test_running_master_resends_a_deleted_batch(lab: LabSite, tmp_path: Path) -> None:
    workdir = make_program(tmp_path / "job", 8)
    master = start_master(workdir, lab.invite("ann"))
    earlier = compute_some(lab, workdir, master)
    (lab.workdir / "people/ann").rename(tmp_path / "deleted")
    wait_until(lambda: count_repairs(lab), master)
    assert compute_the_rest(lab, master) == sorted(set(range(8)) - earlier)
    run = finish(master)
    assert (run.stdout, run.code, count_repairs(lab)) == (ANSWER, 0, 1), run
    assert run.stderr.count(f"the {len(earlier)} of 8 that have results are not repeated") == 1
    assert "8 of 8 handled: 8 done, 0 failed" in run.stderr
    assert "are gone" not in run.stderr


@pytest.mark.slow
def test_restored_lab_does_not_deliver_outcomes_of_jobs_that_were_rerun(
    lab: LabSite, tmp_path: Path
) -> None:
    """The backup is made while the jobs are cancelled, and restored after they were rerun."""
    ann = lab.invite("ann")
    workdir = make_program(tmp_path / "job", 8)
    pyboinc = sys.executable, "-m", "pyboinc"
    master = start_master(workdir, ann)
    wait_until((workdir / "pyboinc_checkpoint").exists, master)
    kill(master)
    assert "8 jobs were cancelled" in workdir.run("cancel", environ=ann, command=pyboinc).stdout
    back_up(lab)
    rerun = workdir.run("rerun", "--failed", environ=ann, command=pyboinc)
    assert "8 jobs will be done again" in rerun.stdout
    master = start_master(workdir, ann)
    earlier = compute_some(lab, workdir, master)
    kill(master)
    restore(lab)
    master = start_master(workdir, ann)
    wait_until(lambda: count_repairs(lab), master)
    assert compute_the_rest(lab, master) == sorted(set(range(8)) - earlier)
    run = finish(master)
    assert (run.stdout, run.code) == (ANSWER, 0), run
    assert "the lab has an older state of this batch" in run.stderr


def test_job_that_was_skipped_is_computed_if_the_master_loses_its_output(bench: LabBench) -> None:
    """``Repair`` says that the master has the outputs of jobs 0 and 1, so the lab skips them.

    ``Reissue`` then asks for job 1 again.  The first argument of each is the command's number.
    """
    session = MasterSession(bench.submit("ann", 3))
    bench.call(session.execute, Repair(1, ({}, 0, SettledJobs(out=[(0, 2)]), 2)))
    counts = bench.call(session.count)
    assert (counts.done, counts.failed, session.read_updates(counts)[0]["outcomes"]) == (2, 0, [])
    bench.call(session.execute, Reissue(2, ([1], True)))
    counts = bench.call(session.count)
    assert (counts.done, counts.failed, counts.queued) == (1, 0, 2)


def test_batch_without_jobs_is_never_outdated(bench: LabBench) -> None:
    """A batch without jobs adopts the master's revision, 3; one with jobs keeps its own.

    Once the lab has deleted a finished batch, its master may submit more jobs.  With a lower
    revision, the new batch would look like a restored one, and they would be computed twice.
    """
    for jobs, revision in ((0, 3), (1, 0)):
        batch = bench.submit("ann", jobs)
        reply = bench.call(MasterSession(batch).begin, batch.directory.record, {}, 3)
        assert reply["revision"] == revision


def test_older_master_is_told_to_resend_lost_jobs(bench: LabBench) -> None:
    """A master of an earlier release sends no ``Repair``, but names jobs that the lab lacks."""
    session = MasterSession(bench.submit("ann", 3))
    with pytest.raises(BackendError, match="run the same command again"):
        bench.call(session.execute, Reissue(1, ([3], True)))
    with pytest.raises(BackendError, match="run the same command again"):
        bench.call(session.add_calls, CallsUpload(4, 5, 999, {}, [], 1), Mock())


def test_counts_include_outcomes_that_were_handled_before_they_were_counted() -> None:
    counts = Counts(total=5, queued=3, running=1, done=1)
    assert counts.including(handled=5, failures=1) == Counts(total=5, done=4, failed=1)
    assert counts.including(handled=0, failures=0) == counts


def test_job_that_succeeds_after_its_failure_was_handled_counts_as_failed() -> None:
    assert Counts(total=5, done=5).without_late_successes(1) == Counts(total=5, done=4, failed=1)
    for counts in Counts(total=5, done=3, failed=2), Counts(total=5, done=4, queued=1):
        assert counts.without_late_successes(1) == counts


def test_large_outcome_is_sent_alone_and_in_chunks(
    bench: LabBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(master_session, "_MAX_RESPONSE_BYTES", 10)
    monkeypatch.setattr("pyboinc.utils.filesystem.disk._CHUNK_BYTES", 8)
    batch = bench.submit("ann", 2)
    for name, size in (("1_0.out", 20), ("1_1.out", 1)):
        (batch.directory.new / name).write_bytes(bytes(size))
    fields, chunks = MasterSession(batch).read_updates(batch.counts)
    assert (fields["outcomes"], list(map(len, chunks))) == ([("1_0.out", 20)], [0, 8, 8, 4])


def test_full_disk_pauses_all_batches_with_one_line(
    bench: LabBench, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("pyboinc.lab.batch_manager._RETRY_SECONDS", 0.0)
    batches = [bench.submit(person, 1) for person in ("ann", "bob")]
    capfd.readouterr()
    with monkeypatch.context() as patch:
        full = Mock(f_blocks=1, f_bavail=0, f_frsize=4096)
        patch.setattr(disk_space, "os", Mock(wraps=os, statvfs=lambda path: full))
        bench.wait()
        bench.wait()
        # The lab deletes the file "reserve" to gain a little room for its log.
        assert (bench.batches.open_batches(), (bench.path / "reserve").exists()) == ([], False)
        with pytest.raises(JobDirectoryError, match="its disk is full"):
            MasterSession(batches[0]).has_updates([])
    bench.wait()
    assert bench.batches.open_batches() == batches
    full_line, room_line = capfd.readouterr().err.splitlines()
    assert ("is full" in full_line, "has room again" in room_line) == (True, True)
