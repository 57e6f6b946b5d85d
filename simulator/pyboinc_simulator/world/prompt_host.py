"""A BOINC client on a project that PyBOINC runs or has set up.

Such a project has its clients report at once and contact it every ``request_interval``.  Requests
that would change nothing are not simulated: the server calls :meth:`PromptHost.poll` when it has
news for a host, and infers from ``off_since`` which requests the host has missed.
"""

from __future__ import annotations

from math import inf

from pyboinc_simulator.volunteers.population import Computer
from pyboinc_simulator.world.host import SimulatedHost
from pyboinc_simulator.world.jobs_and_tasks import ChooseFate, HostTask
from pyboinc_simulator.world.policy_server import PolicyServer
from pyboinc_simulator.world.reports import ReportSampler
from pyboinc_simulator.world.simulated_server import SimulatedServer


class PromptHost(SimulatedHost):
    """A host that requests work whenever a task ends, and takes what its server allows."""

    __slots__ = ("_client", "_due")

    _server: PolicyServer

    def __init__(
        self,
        server: SimulatedServer,
        computer: Computer,
        report_sampler: ReportSampler,
        choose_fate: ChooseFate | None,
    ) -> None:
        super().__init__(server, computer, report_sampler, choose_fate)
        self._client = self._server.attach(self._record, self.poll)
        self._due = computer.joins_at

    def ring(self, now: float) -> float:
        if now != self._due:  # a poll has moved the alarm
            return inf
        self._due = due = self._step(now)
        return due

    def poll(self, now: float) -> None:
        """Make one of the regular requests."""
        due = self._step(now)
        if due != self._due:
            self._due = due
            if due < inf:
                self._server.clock.set_alarm(self, due)

    def _step(self, now: float) -> float:
        """Report, abort, request and start tasks; return the time of the next event."""
        availability = self._availability
        server = self._server
        client = self._client
        if now >= availability.up_until:
            availability.advance_to(now)
            if not availability.is_up:
                server.mark_off(client, now)
                return self._stay_off(now)
        if client.off_since < inf:
            server.mark_on(client, now)
        uptime = now + availability.uptime_offset
        self._report(self._finish_tasks(now, uptime), now)
        if client.unneeded:
            self._abort(client.unneeded, uptime)
        running = self._running
        queue = self._queue
        tasks = server.assign(client, len(running) + len(queue), now)
        reply_at = server.schedule_reply(now, len(tasks)) if server.replies_take_time else now
        self._receive(tasks, now, reply_at)
        if queue:
            self._start_tasks(now, uptime)
        due = availability.up_until
        if running and (finish_at := running[0].finish_uptime - availability.uptime_offset) < due:
            due = finish_at
        if queue and len(running) < self._cores and queue[0].downloaded_at < due:
            due = queue[0].downloaded_at
        return self._report_at if self._report_at < due else due

    def _abort(self, unneeded: list[HostTask], uptime: float) -> None:
        """Abort the *unneeded* tasks that have not finished, and empty that list."""
        while unneeded:
            task = unneeded.pop()
            if task in self._running and self._server.aborts_running:
                self._running.remove(task)
                self._server.accept_abort(task, task.seconds_run(uptime))
            elif task in self._queue:
                self._queue.remove(task)
                self._server.accept_abort(task, 0.0)
