"""Tests that the worker pool keeps no instance waiting behind a long one while a worker is idle.

A *lane* is the pool's record of one worker and its queue.  A worker is *late* once its instance has
run for QUEUE_SECONDS, the time planned for its whole queue.  If another worker is idle, the pool
then *takes back* the queued instances, and gives them to that one.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pyboinc import config
from pyboinc.backends.local import LocalBackend
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.server.emulated import worker_pool
from pyboinc.server.emulated.worker_pool import QUEUE_SECONDS, WorkerPool
from pyboinc.worker.worker import EndedInstance


class Clock:
    """A clock that advances only when a test sets it."""

    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now


class FakeWorker:
    """Records the pool's commands, and reports the instances that a test puts in ``ended``."""

    def __init__(self, *arguments: Any) -> None:
        self.waiting: list[str] = []
        self.killed: list[str] = []
        self.taken_back = 0
        self.ended: list[EndedInstance] = []

    def start(self, request: Any) -> None:
        self.waiting.append(request.name)

    def kill(self, name: str) -> None:
        self.killed.append(name)

    def take_back(self) -> None:
        self.taken_back += 1

    def reports(self) -> list[EndedInstance]:
        ended = self.ended
        self.ended = []
        return ended

    def alive(self) -> bool:
        return True


class PoolDriver:
    """Drives a pool of *number* fake workers, as the server's main loop would."""

    def __init__(self, path: Path, number: int) -> None:
        options = LocalBackend(JobDirectory(path), config.load(path, environ={})).options()
        self.workers = WorkerPool(replace(options, workers=number))
        self.workers.start()
        self.assigned_count = 0

    def fill(self) -> list[int]:
        """Assign instances while there is room; return the number of the worker for each."""
        lane_numbers = []
        while (lane := self.workers.lane_with_room()) is not None:
            request: Any = SimpleNamespace(name=str(self.assigned_count), slot="", cores=1)
            self.workers.assign(lane, request)
            self.assigned_count += 1
            lane_numbers.append(lane.number)
        self.workers.rebalance()
        return lane_numbers

    def worker(self, number: int) -> FakeWorker:
        worker: Any = self.workers.lanes[number].worker
        assert isinstance(worker, FakeWorker)
        return worker

    def end(
        self, number: int, elapsed: float, reason: str | None = None, last: bool = False
    ) -> str:
        """Let a worker end the first instance that it has, or the *last* one; return its name."""
        worker = self.worker(number)
        name = worker.waiting.pop(-1 if last else 0)
        worker.ended = [EndedInstance(name, 0, False, reason, elapsed)]
        ended = self.workers.take_ended(self.workers.lanes[number])
        assert [instance.name for instance in ended] == ([] if reason == "taken back" else [name])
        return name


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(worker_pool, "time", clock)
    monkeypatch.setattr(worker_pool, "Worker", FakeWorker)
    return clock


def test_worker_queue_depth_adapts_to_job_duration(clock: Clock, tmp_path: Path) -> None:
    """Queues start with four instances.  They grow for short jobs, and shrink for long ones."""
    short = PoolDriver(tmp_path, 2)
    long = PoolDriver(tmp_path, 2)
    assert short.fill() == long.fill() == [0, 1] * 4
    for _ in range(60):
        short.end(0, 1e-4)
        short.fill()
    assert min(len(short.worker(number).waiting) for number in range(2)) > 30
    for number in (0, 1, 0, 1, 0, 1):
        long.end(number, 3.0)
        assert long.fill() == []
    long.end(1, 3.0)
    assert long.fill() == [1]


def test_queued_work_is_reclaimed_from_late_worker_for_idle_one(
    clock: Clock, tmp_path: Path
) -> None:
    driver = PoolDriver(tmp_path, 2)
    driver.fill()
    clock.now += QUEUE_SECONDS / 2
    driver.workers.rebalance()
    assert driver.workers.seconds_to_next_check(1.0) == 1.0, "nobody is idle"
    for _ in range(4):
        driver.end(1, 0.001)
    driver.workers.rebalance()
    assert driver.worker(0).taken_back == 0, "it is not late yet"
    assert driver.workers.seconds_to_next_check(1.0) == pytest.approx(QUEUE_SECONDS / 2)
    assert driver.workers.seconds_to_next_check(0.01) == 0.01

    clock.now += QUEUE_SECONDS
    for _ in range(2):
        driver.workers.rebalance()
        assert (driver.worker(0).taken_back, driver.workers.seconds_to_next_check(1.0)) == (
            1,
            1.0,
        ), "it was asked"
    moved = [driver.end(0, 0.0, "taken back", last=True) for _ in range(3)]
    assert driver.worker(1).waiting == moved
    assert set(driver.fill()) == {1}, "it gets no more while it is late"
    driver.end(0, 0.5)
    assert driver.fill()[0] == 0


def test_single_worker_keeps_its_queue(clock: Clock, tmp_path: Path) -> None:
    driver = PoolDriver(tmp_path, 1)
    driver.fill()
    clock.now += 2 * QUEUE_SECONDS
    driver.workers.rebalance()
    assert driver.worker(0).taken_back == 0


@pytest.mark.parametrize("command", ["", "kill", "restart"])
def test_kill_reaches_instance_moving_between_workers(
    clock: Clock, tmp_path: Path, command: str
) -> None:
    """Worker 0 gives the instance back before it sees the kill, so worker 1 must get that too."""
    driver = PoolDriver(tmp_path, 2)
    driver.fill()
    for _ in range(4):
        driver.end(1, 0.001)
    name = driver.worker(0).waiting[-1]
    if command:
        getattr(driver.workers, command)(name)
    driver.end(0, 0.0, "taken back", last=True)
    assert driver.worker(1).waiting == [name]
    assert driver.worker(1).killed == ([name] if command else [])
