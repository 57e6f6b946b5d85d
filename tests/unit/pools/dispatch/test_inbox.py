"""A pool knows a waiting program by the frames of ``threading``, which any Python may rename."""

from __future__ import annotations

import threading

import pytest
from job_hosts.clients import until

from pyboinc.pools.dispatch.inbox import is_program_blocked


@pytest.mark.parametrize("way", ["event", "join"])
def test_program_is_blocked_only_while_it_waits(way, monkeypatch):
    release = threading.Event()
    waiter = threading.Thread(target=release.wait)
    program = threading.Thread(target=release.wait if way == "event" else waiter.join)
    waiter.start()
    program.start()
    try:
        monkeypatch.setattr(threading, "enumerate", list)  # without other tests' feeders
        monkeypatch.setattr(threading, "main_thread", threading.current_thread)
        assert not is_program_blocked()
        monkeypatch.setattr(threading, "main_thread", lambda: program)
        until(is_program_blocked)
    finally:
        release.set()
        program.join()
        waiter.join()
