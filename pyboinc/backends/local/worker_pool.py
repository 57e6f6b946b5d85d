"""Shares the instances among the workers, so that none waits behind a long one.

A worker that gets one instance at a time has to wait for the server after each.  So it gets a queue
of several short ones.  But nobody knows how long an instance takes before it has ended.  If an
instance takes longer than the whole queue should have taken, and another worker is idle, then the
waiting instances are given to other workers.  The worker with the long instance is *held up*: it
gets no more until that instance has ended.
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
"""How long the instances of a worker should take together; it has at least one."""

_MAX_QUEUE_LENGTH = 64
"""The most instances that a worker has at a time."""

_LAST_INSTANCE_WEIGHT = 0.1
"""The weight of the last instance in the mean duration of all instances."""

_MAX_DEATHS_WITH_INSTANCE = 3
"""How many workers may die while they run the same instance, before it counts as failed."""

_MAX_EARLY_DEATHS = 10
"""If more workers than this die before any slave has ended, no slave can be started here."""


@dataclass(slots=True, eq=False)
class Computer:
    """A worker, and how much it has to do.

    *instance_count* is how many it has, and *busy_since* when it began the first of them.
    """

    number: int
    worker: Worker
    instance_count: int = 0
    busy_since: float = 0.0
    is_held_up: bool = False

    def enqueue(self, request: RunRequest) -> None:
        """Let the worker run an instance after those that it has."""
        if not self.instance_count:
            self.busy_since = time.monotonic()
        self.instance_count += 1
        self.worker.start(request)


@dataclass(slots=True)
class _Assignment:
    """An instance that a computer runs, or that waits there.

    *deaths* is how many workers have died while they ran it.
    """

    request: RunRequest
    computer: Computer
    must_restart: bool = False
    was_killed: bool = False
    deaths: int = 0


class WorkerPool:
    """All workers of an emulated project; there are none before :meth:`start`."""

    def __init__(self, options: ServerOptions) -> None:
        arguments = options.isolation, options.preload, options.directory
        self._make_worker = partial(Worker, *arguments)
        self._worker_count = options.workers
        self.computers: list[Computer] = []
        self._instances: dict[str, _Assignment] = {}
        self._mean_seconds = QUEUE_SECONDS / 4
        self._deaths = 0
        self._has_slave_ended = False

    def start(self) -> None:
        """Start the processes, if they don't run yet."""
        if not self.computers:
            self.computers = [Computer(n, self._make_worker()) for n in range(self._worker_count)]

    # Who gets the next instance.

    def computer_with_room(self) -> Computer | None:
        """Return the computer that should get the next instance; None if all have enough."""
        computer = self._least_loaded()
        instances_in_time = int(QUEUE_SECONDS / max(self._mean_seconds, 1e-4))
        queue_length = min(_MAX_QUEUE_LENGTH, max(1, instances_in_time))
        return computer if computer is not None and computer.instance_count < queue_length else None

    def _least_loaded(self) -> Computer | None:
        return min(self._available(), key=attrgetter("instance_count"), default=None)

    def _available(self) -> list[Computer]:
        return [computer for computer in self.computers if not computer.is_held_up]

    def has_idle(self) -> bool:
        """Whether a worker has nothing to do."""
        return any(not computer.instance_count for computer in self.computers)

    def seconds_to_next_check(self, maximum: float) -> float:
        """Return the seconds until a worker may be held up, but at most *maximum*."""
        start_times = [computer.busy_since for computer in self._computers_with_waiting()]
        if not start_times:
            return maximum
        return max(0.0, min(maximum, min(start_times) + QUEUE_SECONDS - time.monotonic()))

    def _computers_with_waiting(self) -> list[Computer]:
        """Return the computers with waiting instances that an idle one could run."""
        if not self.has_idle():
            return []
        return [computer for computer in self._available() if computer.instance_count > 1]

    # Orders to the workers.

    def assign(self, computer: Computer, request: RunRequest) -> None:
        """Add an instance to the queue of *computer*."""
        self._instances[request.name] = _Assignment(request, computer)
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
        self._instances[name].was_killed = True
        self._instances[name].computer.worker.kill(name)

    def restart(self, name: str) -> None:
        """End the instance *name* and start it again in its slot, as if its host restarted."""
        self._instances[name].must_restart = True
        self._instances[name].computer.worker.kill(name)

    # How instances end.

    def take_ended(self, computer: Computer) -> list[EndedInstance]:
        """Return the instances that have ended at *computer*, and start others again.

        Those are the instances that were taken back, have to restart, or were running when their
        worker died.
        """
        finished = []
        for ended in computer.worker.reports():
            instance = self._instances[ended.name]
            if ended.reason == "taken back":
                self._move_to_other_worker(instance)
                continue
            if ended.reason == "worker died":
                runs_again = self._replace_dead_worker(instance)
            else:
                self._has_slave_ended = True
                runs_again = instance.must_restart and ended.reason == "killed"
            instance.must_restart = False
            if runs_again and not instance.was_killed:
                instance.computer.worker.start(instance.request)
            else:
                self._remove(instance, ended.elapsed)
                finished.append(ended)
            computer.busy_since, computer.is_held_up = time.monotonic(), False
        self._replace_if_dead(computer)
        return finished

    def _remove(self, instance: _Assignment, elapsed: float) -> None:
        """Forget an instance that has ended after *elapsed* seconds."""
        del self._instances[instance.request.name]
        instance.computer.instance_count -= 1
        self._mean_seconds += _LAST_INSTANCE_WEIGHT * (elapsed - self._mean_seconds)

    def _replace_if_dead(self, computer: Computer) -> None:
        if not computer.worker.alive():
            computer.worker.close()
            computer.worker = self._make_worker()

    def _move_to_other_worker(self, instance: _Assignment) -> None:
        """Give an instance that has waited behind a long one to another worker."""
        instance.computer.instance_count -= 1
        other = self._least_loaded()
        assert other is not None, "the worker that was idle is not held up"
        instance.computer = other
        other.enqueue(instance.request)
        if instance.was_killed or instance.must_restart:  # the first worker may not know that
            other.worker.kill(instance.request.name)

    def _replace_dead_worker(self, instance: _Assignment) -> bool:
        """Replace the worker that died while it ran an instance.

        Return whether the instance may run again: it may not if it seems to kill its workers.
        Raises :class:`BackendError` if this system can't run slaves.
        """
        instance.deaths += 1
        self._deaths += 1
        worker = instance.computer.worker
        log.warning(
            "worker %d died while it had %s", instance.computer.number, instance.request.name
        )
        stderr = read_stderr(instance.request.slot)
        if instance.deaths >= _MAX_DEATHS_WITH_INSTANCE:
            worker.check_system(stderr)
        if not self._has_slave_ended and self._deaths > _MAX_EARLY_DEATHS:
            message = f", saying:\n{stderr}" if stderr else "; what they said stands above; "
            raise BackendError(
                f"slaves can not be started here: the worker processes end at once{message}pyboinc "
                "doctor looks for the cause; --isolation spawn may help"
            )
        self._replace_if_dead(instance.computer)  # at once: it may get its waiting instances again
        return instance.deaths < _MAX_DEATHS_WITH_INSTANCE or not worker.is_ready

    def close(self) -> None:
        """End all processes."""
        for computer in self.computers:
            computer.worker.close()
