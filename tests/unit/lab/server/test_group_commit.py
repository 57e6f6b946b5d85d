"""Tests that requests which wait together share a commit, and are answered only after it."""

from __future__ import annotations

import asyncio
from functools import partial
from threading import Event
from typing import Any
from unittest.mock import patch

from servers.lab_bench import LabBench

from pyboinc.errors import BackendError
from pyboinc.lab.server.group_commit import Stage
from pyboinc.server.scheduler.protocol.scheduler_reply import SchedulerReply
from pyboinc.server.scheduler.protocol.scheduler_request import parse_request


def run_together(bench: LabBench, stages: list[Stage[Any]]) -> list[Any]:
    """Queue the *stages* while the project's thread is busy; return their answers or errors."""
    are_queued = Event()
    bench.project.thread.submit(are_queued.wait)

    async def run() -> list[Any]:
        answers = asyncio.gather(
            *map(bench.project.group_commit.run, stages), return_exceptions=True
        )
        asyncio.get_running_loop().call_soon(are_queued.set)
        return await answers

    return asyncio.run(run())


def requests_for_work(bench: LabBench, count: int) -> list[Stage[SchedulerReply]]:
    requests = [parse_request(bench.client().request()) for _ in range(count)]
    stage = bench.scheduler.stage_answer
    return [partial(stage, request, SchedulerReply("", "")) for request in requests]


def test_waiting_requests_share_one_commit(bench: LabBench) -> None:
    store = bench.submit("ann", 3).hosted.project.jobs.store
    with patch.object(store, "commit", wraps=store.commit) as commit:
        replies = run_together(bench, requests_for_work(bench, 3))
    assert len({task.result_name for reply in replies for task in reply.assignments}) == 3
    assert (commit.call_count, store.has_staged_changes) == (1, False)


def test_no_host_gets_a_job_if_the_shared_commit_fails(bench: LabBench) -> None:
    store = bench.submit("ann", 3).hosted.project.jobs.store
    with patch.object(store, "commit", side_effect=[BackendError("the disk is full")]):
        replies = run_together(bench, requests_for_work(bench, 3))
    assert [reply.assignments for reply in replies] == [[], [], []]


def test_error_fails_only_its_own_request(bench: LabBench) -> None:
    error = ValueError()

    def fail() -> Any:
        raise error

    answers = run_together(bench, [fail, lambda: fail, lambda: lambda: "answer"])
    assert answers == [error, error, "answer"]
