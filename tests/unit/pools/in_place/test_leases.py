"""Only a permitted job runs in place, and only one of its instances at a time."""

from __future__ import annotations

import pytest

from pyboinc.pools.in_place import leases
from pyboinc.pools.in_place.leases import EXPIRY_SECONDS, Lease, LeaseLost
from pyboinc.pools.in_place.permits import Permit, Permits
from pyboinc.pools.signatures import create_secret_key

PERMIT = Permit("launch", ["state"], "checkpoints", 1000, "run")


class Clock:
    """Virtual time, which calls *on_sleep* whenever a waiting side sleeps."""

    def __init__(self):
        self.now = 1000.0
        self.on_sleep = lambda: None

    def sleep(self, seconds):
        self.now += seconds
        self.on_sleep()


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(leases, "_now", lambda: clock.now)
    monkeypatch.setattr(leases.time, "sleep", clock.sleep)
    return clock


@pytest.fixture
def permits(tmp_path):
    (tmp_path / ".pyboinc").mkdir()
    create_secret_key(tmp_path / ".pyboinc")
    permits = Permits(tmp_path)
    permits.grant(7, PERMIT, b"input")
    return permits


def held(permits, instance):
    lease = Lease(permits.path_of(7), instance)
    lease.take()
    return lease


def test_permit_holds_only_for_its_job_and_its_input(permits):
    assert permits.find(7, b"input") == PERMIT
    assert permits.find(7, b"other input") is None
    assert permits.find(8, b"input") is None


def test_changed_or_moved_permit_is_refused(permits):
    text = permits.path_of(7).read_text()
    permits.grant(8, PERMIT, b"other input")
    permits.path_of(8).write_text(text)
    permits.path_of(7).write_text(text.replace("launch", "attack"))
    assert permits.find(7, b"input") is permits.find(8, b"input") is None


def test_retry_waits_until_a_silent_instance_has_paused_its_calls(permits, clock):
    first = held(permits, 0)
    began_at = clock.now
    held(permits, 1)
    assert clock.now > began_at + EXPIRY_SECONDS and first.is_overdue
    with pytest.raises(LeaseLost):
        first.renew()


def test_retry_begins_as_soon_as_the_earlier_instance_has_given_way(permits, clock):
    first = held(permits, 0)

    def renew():
        with pytest.raises(LeaseLost):
            first.renew()
        first.release()

    clock.on_sleep = renew
    began_at = clock.now
    assert not held(permits, 1).is_overdue and clock.now < began_at + 2


def test_lease_that_is_renewed_never_expires(permits, clock):
    first = held(permits, 0)
    path = leases.leases_in(permits.path_of(7).parent)[0]
    end = clock.now + 10 * EXPIRY_SECONDS
    clock.on_sleep = lambda: first.renew() if clock.now < end else first.release()
    leases.await_end(lambda: [path] if path.exists() else [])
    assert clock.now >= end


def test_outdated_instance_does_not_begin(permits, clock):
    newer = held(permits, 1)
    with pytest.raises(LeaseLost):
        held(permits, 0)
    assert len(newer.renew()) == 2


def test_stopping_a_job_waits_for_its_lease_and_admits_no_other(permits, clock):
    lease = held(permits, 0)
    waits = []
    permits.stop([7], lambda: waits.append(clock.now))
    assert waits[-1] >= waits[0] + EXPIRY_SECONDS and permits.sequences() == []
    for attempt in lease.renew, lambda: held(permits, 1):
        with pytest.raises(LeaseLost):
            attempt()
