"""Tests of a batch's jobs, queue, database and uploads, with the test acting as the hosts.

``bench`` (see ``emulator_bench``) is a batch without a server or workers:

    bench.create(n)       creates jobs until there are n; job 0 is named 1_0
    bench.send()          sends the next instance to a host, and returns (job, instance)
    bench.answer(...)     reports an output for an instance; bench.fail(...) reports an error
    bench.do(*outputs)    sends and answers one instance for each output, and then commits
    bench.reopen()        restarts the batch as after a kill, losing what is not committed
    bench.names(folder)   lists the files in upload/ or new/
    bench.tally()         returns the numbers of (all, done, failed) jobs, and of retries

Instance 2 of job 1_0 is named 1_0_2.  Its output waits in upload/ until the job's rows are
committed, and is then *delivered* to new/.  As in BOINC, ``job.results`` are the rows of its
instances.  Every job's archive has the digest "ab".  To *reissue* a job is to run it again after it
has finished.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sqlite3
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from servers.emulator_bench import Bench

from pyboinc import codec
from pyboinc.backends import failure_from_bytes
from pyboinc.config.faults import FaultPlan
from pyboinc.config.faults.distributions import Latency
from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError, DirectoryDamaged, JobDirectoryError
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.jobs.project import ClientState, Outcome, Report, ServerState, ValidateState
from pyboinc.jobs.project.states import EXIT_ABORTED_VIA_GUI
from pyboinc.server.batch import job_maker, reruns
from pyboinc.server.batch import jobs as jobs_module
from pyboinc.server.batch import uploads as uploads_module
from pyboinc.server.batch.uploads import Uploads
from pyboinc.server.batch_database.attempts_from_rows import attempts_of, failure_of
from pyboinc.server.batch_database.records import InstanceExecution, Tally, workunit_id
from pyboinc.server.batch_database.running_progress import sent_instances
from pyboinc.server.batch_database.store import Store
from pyboinc.server.emulated.hosts import EmulatedHosts
from pyboinc.system import storage
from pyboinc.utils.filesystem import disk


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """An empty project."""
    bench = Bench(tmp_path)
    yield bench
    bench.jobs.store.close()


# ---------------------------------------------------------------- a job's life


def test_clock_advances_during_system_sleep(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the project would give clients deadlines that have already passed."""
    before = bench.jobs.now()
    original = time.clock_gettime
    night = 8 * 3600.0
    # On macOS, CLOCK_MONOTONIC counts the time asleep; see its clock_gettime(3).
    since_boot = time.CLOCK_BOOTTIME if sys.platform == "linux" else time.CLOCK_MONOTONIC
    slept = {since_boot: night, time.CLOCK_REALTIME: night}
    monkeypatch.setattr(
        time, "clock_gettime", lambda clock: original(clock) + slept.get(clock, 0.0)
    )
    assert bench.jobs.now() >= before + night


def test_an_output_is_delivered_when_its_rows_are_durable(bench: Bench) -> None:
    bench.create()
    bench.answer(*bench.send(), 42)
    assert (bench.names("upload"), bench.names("new")) == (["1_0_0"], [])
    assert bench.jobs.store.has_staged_changes
    assert bench.jobs.commit()
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])
    assert not bench.jobs.store.has_staged_changes
    assert not bench.jobs.commit()
    assert bench.tally() == (1, 1, 0, 0)
    assert codec.decode((bench.path / "new/1_0.out").read_bytes(), codec.Registry({})) == 42


def test_job_is_retried_until_max_errors(bench: Bench) -> None:
    bench.create(max_errors=2)
    for _ in range(3):
        bench.fail(*bench.send())
    assert bench.jobs.unsent.take() is None
    bench.jobs.commit()
    assert bench.names("new") == ["1_0.error"]
    failure = failure_from_bytes((bench.path / "new/1_0.error").read_bytes())
    assert (failure.index, failure.reason) == (0, "too many errors")
    assert [attempt.outcome for attempt in failure.attempts] == ["client error"] * 3
    assert bench.tally() == (1, 0, 1, 2)


def test_undecodable_output_is_a_validate_error(bench: Bench) -> None:
    bench.create()
    bench.answer(*bench.send(), b"cos\nsystem\n.")
    job, instance = bench.send()
    (bench.path / "slot/out").unlink(missing_ok=True)
    output = bench.jobs.upload(str(bench.path / "slot"), f"{job.workunit.name}_{instance}")
    assert output is None
    bench.jobs.report(job.workunit.id, Report.success(instance, output))
    bench.do(7)
    outcomes = [result.outcome for result in job.results]
    assert outcomes == [Outcome.VALIDATE_ERROR, Outcome.VALIDATE_ERROR, Outcome.SUCCESS]
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])


def test_equal_values_agree_whatever_their_bytes(bench: Bench) -> None:
    """Equal sets can be pickled in different orders."""
    first = codec.encode({0, 8})
    second = codec.encode(_same_set_in_other_order())
    assert first != second
    bench.create(quorum=2)
    bench.do(first, second)
    assert bench.tally() == (1, 1, 0, 0)
    assert (bench.path / "new/1_0.out").read_bytes() == first


def _same_set_in_other_order() -> set[int]:
    values = {0, 8}
    values.clear()
    values.update((8, 0))
    return values


def test_quorum_decides_between_differing_outputs(bench: Bench) -> None:
    bench.create(quorum=2)
    bench.do(1, 2)
    assert (bench.names("upload"), bench.names("new")) == (["1_0_0", "1_0_1"], [])
    job, instance = bench.send("host-9")
    bench.answer(job, instance, 2)
    assert len(bench.names("upload")) == 3, "what lost the vote stays until the rows say so"
    bench.jobs.commit()
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])
    assert [result.validate_state for result in job.results] == [
        ValidateState.INVALID,
        ValidateState.VALID,
        ValidateState.VALID,
    ]


def test_missing_output_matches_no_other(bench: Bench) -> None:
    bench.create(quorum=2)
    bench.do({0, 8})
    (bench.path / "upload/1_0_0").unlink()
    bench.do(codec.encode(_same_set_in_other_order()))
    assert bench.tally() == (1, 0, 0, 1)


def test_late_output_is_accepted_if_first(bench: Bench) -> None:
    bench.create()
    job, instance = bench.send()
    bench.jobs.expire(job.workunit.id, instance)
    assert [result.outcome for result in job.results] == [Outcome.NO_REPLY, Outcome.INIT]
    bench.answer(job, instance, 5)
    bench.jobs.commit()
    assert bench.names("new") == ["1_0.out"]
    assert bench.jobs.unsent.take() is None


def test_late_output_after_delivery_is_removed(bench: Bench) -> None:
    bench.create()
    job, instance = bench.send()
    bench.jobs.expire(job.workunit.id, instance)
    bench.do(5)
    bench.answer(bench.jobs.job(job.workunit.id), instance, 5)
    bench.jobs.commit()
    reruns.deliver_or_delete_uploads(bench.jobs)
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])
    assert bench.tally() == (1, 1, 0, 1)


def test_leftover_uploads_of_earlier_batch_are_removed(bench: Bench) -> None:
    bench.create()
    for name in ("2_0.error", "2_3_0"):
        (bench.path / "upload" / name).write_text("half")
    bench.reopen()
    assert bench.names("upload") == []


def test_duplicate_report_is_ignored(bench: Bench) -> None:
    bench.create()
    job, instance = bench.send()
    (bench.path / "slot/out").write_bytes(codec.encode(5))
    output = bench.jobs.upload(str(bench.path / "slot"), f"{job.workunit.name}_{instance}")
    report = Report.success(instance, output)
    bench.jobs.report(job.workunit.id, report)
    bench.jobs.report(job.workunit.id, report)
    bench.jobs.commit()
    assert (bench.names("new"), bench.tally()) == (["1_0.out"], (1, 1, 0, 0))


def test_queue_orders_by_priority_then_call_order(bench: Bench) -> None:
    for number, priority in enumerate((0, 5, 0, 5)):
        call = SpooledCall(number, "s.py", "ab", 1, {}, 0, 0, "0")
        bench.jobs.create_job(call, Limits(priority=priority))
    assert [bench.send()[0].details.sequence for _ in range(4)] == [1, 3, 0, 2]


def test_only_running_jobs_and_the_next_ones_stay_in_memory(bench: Bench, monkeypatch) -> None:
    monkeypatch.setattr("pyboinc.server.batch.unsent._READ_AHEAD", 1)
    bench.create(3)
    job, instance = bench.send()
    bench.jobs.commit()
    assert sorted(bench.jobs._jobs) == [job.workunit.id, job.workunit.id + 1]
    bench.answer(job, instance, 0)
    bench.do(1, 2)
    assert len(bench.names("new")) == 3
    assert bench.jobs._jobs == {}
    bench.jobs.release_job(job.workunit.id)


def test_rerun_job_reaches_quorum_on_different_hosts(bench: Bench) -> None:
    bench.create(20, quorum=2)
    hosts = EmulatedHosts(2, FaultPlan(), Latency())
    for _ in range(2):
        for _ in range(40):
            unsent = bench.jobs.unsent.take()
            assert unsent is not None
            job, result = unsent
            plan = hosts.plan(job.details.sequence, result.instance, job.results)
            bench.jobs.send(job, result.instance, plan.host, InstanceExecution(slot=0))
            bench.answer(job, result.instance, 1)
            first, second = job.results[-2:]
            assert first.host != second.host
        bench.jobs.commit()
        reruns.reissue(bench.jobs, range(20))


def test_withdrawn_instance_does_not_count_as_retry(bench: Bench) -> None:
    bench.create(3)
    bench.send()
    bench.jobs.cancel()
    bench.jobs.commit()
    reruns.reissue(bench.jobs, [0, 1, 2])
    bench.fail(*bench.send())
    bench.do(1, 2, 3)
    assert bench.tally() == (3, 3, 0, 1)
    bench.reopen()
    assert bench.tally() == (3, 3, 0, 1)


def test_retries_are_queued_behind_earlier_instances(bench: Bench) -> None:
    bench.create(2)
    bench.fail(*bench.send())
    bench.create(3, first=2)
    bench.jobs.commit()
    for expected in ([(1, 0), (0, 1), (2, 0)], [(1, 0), (2, 0), (0, 1)]):
        sent = [bench.send() for _ in range(3)]
        assert [(job.details.sequence, instance) for job, instance in sent] == expected
        # This undoes the sends, which are not committed.  After a restart, retries come last.
        bench.reopen()


# ---------------------------------------------------------------- cancelling and rerunning


def test_cancelled_jobs_fail(bench: Bench) -> None:
    bench.create(3)
    bench.do(1)
    bench.send()
    assert len(bench.jobs.cancel()) == 2
    bench.jobs.commit()
    assert bench.names("new") == ["1_0.out", "1_1.error", "1_2.error"]
    assert bench.jobs.unsent.take() is None
    failure = failure_from_bytes((bench.path / "new/1_1.error").read_bytes())
    assert "cancelled" in failure.reason
    assert bench.tally() == (3, 1, 2, 0)


def test_cancel_aborts_running_instances(bench: Bench) -> None:
    bench.create(2)
    bench.send()
    bench.jobs.cancel()
    bench.jobs.commit()
    (running,), (unsent,) = (bench.jobs.store.find_job(name).results for name in ("1_0", "1_1"))
    # 202 is BOINC's exit status for "aborted by the project".
    assert (running.outcome, running.exit_status) == (Outcome.CLIENT_ERROR, 202)
    assert running.client_state == ClientState.ABORTED
    assert attempts_of(bench.jobs.store.find_job("1_0"))[0].outcome == "withdrawn"
    assert unsent.outcome == Outcome.DIDNT_NEED
    assert bench.names("new") == ["1_0.error", "1_1.error"]
    assert bench.tally() == (2, 0, 2, 0)


def test_rerun_reissues_only_finished_jobs(bench: Bench) -> None:
    bench.create(2, max_errors=1)
    bench.do(1)
    for _ in range(2):
        bench.fail(*bench.send())
    bench.create(3, max_errors=1, first=2)
    assert bench.tally() == (3, 1, 1, 1)
    reruns.reissue(bench.jobs, [0, 1, 2])
    assert bench.tally()[:3] == (3, 0, 0)
    bench.do(5, 6, 7)
    assert bench.tally()[:3] == (3, 3, 0)
    assert bench.names("new") == ["1_0.out", "1_1.error", "1_1.out", "1_2.out"]


def test_rerun_resets_error_count(bench: Bench) -> None:
    bench.create(1, max_errors=2)
    for tries in (3, 3, 3):
        for number in range(tries):
            assert bench.tally()[2] == 0, number
            bench.fail(*bench.send())
            bench.jobs.commit()
        assert bench.tally()[2] == 1
        reruns.reissue(bench.jobs, [0])
        bench.jobs.commit()
    job_maker.change_limits(bench.jobs, workunit_id(1, 0), Limits(max_errors=1))
    for _ in range(2):
        assert bench.tally()[2] == 0
        bench.fail(*bench.send())
    assert bench.tally()[2] == 1


def test_aborts_by_volunteers_do_not_count_against_a_lowered_limit(bench: Bench) -> None:
    """An abort is not an error of the job.

    If a job has more errors than a new limit allows, its stored limit is raised by their number, so
    that it does not fail at once.  Two aborts must not cause that.
    """
    bench.create(1, max_errors=8)
    for _ in range(2):
        job, instance = bench.send()
        bench.jobs.report(job.workunit.id, Report.error(instance, EXIT_ABORTED_VIA_GUI))
    job_maker.change_limits(bench.jobs, workunit_id(1, 0), Limits(max_errors=1))
    assert job.workunit.max_error_results == 1 and not job.workunit.finished


def test_double_reissue_discounts_earlier_errors_once(bench: Bench) -> None:
    """A rerun or new code raises a job's stored error limit by the number of its errors so far.

    After several of these, subtracting those errors must still give the user's own limit.
    """
    bench.create(1, max_errors=1)
    for _ in range(2):
        bench.fail(*bench.send())
    bench.jobs.commit()
    reruns.reissue(bench.jobs, [0])
    bench.jobs.commit()
    bench.fail(*bench.send())
    bench.jobs.commit()
    for digest in ("cd", "ef"):
        reruns.replace_archives(bench.jobs, {"ab": digest})
    bench.jobs.commit()
    assert jobs_with_other_limits(bench, Limits(max_errors=1)) == set()


def jobs_with_other_limits(bench: Bench, limits: Limits) -> set[int]:
    """Return the sequences of the unfinished jobs that don't have these *limits*."""
    job_ids = range(workunit_id(1, 0), workunit_id(2, 0))
    stored = job_maker.limits_of_unfinished_jobs(bench.jobs.store, job_ids)
    return {job_ids.index(job_id) for job_id in stored if stored[job_id] != limits.asdict()}


def test_changed_limits_apply_only_to_unfinished_jobs(bench: Bench) -> None:
    bench.create(3, memory=2e8)
    bench.do(1)
    limits = Limits(memory=3e8, priority=4)
    assert jobs_with_other_limits(bench, limits) == {1, 2}
    job_maker.change_limits(bench.jobs, workunit_id(1, 2), limits)
    bench.jobs.commit()
    assert jobs_with_other_limits(bench, limits) == {1}
    bench.reopen()
    jobs = [bench.send()[0] for _ in range(2)]
    assert [(job.details.sequence, job.details.memory) for job in jobs] == [(2, 3e8), (1, 2e8)]
    assert bench.jobs.unsent.take() is None


def test_only_if_lost_reissues_only_lost_outcomes(bench: Bench) -> None:
    bench.create(3)
    bench.do(1, 2)
    (bench.path / "new/1_0.out").rename(bench.path / "old/1_0.out")
    (bench.path / "new/1_1.out").unlink()
    bench.answer(*bench.send(), 3)
    reruns.reissue(bench.jobs, [0, 1, 2], only_if_lost=True)
    assert bench.tally() == (3, 2, 0, 1)


# ---------------------------------------------------------------- after a kill


def test_uncommitted_instance_runs_again_after_kill(bench: Bench) -> None:
    bench.create()
    job, instance = bench.send()
    bench.jobs.commit()
    bench.answer(job, instance, 5)
    in_progress = bench.reopen()
    assert [(job.workunit.name, result.instance) for job, result in in_progress] == [("1_0", 0)]
    bench.jobs.renew_deadline(*in_progress[0])
    bench.answer(in_progress[0][0], 0, 5)
    bench.jobs.commit()
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])


def test_pending_output_is_validated_again_after_kill(bench: Bench) -> None:
    bench.create(quorum=2)
    bench.answer(*bench.send("host-1"), b"garbage")
    bench.send("host-2")
    bench.jobs.commit()
    ((job, _),) = bench.reopen()
    bench.answer(job, 1, 42)
    bench.do(42)
    assert [result.outcome for result in job.results] == [
        Outcome.VALIDATE_ERROR,
        Outcome.SUCCESS,
        Outcome.SUCCESS,
    ]
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])


def test_committed_outcomes_are_delivered_after_kill(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench.create(2, max_errors=1)
    bench.do(5)
    for _ in range(2):
        bench.fail(*bench.send())
    with monkeypatch.context() as patch:
        patch.setattr(Uploads, "deliver", lambda *arguments: None)
        bench.jobs.commit()
    (bench.path / "new/1_0.out").rename(bench.path / "upload/1_0_0")
    (bench.path / "upload/1_1_0").write_bytes(b"of an instance that failed")
    (bench.path / "upload/nonsense").touch()
    (bench.path / "upload/1_x").touch()
    (bench.path / "upload/2_0_0").touch()
    assert bench.reopen() == []
    assert bench.names("new") == ["1_0.out", "1_1.error"]
    assert bench.names("upload") == []


def test_uncommitted_failure_leaves_no_second_outcome(bench: Bench) -> None:
    bench.create()
    (bench.path / "upload/1_0.error").write_text("written before the kill")
    bench.reopen()
    bench.do(5)
    bench.reopen()
    assert (bench.names("upload"), bench.names("new")) == ([], ["1_0.out"])


def test_lost_outcome_is_recomputed(bench: Bench) -> None:
    bench.create(3)
    bench.do(1, 2, 3)
    (bench.path / "new/1_1.out").unlink()
    (bench.path / "new/1_2.out").rename(bench.path / "old/1_2.out")
    bench.reopen()
    assert bench.tally() == (3, 2, 0, 1)
    assert bench.send()[0].workunit.name == "1_1"


def test_the_clock_does_not_run_backwards(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    bench.create()
    before = bench.jobs.store.time_of_last_commit()
    monkeypatch.setattr(jobs_module.time, "time", lambda: 0.0)
    bench.reopen()
    assert bench.jobs.now() >= before


def test_failure_with_empty_error_mask_has_a_message(bench: Bench) -> None:
    bench.create()
    job, _ = bench.send()
    assert failure_of(job).reason == "given up"
    assert [attempt.outcome for attempt in failure_of(job).attempts] == ["in progress"]


# ---------------------------------------------------------------- the database


def test_damaged_or_unopenable_database_is_reported(tmp_path: Path) -> None:
    (tmp_path / "db").write_bytes(b"nonsense" * 1000)
    with pytest.raises(DirectoryDamaged, match="db is damaged: file is not a database"):
        Store(tmp_path / "db")
    with pytest.raises(BackendError, match="cannot be used: unable to open"):
        Store(tmp_path / "nowhere/db")
    with pytest.raises(BackendError, match="cannot be used: unable to open"):
        Store(tmp_path / "none", read_only=True)


def test_database_write_error_is_explained(bench: Bench) -> None:
    bench.create()
    bench.send()
    with sqlite3.connect(bench.path / "db") as database:
        database.execute("drop table result")
    database.close()
    with pytest.raises(BackendError, match="cannot be used: no such table: result; fix that"):
        bench.jobs.commit()


def test_read_only_database_rejects_writes(bench: Bench) -> None:
    bench.create(2)
    bench.do(5)
    job, _ = bench.send()
    bench.jobs.commit()
    reader = Store(bench.path / "db", read_only=True)
    assert reader.tally(1) == Tally(2, 1, 0, 0)
    assert [sent.job_id for sent in sent_instances(reader, 1, "slots")] == [workunit_id(1, 1)]
    stored_job = reader.find_job("1_1")
    assert stored_job is not None
    assert stored_job.results[0].server_state == ServerState.IN_PROGRESS
    assert reader.find_job("1_7") is None
    assert reader.retried_job_ids(1) == []
    with pytest.raises(BackendError, match="readonly"):
        reader.begin_batch("another")
    reader.close()
    bench.fail(job, 0)
    bench.jobs.commit()
    assert bench.jobs.store.retried_job_ids(1) == [workunit_id(1, 1)]


def test_token_identifies_one_batch(tmp_path: Path) -> None:
    store = Store(tmp_path / "db")
    assert [store.begin_batch(token) for token in ("a", "b", "a")] == [1, 2, 1]
    assert store.begin_batch("c", 17) == 17
    assert store.begin_batch("d") == 18
    store.close()


def test_unfinished_jobs_restart_with_replaced_archive(bench: Bench) -> None:
    """The jobs' archive has the digest "ab", so only the second replacement affects them."""
    bench.create(2)
    job, instance = bench.send()
    bench.jobs.commit()
    sent_time = job.results[instance].sent_time
    for replaced, is_restarted in (({"ef": "gh"}, False), ({"ab": "cd"}, True)):
        reruns.replace_archives(bench.jobs, replaced)
        bench.jobs.commit()
        bench.reopen()
        (in_progress,) = bench.jobs.results_in_progress()
        assert (in_progress[1].sent_time != sent_time) == is_restarted
    assert bench.jobs.archive_digest(bench.send()[0]) == "cd"
    reruns.replace_archives(bench.jobs, {})
    assert bench.jobs.archive_digest(job) == "ab"


def test_outputs_of_a_replaced_archive_have_no_vote(bench: Bench) -> None:
    """Two outputs of the old code wait for a third.  They must not count towards the quorum."""
    bench.create(1, quorum=3)
    bench.do("old", "old")
    reruns.replace_archives(bench.jobs, {"ab": "cd"})
    bench.jobs.commit()
    bench.do("new")
    assert bench.names("new") == []
    bench.do("new", "new")
    assert (bench.path / "new/1_0.out").read_bytes() == codec.encode("new")


def test_legacy_workunit_uses_replaced_archive(bench: Bench) -> None:
    """In a database from an early release, a job's archive digest may differ from its call's."""
    bench.create()
    call = SpooledCall(0, "s.py", "call's", 1, {}, 0, 0, "0")
    job_id = workunit_id(1, 0)
    stored = bench.jobs.store.load_details(range(job_id, job_id + 1))
    job_maker.reconcile_job(bench.jobs, call, stored[job_id])
    reruns.replace_archives(bench.jobs, {"call's": "cd"})
    bench.jobs.commit()
    bench.reopen()
    assert bench.jobs.archive_digest(bench.send()[0]) == "cd"


# ---------------------------------------------------------------- uploaded files


@pytest.fixture
def uploads(tmp_path: Path) -> Uploads:
    """An empty upload directory, with new/, old/ and a slot beside it.

    Its ``sync()`` makes new files durable, with an fsync for each, or with one call of Linux's
    ``syncfs``, which flushes the whole file system.
    """
    for name in ("new", "old", "slot"):
        (tmp_path / name).mkdir()
    return Uploads(tmp_path / "upload", tmp_path / "new", tmp_path / "old")


@pytest.mark.parametrize("number", [1, 20])
@pytest.mark.parametrize("all_at_once", [True, False])
def test_uploads_are_synced_one_by_one_or_all_at_once(
    uploads: Uploads, monkeypatch: pytest.MonkeyPatch, number: int, all_at_once: bool
) -> None:
    if not all_at_once:
        monkeypatch.setattr(storage, "syncfs_reports_errors", lambda *_: False)
    synced_files: list[str] = []
    original = uploads_module._sync_file
    monkeypatch.setattr(
        uploads_module, "_sync_file", lambda path: (synced_files.append(path), original(path))
    )
    for name in range(number):
        uploads.write(str(name), b"data")
    uploads.sync()
    can_use_syncfs = storage.syncfs_reports_errors(sys.platform, os.uname().release)
    assert len(synced_files) == (0 if number > 1 and can_use_syncfs else number)
    uploads.sync()
    assert len(synced_files) <= number


def _make_syncfs_fail(monkeypatch: pytest.MonkeyPatch, number: int) -> list[str]:
    """Make syncfs fail with the errno *number*; return a list of the files that get an fsync."""

    def fail(descriptor: int) -> int:
        ctypes.set_errno(number)
        return -1

    files: list[str] = []
    library = SimpleNamespace(syncfs=fail)
    monkeypatch.setattr(ctypes, "CDLL", lambda name, use_errno: library)
    monkeypatch.setattr(uploads_module, "_sync_file", files.append)
    return files


@pytest.mark.linux  # syncfs
def test_a_failed_flush_is_final(uploads: Uploads, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a write error, an fsync of each file could succeed although the data is lost."""
    files = _make_syncfs_fail(monkeypatch, errno.EIO)
    for name in range(20):
        uploads.write(str(name), b"data")
    with pytest.raises(JobDirectoryError, match=os.strerror(errno.EIO)):
        uploads.sync()
    assert files == []


def test_files_are_synced_individually_without_syncfs(
    uploads: Uploads, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = _make_syncfs_fail(monkeypatch, errno.ENOSYS)
    for name in range(20):
        uploads.write(str(name), b"data")
    uploads.sync()
    assert len(files) == 20


@pytest.mark.parametrize(
    ("system", "release", "reports_errors"),
    [
        ("linux", "5.8.0", True),
        ("linux", "6.1.0-18-amd64", True),
        ("linux", "5.7.19", False),
        ("linux", "4.19-rc1", False),
        ("linux", "unknown", False),
        ("darwin", "23.1.0", False),
    ],
)
def test_syncfs_is_not_used_before_linux_5_8(
    system: str, release: str, reports_errors: bool
) -> None:
    """Before that version, syncfs did not report write errors."""
    assert storage.syncfs_reports_errors(system, release) is reports_errors


def test_sync_is_skipped_without_new_files(
    uploads: Uploads, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: list[str] = []
    # `before_step` is called before each change on disk, with the name of that change.
    monkeypatch.setattr(disk, "before_step", lambda step, about: steps.append(step))
    uploads.sync()
    uploads.write("a", b"data")
    uploads.delete("a")
    uploads.sync()
    assert steps == ["remove"]
    uploads.write("a", b"data")
    uploads.sync()
    uploads.deliver([("a", "1_0.out"), ("b", "1_1.out")])
    uploads.sync()
    assert steps == ["remove", "sync uploads", "deliver", "deliver"]


def test_failed_write_leaves_no_partial_file(
    uploads: Uploads, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def open_on_full_disk(path: str, mode: str) -> Any:
        Path(path).write_bytes(b"ha")
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(uploads_module, "open", open_on_full_disk, raising=False)
    with pytest.raises(OSError, match="No space left"):
        uploads.write("1_0.error", b"half")
    assert uploads.upload_names() == []


def test_output_is_found_in_upload_new_or_old(uploads: Uploads, tmp_path: Path) -> None:
    (tmp_path / "slot/out").write_bytes(b"data")
    uploads.take_from_slot(str(tmp_path / "slot"), "1_0_0")
    assert uploads.read("1_0_0", 10, "1_0.out") == b"data"
    assert uploads.read("1_0_0", 3, "1_0.out") is None
    uploads.deliver([("1_0_0", "1_0.out")])
    assert uploads.read("1_0_0", 10, "1_0.out") == b"data"
    assert uploads.has_outcome("1_0.out")
    (tmp_path / "new/1_0.out").rename(tmp_path / "old/1_0.out")
    assert uploads.read("1_0_0", 10, "1_0.out") == b"data"
    assert uploads.has_outcome("1_0.out")
    assert uploads.outcome_names() == {"1_0.out"}
    assert not uploads.has_outcome("1_1.out")
    (tmp_path / "upload/1_1_0").symlink_to("/etc/passwd")
    assert uploads.read("1_1_0", 10**6, "1_1.out") is None


def test_failed_delivery_is_explained_and_keeps_file(
    uploads: Uploads, monkeypatch: pytest.MonkeyPatch
) -> None:

    def fail(step: str, about: str) -> None:
        if step == "deliver":
            raise OSError(errno.ENOSPC, "")

    monkeypatch.setattr(disk, "before_step", fail)
    uploads.write("1_0_0", b"data")
    with pytest.raises(OSError, match="cannot move .*the disk is full; nothing is lost"):
        uploads.deliver([("1_0_0", "1_0.out")])
    assert uploads.upload_names() == ["1_0_0"]


def test_rejected_upload_is_recorded_as_upload_failed(bench: Bench) -> None:
    bench.create()
    job, instance = bench.send()
    bench.jobs.report(job.workunit.id, Report.error(instance, 0, ClientState.UPLOAD_FAILED))
    assert job.results[0].client_state == ClientState.UPLOAD_FAILED
    bench.do(5)
    assert bench.names("new") == ["1_0.out"]
