"""Tests of the queue through which the web server's thread runs functions in the main thread.

The test plays the main thread: ``run_queued()`` runs the functions, and ``release_results()``
returns their results to the callers.  The real main thread commits the project's database between
the two, so that no client is told of a change that a crash could undo.
"""

from __future__ import annotations

import asyncio
import os
import select
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from pyboinc.errors import BackendError
from pyboinc.server import project_thread
from pyboinc.server.project_thread import ActionQueue


class WebThread:
    """A call queue, and a thread with an event loop that uses it, as the web server does."""

    def __init__(self) -> None:
        self.calls = ActionQueue()
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()

    def submit(self, action: Any) -> Any:
        """Queue *action* from the event loop, and return the future of its result."""
        future = asyncio.run_coroutine_threadsafe(self.calls.run(action), self.loop)
        self.wait_for_loop()
        return future

    def wait_for_loop(self) -> None:
        """Wait until the event loop has run everything that is scheduled so far."""
        asyncio.run_coroutine_threadsafe(_nothing(), self.loop).result()

    def has_queued_calls(self) -> bool:
        """Whether the queue's descriptor is readable, which would wake the main thread."""
        return bool(select.select([self.calls], [], [], 0)[0])

    def close(self) -> None:
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self.loop.stop)
            self.thread.join()
            self.loop.close()


async def _nothing() -> None:
    """Do nothing; awaiting this takes one turn of the event loop."""


@pytest.fixture
def web_thread() -> Iterator[WebThread]:
    web_thread = WebThread()
    yield web_thread
    web_thread.close()


def test_reply_is_sent_only_after_commit(web_thread: WebThread) -> None:
    assert not web_thread.has_queued_calls()
    done: list[str] = []
    answer = web_thread.submit(lambda: done.append("it") or "answer")
    assert web_thread.has_queued_calls() and done == []
    web_thread.calls.run_queued()
    web_thread.wait_for_loop()
    assert done == ["it"] and web_thread.calls.has_held_results and not answer.done()
    web_thread.calls.release_results()
    assert answer.result(60) == "answer" and not web_thread.calls.has_held_results
    assert not web_thread.has_queued_calls()


def test_failed_request_does_not_affect_others(web_thread: WebThread) -> None:
    bad = web_thread.submit(lambda: 1 // 0)
    good = web_thread.submit(lambda: 2)
    web_thread.calls.run_queued()
    web_thread.calls.release_results()
    with pytest.raises(ZeroDivisionError):
        bad.result(60)
    assert good.result(60) == 2


def test_disk_failure_stops_server_without_replying(web_thread: WebThread) -> None:

    def fail() -> None:
        raise BackendError("the disk is full")

    before = web_thread.submit(lambda: 1)
    failing = web_thread.submit(fail)
    with pytest.raises(BackendError, match="the disk is full"):
        web_thread.calls.run_queued()
    web_thread.wait_for_loop()
    assert not before.done() and not failing.done()


def test_request_flood_does_not_starve_other_work(
    web_thread: WebThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(project_thread, "_MAX_ACTIONS_PER_TURN", 2)
    answers = [web_thread.submit(lambda n=n: n) for n in range(5)]
    turns = 0
    while web_thread.has_queued_calls():
        web_thread.calls.run_queued()
        web_thread.calls.release_results()
        turns += 1
    assert [answer.result(60) for answer in answers] == list(range(5))
    assert turns == 3


def test_full_wakeup_pipe_loses_no_request(web_thread: WebThread) -> None:
    """Each call writes a byte into a pipe to wake the main thread; that pipe may be full."""
    with suppress(BlockingIOError):
        while os.write(web_thread.calls._writer, b"!" * 4096):
            pass
    answer = web_thread.submit(lambda: "heard")
    web_thread.calls.run_queued()
    web_thread.calls.release_results()
    assert answer.result(60) == "heard"
    while web_thread.has_queued_calls():
        web_thread.calls.run_queued()  # drain the pipe; a wakeup without a call is harmless


def test_disconnected_client_is_not_an_error(web_thread: WebThread) -> None:
    disconnected = web_thread.submit(lambda: 1)
    connected = web_thread.submit(lambda: 2)
    disconnected.cancel()
    web_thread.wait_for_loop()
    web_thread.calls.run_queued()
    web_thread.calls.release_results()
    assert connected.result(60) == 2
    # Releasing a result must not fail even if the event loop has been closed meanwhile.
    web_thread.submit(lambda: 3)
    web_thread.calls.run_queued()
    web_thread.close()
    web_thread.calls.release_results()
    assert not web_thread.calls.has_held_results
