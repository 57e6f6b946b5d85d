"""Tests that a lab gives right answers after a restore, a deleted batch or a full disk.

``bench`` is a lab in this process.

A batch's *revision* counts the commands that have made its outcomes obsolete, such as reruns.  If
the lab's revision is lower than the master's, the lab was restored from a backup and its outcomes
are *outdated*.  The master then sends a ``Repair`` command.
"""

from __future__ import annotations

import os
from unittest.mock import Mock

import pytest
from servers.lab_bench import LabBench

from pyboinc.backends import Counts
from pyboinc.errors import BackendError, JobDirectoryError
from pyboinc.lab.server import disk_space
from pyboinc.lab.server.members import master_session
from pyboinc.lab.server.members.master_requests import CallsUpload, Reissue, Repair, SettledJobs
from pyboinc.lab.server.members.master_session import MasterSession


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


def test_master_that_names_lost_jobs_is_told_to_resend_them(bench: LabBench) -> None:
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
    monkeypatch.setattr("pyboinc.lab.server.batch_manager._RETRY_SECONDS", 0.0)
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
