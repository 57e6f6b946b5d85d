"""Tests that a lab with little disk space frees the outputs that their masters have fetched."""

from __future__ import annotations

import pytest
from servers.served_bench import output

from pyboinc.lab.server.disk_space import DiskSpace
from pyboinc.lab.server.members.master_requests import Reissue
from pyboinc.lab.server.members.master_session import MasterSession

LARGE = output(bytes(range(256)) * 300)


@pytest.fixture
def batch(bench):
    """Has three outputs.  The master has fetched those of job 0 and job 1, which is small."""
    batch = bench.submit("ann", 3, max_output=10**6)
    client = bench.client(cpus=3)
    client.ask()
    for name, task in client.tasks.items():
        client.finish(name, output(1) if task.sequence == 1 else LARGE)
    client.ask()
    bench.wait()
    bench.call(MasterSession(batch).acknowledge, ["1_0.out", "1_1.out"], {})
    return batch


def leave_free(bench, monkeypatch, free_bytes):
    monkeypatch.setattr(DiskSpace, "_free_bytes", lambda _: free_bytes)
    bench.wait()


def sizes(directory):
    return {path.name: path.stat().st_size for path in directory.iterdir()}


@pytest.mark.parametrize(("free_bytes", "kept"), [(100e9, len(LARGE)), (150e6, 0)])
def test_only_large_fetched_outputs_are_freed_and_only_if_space_is_short(
    bench, batch, monkeypatch, free_bytes, kept
):
    leave_free(bench, monkeypatch, free_bytes)
    assert sizes(batch.directory.old) == {"1_0.out": kept, "1_1.out": len(output(1))}
    assert sizes(batch.directory.new) == {"1_2.out": len(LARGE)}


def test_job_with_a_freed_output_stays_done_after_a_restart(bench, batch, monkeypatch):
    leave_free(bench, monkeypatch, 150e6)
    bench.restart()
    assert bench.status().programs[0].jobs["done"] == 3


def test_freed_output_is_computed_again_if_the_master_loses_its_copy(bench, batch, monkeypatch):
    leave_free(bench, monkeypatch, 150e6)
    session = MasterSession(batch)
    bench.call(session.execute, Reissue(1, ([0, 1], True)))
    assert sizes(batch.directory.new).keys() == {"1_1.out", "1_2.out"}
    assert bench.call(session.count).queued == 1


@pytest.mark.parametrize(("age", "kept"), [(0, 0), (60, len(LARGE))])
def test_refused_upload_makes_room_only_while_it_waits(bench, batch, monkeypatch, age, kept):
    batch.hosted.project.refused_uploads["1_7_0"] = bench.now - age
    leave_free(bench, monkeypatch, 100e9)
    assert sizes(batch.directory.old)["1_0.out"] == kept


def test_hard_linked_backup_keeps_a_freed_output(bench, batch, monkeypatch, tmp_path):
    (tmp_path / "copy").hardlink_to(batch.directory.old / "1_0.out")
    leave_free(bench, monkeypatch, 150e6)
    assert (tmp_path / "copy").read_bytes() == LARGE
