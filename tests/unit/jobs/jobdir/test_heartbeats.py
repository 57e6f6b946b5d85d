"""Locks on a disk where ``flock`` holds only within one computer."""

from __future__ import annotations

import fcntl
import os
import time
from contextlib import closing, contextmanager

import pytest
from job_hosts.clients import until

from pyboinc.errors import DirectoryBusy
from pyboinc.jobs.jobdir import heartbeats, locks
from pyboinc.jobs.jobdir.heartbeats import Holder
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.server.batch_database.reading import open_to_read
from pyboinc.server.batch_database.store import Store
from pyboinc.server.serve.server_discovery import ServerDiscovery


@pytest.fixture(autouse=True)
def quick_heartbeats(monkeypatch):
    monkeypatch.setattr(heartbeats, "RENEWAL_SECONDS", 0.02)
    monkeypatch.setattr(heartbeats, "_POLL_SECONDS", 0.01)


@pytest.fixture
def on_node(monkeypatch):
    @contextmanager
    def on_node(name):
        real = os.uname()
        with monkeypatch.context() as patch:
            patch.setattr(fcntl, "flock", lambda *_: None)
            patch.setattr(os, "uname", lambda: os.uname_result((real[0], name, *real[2:])))
            yield

    return on_node


@pytest.fixture
def master(tmp_path, on_node):
    lock = locks.MasterLock(tmp_path)
    with on_node("login1"):
        lock.acquire()
    yield lock
    lock.release()


def test_running_master_keeps_other_computers_out_until_its_release(tmp_path, master):
    path = JobPaths(tmp_path).lock
    assert (locks.lock_holder(path), locks.other_computer_with(path)) == (os.getpid(), "login1")
    with pytest.raises(DirectoryBusy, match="on login1"):
        locks.MasterLock(tmp_path).acquire()
    with pytest.raises(DirectoryBusy, match="a master"):
        ServerDiscovery(tmp_path).lock_for_shared_server()
    master.release()
    assert not Holder.at(path).heartbeat and locks.lock_holder(path) is None


def test_heartbeat_keeps_the_time_of_the_masters_start(tmp_path, master):
    path = JobPaths(tmp_path).lock
    with heartbeats._own.mutex:
        os.utime(path, (5, 5))
        first = Holder.at(path)
    until(lambda: Holder.at(path) != first)
    master.release()
    assert path.stat().st_mtime == 5


@pytest.mark.parametrize("age", [-3600, 0, 3600])
def test_killed_holders_heartbeat_expires_whatever_its_clock(tmp_path, monkeypatch, age):
    monkeypatch.setattr(heartbeats, "EXPIRY_SECONDS", 0.1)
    (tmp_path / "lock").write_text(f"17\nlogin1\n{time.time_ns() - age * 10**9}\n")
    locks.release(locks.take_lock(tmp_path / "lock"))
    assert Holder.at(tmp_path / "lock") == (os.getpid(), os.uname().nodename, 0)


def test_old_heartbeat_that_changes_is_a_running_holders(tmp_path, monkeypatch):
    path = tmp_path / "lock"
    path.write_text("17\nlogin1\n1\n")
    monkeypatch.setattr(heartbeats, "RENEWAL_SECONDS", 600)
    monkeypatch.setattr(time, "sleep", lambda _: path.write_text("17\nlogin1\n2\n"))
    assert heartbeats.is_beating_elsewhere(path)


def test_master_that_was_stopped_for_too_long_gives_way(tmp_path, master):
    master.verify()
    with heartbeats._own.mutex:
        JobPaths(tmp_path).lock.write_text("17\nlogin2\n1\n")
    with pytest.raises(DirectoryBusy, match="another computer has taken over"):
        master.verify()
    master.release()
    assert Holder.at(JobPaths(tmp_path).lock) == (17, "login2", 1)


def test_database_of_another_computers_server_is_read_from_a_copy(tmp_path, master):
    database = tmp_path / "project.sqlite"
    with closing(Store(database)) as store:
        store.served_value("word", "in the write-ahead log")
        with open_to_read(database, JobPaths(tmp_path).lock) as reader:
            assert reader.path != database
            assert reader.execute("select value from served") == [("in the write-ahead log",)]


def test_killed_servers_heartbeat_delays_only_the_first_master(tmp_path):
    path = tmp_path / "lock"
    path.write_text("17\nlogin1\n1\n")
    os.close(locks.try_lock_shared(path))
    assert not Holder.at(path).is_elsewhere
