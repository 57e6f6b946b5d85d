"""The simulated BOINC server: it assigns jobs to hosts and processes their reports.

A job (workunit) is computed as one or more *instances*.  ``state_table.py`` determines how an event
changes a workunit's state.  The server carries out the side effects: it queues new instances in the
feeder, tracks each host's valid results, and delivers the outcomes of finished jobs.
"""

from __future__ import annotations

from collections.abc import Callable

from pyboinc.project import Assimilation, create_workunit
from pyboinc_simulator.volunteers import draws
from pyboinc_simulator.world import trust
from pyboinc_simulator.world.clock import Clock
from pyboinc_simulator.world.daemons import Deadlines, SimulatedDaemon
from pyboinc_simulator.world.feeder import Feeder
from pyboinc_simulator.world.jobs import HostRecord, Job, Task
from pyboinc_simulator.world.measures import Measures
from pyboinc_simulator.world.network import DataServer
from pyboinc_simulator.world.policies import DAY, JobTemplate, Policies
from pyboinc_simulator.world.state_table import (
    FIRST_ERROR,
    RIGHT_OUTPUT,
    Event,
    StateChange,
    StateTable,
)

_SEND = int(Event.SEND)  # an int is faster than an enum member

_EVENT_NAMES = [event.name.lower() for event in Event]


class Server:
    """One project, with its data server."""

    def __init__(self, clock: Clock, policies: Policies, measures: Measures, seed: int) -> None:
        intervals = (
            policies.transitioner_interval,
            policies.validator_interval,
            policies.assimilator_interval,
            policies.deleter_interval,
        )
        self.policies = policies
        self._state_table = StateTable(instant_daemons=not any(intervals))
        self.feeder = Feeder(policies.feeder_slots, policies.feeder_interval)
        self.data_server = DataServer(policies.bandwidth)
        self.hosts: list[HostRecord] = []
        self.on_event: Callable[[str, Job, int | None, HostRecord | None], None] | None = None
        """Called with every event of an instance, and with the end of each workunit."""
        self.clock = clock
        self.measures = measures
        self.on_outcome: Callable[[Job, Assimilation], None] | None = None
        """Called with each workunit that is assimilated."""
        self.seed = seed
        self._daemons = [
            SimulatedDaemon(clock, number, interval, self.apply_change)
            for number, interval in enumerate(intervals)
        ]
        self._deadlines: dict[float, Deadlines] = {}
        self.max_delay_bound = 0.0
        """The longest delay bound of all instances that were sent (s)."""
        self._schedulers_free_at = [0.0] * policies.servers
        slowdown = 1.0 + policies.contention * (policies.servers - 1)
        self._request_cost = policies.request_cost * slowdown
        self._dispatch_cost = policies.dispatch_cost * slowdown
        self.replies_take_time = bool(self._request_cost or self._dispatch_cost)
        self._first_changes: dict[JobTemplate, StateChange] = {}
        self._checks_deadlines = policies.deadline_check
        self._replicates_adaptively = policies.adaptive_target > 1
        self._daily_quota = policies.daily_result_quota
        self._limits_hosts = bool(policies.daily_result_quota or policies.min_sendwork_interval)
        self._rates_hosts = self._replicates_adaptively or self._limits_hosts
        self.outage_until = 0.0
        """The end of the current outage; no work is sent before this time."""

    def register(self, number: int, flops: float, cores: int) -> HostRecord:
        """Create a host's record.  Hosts must register in the order of their numbers."""
        policies = self.policies
        max_jobs = policies.max_wus_to_send * cores
        if policies.jobs_at_a_time:
            max_jobs = min(max_jobs, policies.jobs_at_a_time)
        record = HostRecord(number, flops, cores, max_jobs, policies.daily_result_quota)
        self.hosts.append(record)
        return record

    # Workunits and their states.

    def create_job(self, sequence: int, template: JobTemplate) -> Job:
        """Make a workunit; the transitioner will make its first instances."""
        change = self.first_change(template)
        job = Job(sequence, template, change.new_state)
        self.measures.workunits += 1
        self.apply_change(job, change)
        return job

    def first_change(self, template: JobTemplate) -> StateChange:
        """Return the state change that creates a workunit from *template*."""
        change = self._first_changes.get(template)
        if change is None:
            workunit = create_workunit(0, "", 0.0, **template.workunit_columns())
            change = self._first_changes[template] = self._state_table.first_change(workunit)
        return change

    def handle_event(self, job: Job, event: Event, number: int = 0) -> None:
        """Apply an event to a workunit.  :class:`Event` documents the meaning of *number*."""
        self.apply_change(job, job.state.after(event, number))

    def apply_change(self, job: Job, change: StateChange) -> None:
        """Move a workunit to its new state, apply side effects, and queue it for due daemons."""
        job.state = state = change.new_state
        if change.has_effects:
            if change.new_instances:
                self.feeder.add(job, change.new_instances)
            if change.verdicts:
                self._count_verdicts(job, change.verdicts)
            if change.assimilation is not None:
                self._record_outcome(job, change.assimilation)
        for number in state.daemons_due:
            daemon = self._daemons[number]
            if not daemon.queue:
                daemon.schedule_pass()
            daemon.queue.append(job)

    def _count_verdicts(self, job: Job, verdicts: tuple[tuple[int, bool], ...]) -> None:
        measures = self.measures
        for instance, is_valid in verdicts:
            if is_valid:
                measures.valid += 1
                measures.flops_valid += job.flops
            else:
                measures.invalid += 1
                measures.flops_invalid += job.flops
            if self._rates_hosts:
                self._update_trust(self.hosts[job.host_numbers[instance]], job, is_valid)

    def _update_trust(self, host: HostRecord, job: Job, is_valid: bool) -> None:
        """Raise or lower the trust in a host whose result the validator has judged."""
        if is_valid:
            host.quota = trust.quota_after_valid(host.quota)
            # With adaptive replication, a result that was never cross-checked earns no trust.
            if len(job.host_numbers) > 1 or not self._replicates_adaptively:
                host.consecutive_valid += 1
        else:
            host.quota = trust.quota_after_invalid(host.quota, self._daily_quota)
            host.consecutive_valid = 0

    def _record_outcome(self, job: Job, assimilation: Assimilation) -> None:
        """Count a workunit that is done or has failed, and tell its owner."""
        measures, instance = self.measures, assimilation.instance
        if instance is None:
            measures.failed += 1
        else:
            measures.done += 1
            measures.flops_done += job.flops
            if assimilation.output != RIGHT_OUTPUT:
                measures.wrong += 1
        if self.on_event is not None:
            self.on_event("failed" if instance is None else "done", job, None, None)
        if self.on_outcome is not None:
            self.on_outcome(job, assimilation)

    # Reports from hosts.

    def take_report(self, host: HostRecord, task: Task) -> None:
        """Process a host's report of a finished instance."""
        job, instance, event = task.job, task.instance, task.event
        measures, state = self.measures, job.state
        if self.on_event is not None:
            self.on_event(_EVENT_NAMES[event], job, instance, host)
        change = state.changes[event].get(instance) or state.after(event, instance)
        task.stop_awaiting()
        if change.is_report_ignored:
            measures.ignored += 1
        elif event < FIRST_ERROR:
            measures.successes += 1
            measures.flops_returned += job.flops
            if host.quota < self._daily_quota:  # rare; the test saves a call
                host.quota = trust.quota_after_success(host.quota, self._daily_quota)
        else:
            measures.errors += 1
            measures.flops_errors += task.seconds * host.flops
            host.quota = trust.quota_after_error(host.quota)
            host.consecutive_valid = 0
        self.apply_change(job, change)

    def unneeded(self, tasks: list[Task]) -> list[Task]:
        """Return the unstarted *tasks* that the client should abort as overdue or redundant."""
        return [
            task
            for task in tasks
            if task.awaited_among is None or task.instance in task.job.state.unneeded
        ]

    def take_abort(self, host: HostRecord, task: Task) -> None:
        """Process the report of an instance aborted on request.  It counts as no wasted work."""
        if self.on_event is not None:
            self.on_event("abort", task.job, task.instance, host)
        task.stop_awaiting()
        self.measures.aborted += 1
        self.handle_event(task.job, Event.ERROR, task.instance)

    def _watch_deadlines(self, first: Task) -> Deadlines:
        """Start tracking the deadlines of all instances with the same delay bound as *first*."""
        delay_bound = first.job.template.delay_bound
        self.max_delay_bound = max(self.max_delay_bound, delay_bound)
        deadlines = Deadlines(delay_bound, self._deadlines, self._miss_deadline)
        self._deadlines[delay_bound] = deadlines
        self.clock.set(deadlines, first.deadline)
        return deadlines

    def _miss_deadline(self, task: Task) -> None:
        job = task.job
        host = self.hosts[job.host_numbers[task.instance]]
        if self.on_event is not None:
            self.on_event("expire", job, task.instance, host)
        self.measures.no_replies += 1
        host.quota = trust.quota_after_error(host.quota)
        host.consecutive_valid = 0
        self.handle_event(job, Event.EXPIRE, task.instance)

    # Work requests.

    def send_work(
        self, host: HostRecord, now: float, seconds: float, backlog: float, on_fraction: float
    ) -> list[Task]:
        """Send *host* enough tasks to fill *seconds* of processor time, and return them.

        *backlog* is the work it already holds, in seconds.  *on_fraction* is the fraction of the
        time that it is switched on.
        """
        tasks: list[Task] = []
        max_jobs = self._jobs_allowed(host, now) if self._limits_hosts else host.max_jobs
        if max_jobs <= 0 or now < self.outage_until:
            return tasks
        feeder = self.feeder
        if now >= feeder.sleeps_until or now <= feeder.sleeps_from:
            feeder.fill_slots(now)
        slots = feeder.slots
        skipped: list[Task] = []
        while slots and seconds > 0.0:
            task = slots.popleft()
            job = task.job
            if task.instance not in job.state.unsent:
                continue
            task.seconds = duration = job.flops / host.flops
            if (host.number in job.host_numbers and self._is_kept_for_other_hosts(job)) or (
                backlog > 0.0
                and self._checks_deadlines
                and backlog / host.cores + duration > job.template.delay_bound * on_fraction
            ):
                skipped.append(task)
                continue
            if self._replicates_adaptively and job.state.workunit.target_nresults == 1:
                self._replicate_unless_trusted(host, job)
            self._send_instance(host, task, now)
            tasks.append(task)
            if len(tasks) == max_jobs:
                break
            backlog += duration
            seconds -= duration / on_fraction
        if skipped:
            slots.extendleft(reversed(skipped))
        return tasks

    def _jobs_allowed(self, host: HostRecord, now: float) -> int:
        """Return how many jobs *host* may receive now, given its quota and the send interval."""
        policies, max_jobs = self.policies, host.max_jobs
        if policies.daily_result_quota:
            day = int(now / DAY)
            if day != host.last_request_day:
                host.last_request_day, host.instances_sent_before = day, host.instances_sent
            sent_today = host.instances_sent - host.instances_sent_before
            max_jobs = min(max_jobs, host.quota * host.cores - sent_today)
        interval = policies.min_sendwork_interval
        if interval and now - host.last_sent_at < interval:
            return 0
        return max_jobs

    def _is_kept_for_other_hosts(self, job: Job) -> bool:
        """Return whether *job* should go to a host that has had no instance of it, if any."""
        if not self.policies.one_result_per_host:
            return False
        # `<=` rather than `<`, because the unsent instance adds NO_HOST to the job's hosts.
        hosts, all_hosts = job.host_numbers, len(self.hosts)
        return len(hosts) <= all_hosts or len(set(hosts)) <= all_hosts

    def _send_instance(self, host: HostRecord, task: Task, now: float) -> None:
        job, instance = task.job, task.instance
        state = job.state
        job.state = (state.changes[_SEND].get(instance) or state.after(_SEND, instance)).new_state
        job.host_numbers[instance] = host.number
        if self._rates_hosts:
            host.instances_sent += 1
            host.last_sent_at = now
        self.measures.sent += 1
        if self.on_event is not None:
            self.on_event("send", job, instance, host)
        delay_bound = job.template.delay_bound
        task.deadline = now + delay_bound
        deadlines = self._deadlines.get(delay_bound) or self._watch_deadlines(task)
        task.awaited_among = awaited = deadlines.tasks
        awaited[task] = None

    def _replicate_unless_trusted(self, host: HostRecord, job: Job) -> None:
        stream = draws.stream(self.seed, host.number, draws.TRUST)
        draw = draws.uniform(stream, host.instances_sent)
        if not trust.is_trusted(host.consecutive_valid, draw):
            self.measures.replicated += 1
            self.handle_event(job, Event.REPLICATE, self.policies.adaptive_target)

    def schedule_reply(self, now: float, jobs: int) -> float:
        """Queue a request for the first free scheduler, and return the time of its reply.

        The request arrives at *now*, and the reply carries *jobs* jobs.
        """
        cost = self._request_cost + self._dispatch_cost * jobs
        if not cost:
            return now
        free_at = min(self._schedulers_free_at)
        replied_at = max(now, free_at) + cost
        self._schedulers_free_at[self._schedulers_free_at.index(free_at)] = replied_at
        return replied_at
