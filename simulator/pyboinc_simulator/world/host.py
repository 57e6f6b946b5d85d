"""A volunteer's computer and its BOINC client, in virtual time.

The client keeps a buffer of *tasks* (job instances), computes them while the computer is on,
uploads their outputs, and reports them with its next request.  Only the client initiates contact;
the server sees a host only through its :class:`~pyboinc_simulator.world.jobs.HostRecord`.

Each host has a single pending event, at the next time it has something to do.  If the computer is
off then, the event is postponed until it is on again.
"""

from __future__ import annotations

from bisect import insort_left
from math import inf
from operator import attrgetter
from typing import Final

from pyboinc_simulator.volunteers import draws
from pyboinc_simulator.volunteers.availability import Availability
from pyboinc_simulator.world.clock import Alarm
from pyboinc_simulator.world.jobs import NEVER_REPORTED, Task
from pyboinc_simulator.world.reliability import Reliability
from pyboinc_simulator.world.server import Server
from pyboinc_simulator.world.state_table import FIRST_ERROR

_ROUNDING_SECONDS: Final = 1e-6
"""The tolerance for floating-point errors when times are compared."""

_UPLOAD_MARGIN_SECONDS: Final = 1e-3
"""How long before the end of its upload a result can be reported."""


class Host(Alarm):
    """One computer of the population.

    Progress is measured in *uptime*: the seconds that the host has been on since it joined.
    """

    __slots__ = (
        "_backoff_stream",
        "_next_reports",
        "_queue",
        "_queued_seconds",
        "_record",
        "_refusals",
        "_refusals_in_a_row",
        "_reliability",
        "_report_at",
        "_reports_drawn",
        "_request_at",
        "_running",
        "_server",
        "_sum_of_finish_uptimes",
        "_unreported",
        "availability",
        "cores",
        "downstream",
        "joins_at",
        "latency",
        "leaves_at",
        "number",
        "upstream",
    )

    def __init__(
        self,
        server: Server,
        number: int,
        properties: tuple[float, ...],
        availability: Availability,
        reliability: Reliability,
        first_reports: bytearray,
    ) -> None:
        self.number = number
        flops, cores, self.joins_at, self.leaves_at, *others = properties
        self.downstream, self.upstream, self.latency = others
        self.cores = int(cores)
        self.availability = availability
        self._server = server
        self._record = server.register(number, flops, self.cores)
        self._reliability = reliability
        self._reports_drawn = len(first_reports)
        """The number of instances whose report has been drawn."""
        self._next_reports = first_reports
        """The pre-drawn reports of the next instances: one Event byte each, in reverse order."""
        self._running: list[Task] = []
        """The running tasks, in order of completion."""
        self._sum_of_finish_uptimes = 0.0
        """The sum of ``finish_uptime`` over the running tasks."""
        self._queue: list[Task] = []
        """Tasks that have not been started."""
        self._queued_seconds = 0.0
        """The processor time that the queued tasks need."""
        self._unreported: list[Task] = []
        """Tasks that are finished and have not been reported."""
        self._report_at = inf
        """When the finished tasks must be reported, unless a work request takes them earlier."""
        self._request_at = 0.0
        """The earliest time of the next work request."""
        self._refusals = self._refusals_in_a_row = 0
        """The number of requests that got no work: in total, and since the last that got some."""
        self._backoff_stream = draws.stream(server.seed, number, draws.BACKOFF)
        server.clock.set(self, self.joins_at)

    def decide_end(self, task: Task) -> None:
        """Decide how an instance that the server has just sent will end."""
        reliability = self._reliability
        if reliability.decide_end is not None:
            end = reliability.decide_end(task.job, task.instance, self._record)
            task.event, task.seconds, min_report_delay, task.is_reported_twice = end
            task.reportable_at = self._server.clock.now + min_report_delay
            return
        if not self._next_reports:
            self._next_reports = reliability.later_reports(self.number, self._reports_drawn)
            self._reports_drawn += len(self._next_reports)
        task.event = self._next_reports.pop()

    # Event handling.

    def ring(self, now: float) -> float:
        """Finish, report, request and start tasks as needed; return the time of the next event."""
        availability = self.availability
        if now >= availability.up_until:
            availability.advance_to(now)
            if not availability.is_up:
                return self._stay_off(now)
        uptime = now + availability.uptime_offset
        finished = self._finish_tasks(now, uptime)
        running, queue = self._running, self._queue
        elapsed = now - self.joins_at
        on_fraction = uptime / elapsed if uptime < elapsed else 1.0
        if on_fraction < 0.1:
            on_fraction = 0.1  # the same lower bound as in sched/sched_send.cpp
        min_buffer = self._server.policies.buffer_min * self.cores * on_fraction
        backlog = self._backlog(uptime) if running or queue else 0.0
        if backlog < min_buffer + _ROUNDING_SECONDS and now >= self._request_at:
            self._report(finished, now)
            self._request_work(now, backlog, on_fraction)
        else:
            self._postpone_reports(finished)
            if now >= self._report_at:
                self._report([], now)
                self._server.schedule_reply(now, 0)
        if queue:
            self._start_tasks(now, uptime)
        return self._next_due(uptime, min_buffer)

    def _stay_off(self, now: float) -> float:
        """Return when the computer is next on.  A host that has left drops all its tasks."""
        if now >= self.leaves_at:
            for tasks in (self._running, self._queue, self._unreported):
                tasks.clear()
            return inf
        self._postpone_reports(self._finish_tasks(now, self.availability.uptime))
        return self.availability.next_up_time()

    def _backlog(self, uptime: float) -> float:
        """Return the processor time that the running and queued tasks still need."""
        return self._queued_seconds + self._sum_of_finish_uptimes - len(self._running) * uptime

    def _next_due(self, uptime: float, min_buffer: float) -> float:
        """Return when the host next reports, finishes, starts or requests a task, or leaves."""
        running, queue, due = self._running, self._queue, self._report_at
        if running:
            availability = self.availability
            finish = running[0].finish_uptime - availability.uptime_offset
            if finish > availability.up_until:
                finish = availability.time_of_uptime(running[0].finish_uptime)
            if finish < due:
                due = finish
        if queue and len(running) < self.cores and queue[0].downloaded_at < due:
            due = queue[0].downloaded_at
        if min_buffer > 0.0:
            low_at = self._buffer_is_low_at(uptime, min_buffer)
            if low_at < due:
                due = low_at
        elif not running and not queue:  # with no buffer, request work when idle
            due = min(due, self._request_at)
        return self.leaves_at if due > self.leaves_at and due < inf else due

    def _finish_tasks(self, now: float, uptime: float) -> list[Task]:
        """Upload the outputs of finished tasks, and return the tasks that are to be reported."""
        running, finished = self._running, []
        while running and running[0].finish_uptime <= uptime + _ROUNDING_SECONDS:
            task = running.pop(0)
            # Reset the sum when nothing is running, to discard accumulated rounding errors.
            self._sum_of_finish_uptimes = (
                self._sum_of_finish_uptimes - task.finish_uptime if running else 0.0
            )
            if task.event == NEVER_REPORTED:
                continue
            uploaded_at = now
            if task.event < FIRST_ERROR and (size := task.job.template.output_bytes) > 0.0:
                uploaded_at = self._server.data_server.schedule_transfer(now, size, self.upstream)
                uploaded_at += self.latency
            if uploaded_at > task.reportable_at:
                task.reportable_at = uploaded_at
            finished.append(task)
        return finished

    def _postpone_reports(self, finished: list[Task]) -> None:
        """Queue tasks for reporting after the usual delay, or sooner if a deadline is near."""
        policies = self._server.policies
        for task in finished:
            self._unreported.append(task)
            report_at = task.reportable_at + policies.report_delay
            if task.deadline - policies.deadline_margin < report_at:
                report_at = max(task.deadline - policies.deadline_margin, task.reportable_at)
            if report_at < self._report_at:
                self._report_at = report_at

    def _report(self, finished: list[Task], now: float) -> None:
        """Send the scheduler a request that reports the tasks just *finished* and earlier ones."""
        server = self._server
        server.measures.messages += 1
        if self._report_at < inf:
            finished = self._unreported + finished
            self._unreported, self._report_at = [], inf
        for task in finished:
            if task.reportable_at > now + _UPLOAD_MARGIN_SECONDS:
                self._postpone_reports([task])
                continue
            server.take_report(self._record, task)
            if task.is_reported_twice:
                server.take_report(self._record, task)
        if self._queue:
            self._abort_unneeded()

    def _request_work(self, now: float, backlog: float, on_fraction: float) -> None:
        """Request work, and start downloading the inputs of the tasks received.

        *on_fraction* is the share of time that the host is on.
        """
        server = self._server
        policies = server.policies
        full_buffer = (policies.buffer_min + policies.buffer_extra) * self.cores
        seconds = full_buffer - backlog / on_fraction
        tasks = server.send_work(self._record, now, seconds, backlog, on_fraction)
        reply_at = server.schedule_reply(now, len(tasks)) if server.replies_take_time else now
        if not tasks:
            self._back_off(reply_at)
            return
        self._refusals_in_a_row = 0
        self._request_at = reply_at + policies.fetch_period
        for task in tasks:
            if self._next_reports:
                task.event = self._next_reports.pop()
            else:
                self.decide_end(task)
            if (size := task.job.template.input_bytes) > 0.0:
                arrival = server.data_server.schedule_transfer(reply_at, size, self.downstream)
                task.downloaded_at = arrival + self.latency
            else:
                task.downloaded_at = reply_at
            self._queued_seconds += task.seconds
            self._queue.append(task)

    def _buffer_is_low_at(self, uptime: float, min_buffer: float) -> float:
        """Return when the buffer will run low enough to request work.

        Returns infinity if a task finishes first, because the time is recomputed at that point.
        """
        running, backlog = self._running, self._backlog(uptime)
        if backlog < min_buffer + _ROUNDING_SECONDS:
            return self._request_at
        if running:
            low_uptime = uptime + (backlog - min_buffer) / len(running)
            if low_uptime < running[0].finish_uptime:
                return self.availability.time_of_uptime(low_uptime)
        return inf

    def _abort_unneeded(self) -> None:
        """Abort tasks that have not been started and that the server does not need any more."""
        server = self._server
        unneeded = server.unneeded(self._queue)
        for task in unneeded:
            self._queue.remove(task)
            self._queued_seconds -= task.seconds
            server.take_abort(self._record, task)

    def _back_off(self, now: float) -> None:
        """Delay the next work request, with randomised exponential backoff."""
        policies = self._server.policies
        delay = min(policies.backoff_min * 2.0**self._refusals_in_a_row, policies.backoff_max)
        draw = draws.uniform(self._backoff_stream, self._refusals)
        self._refusals += 1
        self._refusals_in_a_row = min(self._refusals_in_a_row + 1, 30)  # 2.0**1024 would overflow
        self._request_at = now + max(delay * (0.5 + draw), policies.retry_delay)

    def _start_tasks(self, now: float, uptime: float) -> None:
        """Start downloaded tasks on idle processors.

        If the next task's input will arrive while the computer is still on, schedule the task now
        with a later start time.  That is safe because no other task can overtake it.
        """
        running, queue = self._running, self._queue
        while queue and len(running) < self.cores:
            task = queue[0]
            if task.downloaded_at <= now:
                start_uptime = uptime
            elif task.downloaded_at < self.availability.up_until:
                start_uptime = task.downloaded_at + self.availability.uptime_offset
            else:
                return
            del queue[0]
            self._queued_seconds = self._queued_seconds - task.seconds if queue else 0.0
            task.finish_uptime = start_uptime + task.seconds
            self._sum_of_finish_uptimes += task.finish_uptime
            if running:
                insort_left(running, task, key=_finish_uptime)
            else:
                running.append(task)


_finish_uptime = attrgetter("finish_uptime")
