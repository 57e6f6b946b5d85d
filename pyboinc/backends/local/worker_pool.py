"""Distributes instances (attempts at jobs) among workers, so that none waits behind a long one.

A worker given one instance at a time would idle while waiting for the next, so each worker gets a
queue of short instances.  Durations are unknown in advance, though.  If an instance outlasts the
time planned for the whole queue while another worker is idle, the queued instances are moved to
other workers.  The slow worker is then *held up*: it gets nothing new until that instance ends.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import partial
from operator import attrgetter

from pyboinc.backends.local.connection import ServerOptions
from pyboinc.errors import BackendError
from pyboinc.log import log
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.slots import read_stderr
from pyboinc.worker.worker import EndedInstance, Worker

QUEUE_SECONDS = 0.1
"""The target duration of a worker's whole queue; a queue holds at least one instance."""

_MAX_QUEUE_LENGTH = 64

_LAST_INSTANCE_WEIGHT = 0.1
"""The weight of the latest instance in the moving average of durations."""

_MAX_DEATHS_WITH_INSTANCE = 3
"""An instance counts as failed once this many workers have died while running it."""

_MAX_EARLY_DEATHS = 10
"""If more workers die before any instance has ended, this system is assumed unable to run any."""


@dataclass(slots=True, eq=False)
class Computer:
    """A place in the pool: a worker process, which is replaced if it dies, and its load.

    *instance_count* includes queued instances; *busy_since* is when the current instance started.
    """

    number: int
    worker: Worker
    instance_count: int = 0
    busy_since: float = 0.0
    is_held_up: bool = False

    def enqueue(self, request: RunRequest) -> None:
        """Append an instance to the worker's queue."""
        if not self.instance_count:
            self.busy_since = time.monotonic()
        self.instance_count += 1
        self.worker.start(request)


@dataclass(slots=True)
class _Assignment:
    """An instance assigned to a computer; *deaths* counts the workers that died running it."""

    request: RunRequest
    computer: Computer
    must_restart: bool = False
    was_killed: bool = False
    deaths: int = 0


class WorkerPool:
    """All workers of an emulated project; there are none before :meth:`start`."""

    def __init__(self, options: ServerOptions) -> None:
        self._make_worker = partial(Worker, options.isolation, options.preload, options.directory)
        self._worker_count = options.workers
        self.computers: list[Computer] = []
        self._assignments: dict[str, _Assignment] = {}
        self._mean_seconds = QUEUE_SECONDS / 4
        self._deaths = 0
        self._has_slave_ended = False

    def start(self) -> None:
        """Start the worker processes, unless they are already running."""
        if not self.computers:
            self.computers = [Computer(n, self._make_worker()) for n in range(self._worker_count)]

    # Choosing a worker.

    def computer_with_room(self) -> Computer | None:
        """Return the computer that should get the next instance; None if all queues are full."""
        computer = self._least_loaded()
        instances_in_time = int(QUEUE_SECONDS / max(self._mean_seconds, 1e-4))  # never divide by 0
        queue_length = min(_MAX_QUEUE_LENGTH, max(1, instances_in_time))
        if computer is None or computer.instance_count >= queue_length:
            return None
        return computer

    def _least_loaded(self) -> Computer | None:
        return min(self._available(), key=attrgetter("instance_count"), default=None)

    def _available(self) -> list[Computer]:
        return [computer for computer in self.computers if not computer.is_held_up]

    def has_idle(self) -> bool:
        """Whether a worker has nothing to do."""
        return any(not computer.instance_count for computer in self.computers)

    def seconds_to_next_check(self, maximum: float) -> float:
        """Return the seconds until :meth:`rebalance` may have work, but at most *maximum*."""
        start_times = [computer.busy_since for computer in self._computers_with_waiting()]
        if not start_times:
            return maximum
        return max(0.0, min(maximum, min(start_times) + QUEUE_SECONDS - time.monotonic()))

    def _computers_with_waiting(self) -> list[Computer]:
        """Return the computers with queued instances, provided that another computer is idle."""
        if not self.has_idle():
            return []
        return [computer for computer in self._available() if computer.instance_count > 1]

    # Commands to the workers.

    def assign(self, computer: Computer, request: RunRequest) -> None:
        """Add an instance to the queue of *computer*."""
        self._assignments[request.name] = _Assignment(request, computer)
        computer.enqueue(request)

    def rebalance(self) -> None:
        """Take back the instances that wait behind a long one, if another worker is idle."""
        cutoff = time.monotonic() - QUEUE_SECONDS
        for computer in self._computers_with_waiting():
            if computer.busy_since <= cutoff:
                computer.is_held_up = True
                computer.worker.take_back()

    def kill(self, name: str) -> None:
        """End the instance *name*."""
        self._assignments[name].was_killed = True
        self._assignments[name].computer.worker.kill(name)

    def restart(self, name: str) -> None:
        """End the instance *name* and start it again in its slot, as if its host restarted."""
        self._assignments[name].must_restart = True
        self._assignments[name].computer.worker.kill(name)

    # How instances end.

    def take_ended(self, computer: Computer) -> list[EndedInstance]:
        """Process the reports of *computer*, and return the instances that have ended for good.

        Instances that were taken back, must restart, or lost their worker are started again.
        """
        finished = []
        for ended in computer.worker.reports():
            assignment = self._assignments[ended.name]
            if ended.reason == "taken back":
                self._move_to_other_worker(assignment)
                continue
            if ended.reason == "worker died":
                runs_again = self._replace_dead_worker(assignment)
            else:
                self._has_slave_ended = True
                runs_again = assignment.must_restart and ended.reason == "killed"
            assignment.must_restart = False
            if runs_again and not assignment.was_killed:
                assignment.computer.worker.start(assignment.request)
            else:
                self._remove(assignment, ended.elapsed)
                finished.append(ended)
            computer.busy_since, computer.is_held_up = time.monotonic(), False
        self._replace_if_dead(computer)
        return finished

    def _remove(self, assignment: _Assignment, elapsed: float) -> None:
        """Drop an ended instance, and add its *elapsed* seconds to the moving average."""
        del self._assignments[assignment.request.name]
        assignment.computer.instance_count -= 1
        self._mean_seconds += _LAST_INSTANCE_WEIGHT * (elapsed - self._mean_seconds)

    def _replace_if_dead(self, computer: Computer) -> None:
        if not computer.worker.alive():
            computer.worker.close()
            computer.worker = self._make_worker()

    def _move_to_other_worker(self, assignment: _Assignment) -> None:
        """Give an instance that has waited behind a long one to another worker."""
        assignment.computer.instance_count -= 1
        other = self._least_loaded()
        assert other is not None, "the worker that was idle is not held up"
        assignment.computer = other
        other.enqueue(assignment.request)
        if assignment.was_killed or assignment.must_restart:  # the old worker may miss the kill
            other.worker.kill(assignment.request.name)

    def _replace_dead_worker(self, assignment: _Assignment) -> bool:
        """Replace the worker that died while it ran an instance.

        Return whether to retry the instance, which is not done if it seems to kill its workers.
        Raises :class:`BackendError` if this system can't run slaves.
        """
        assignment.deaths += 1
        self._deaths += 1
        worker = assignment.computer.worker
        log.warning(
            "worker %d died while it had %s", assignment.computer.number, assignment.request.name
        )
        stderr = read_stderr(assignment.request.slot)
        if assignment.deaths >= _MAX_DEATHS_WITH_INSTANCE:
            worker.check_system(stderr)
        if not self._has_slave_ended and self._deaths > _MAX_EARLY_DEATHS:
            message = f", saying:\n{stderr}" if stderr else "; what they said stands above; "
            raise BackendError(
                f"slaves can not be started here: the worker processes end at once{message}pyboinc "
                "doctor looks for the cause; --isolation spawn may help"
            )
        self._replace_if_dead(assignment.computer)  # now, as its queued instances are resubmitted
        return assignment.deaths < _MAX_DEATHS_WITH_INSTANCE or not worker.is_ready

    def close(self) -> None:
        """End all processes."""
        for computer in self.computers:
            computer.worker.close()
