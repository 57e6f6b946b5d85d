"""Small random simulations whose recorded traces show whether the engine's behaviour has changed.

A *scenario* here is unrelated to ``--scenario``.  It is generated from one number, which determines
the hosts, the settings, the jobs, and how instances end.  Its *trace* has a line for each event.
``test_trace_digests.py`` compares the digests of the traces with those in
tests/data/simulator_traces.txt::

    python -m simulations.scenarios NUMBER      # prints one trace
    python -m simulations.scenarios --digests   # prints the digests of all traces

Any change in the order of the random draws below changes the digests.
"""

from __future__ import annotations

import hashlib
import random
import sys
from dataclasses import asdict, replace
from itertools import count

from pyboinc_simulator.volunteers import presets
from pyboinc_simulator.volunteers.availability import (
    AlwaysUp,
    AvailabilityModel,
    DailyWindow,
    HostTrace,
    RandomUpTimes,
)
from pyboinc_simulator.volunteers.population import HostGroup, Population
from pyboinc_simulator.world.jobs_and_tasks import NEVER_REPORTED, HostTask, SimulatedJob, TaskFate
from pyboinc_simulator.world.policies import DAY, JobTemplate, Policies
from pyboinc_simulator.world.state_table import JobEvent
from pyboinc_simulator.world.world import World
from source import DATA

from pyboinc.config.faults.distributions import constant, exponential, parse
from pyboinc.jobs.project import Assimilation

DIGESTS = DATA / "simulator_traces.txt"
SCENARIO_COUNT = 80

UNBUFFERED_CLIENTS = {"buffer_min": 0.0, "daily_result_quota": 0, "jobs_at_a_time": 1}
"""Settings for clients that ask for one job when they have none."""

RECORDED_COUNTERS = """
    messages sent successes errors no_replies aborted ignored valid invalid workunits done failed
    wrong replicated flops_valid flops_done flops_errors flops_invalid flops_returned
"""
"""The names that the counters have in the recorded traces."""

REPORTS = [event for event in JobEvent if JobEvent.RIGHT <= event <= JobEvent.ABORTED]


class Scenario:
    """One random simulation.  After :meth:`run`, ``trace`` holds a line for each of its events."""

    def __init__(self, number: int) -> None:
        self.random = random.Random(f"scenario {number}")
        self.trace: list[str] = []
        policies = Policies().with_values(**self._draw_policies())
        choose_fate = self._draw_fate if self.random.random() < 0.2 else None
        groups = [self._draw_hosts() for _ in range(self.random.choice((1, 1, 1, 2)))]
        self.world = World(Population(groups, number), policies, choose_fate=choose_fate)
        self.world.server.on_task_event = self._trace_task_event
        self._fate_random = random.Random(f"fates {number}")

    def run(self) -> list[str]:
        """Run the simulation and return its trace, which ends with the counters and the time."""
        if self.random.random() < 0.4:
            self._run_endless_work()
        else:
            self._run_batch()
        world = self.world
        values = asdict(world.counters)
        # These are always 0 with BOINC's own scheduler.
        del values["backups"], values["work_aborted"]
        counters = dict(zip(RECORDED_COUNTERS.split(), values.values(), strict=True))
        # The recorded traces have two more fields, which are constant.
        self.trace.append(repr({**counters, "interval": 3600.0, "series": {}}))
        self.trace.append(
            f"{world.now.hex()} {world.server.data_server.busy_share(world.now).hex()}"
        )
        return self.trace

    def _run_endless_work(self) -> None:
        flops = self._draw_flops()
        never_run_out(self.world, replace(self._draw_template(), flops=flops))
        self._trace_outcomes()
        for _ in range(3):
            self.world.run(self.world.now + self.random.uniform(0.02, 0.6) * DAY)

    def _run_batch(self) -> None:
        generator = self.random
        world = self.world
        template = self._draw_template()
        template_count = generator.choice((1, 1, 2))
        templates = [template, *(self._draw_template() for _ in range(template_count - 1))]
        self._trace_outcomes()
        jobs = []
        for number in range(generator.randint(1, 80)):
            priority = generator.choice((0, 0, 0, 1))
            template = templates[number % template_count]
            flops = (
                self._draw_flops()
                if number < template_count or generator.random() < 0.5
                else jobs[-1].template.flops
            )
            template = replace(template, flops=flops, priority=priority)
            jobs.append(world.create_job(number, template))
        for _ in range(200):
            outcomes = world.run_until_outcome(60 * DAY, 20 * DAY)
            if not outcomes:
                break
            for job, instance, label, time in outcomes:
                self.trace.append(f"{time.hex()} job {job.sequence} {instance} {label}")
            if generator.random() < 0.05:
                world.cancel(generator.choice(jobs))
            if generator.random() < 0.05:
                world.reissue(outcomes[0].job)

    def _trace_task_event(self, event: int, task: HostTask) -> None:
        event_name = "abort" if event == JobEvent.UNNEEDED else JobEvent(event).name.lower()
        self._trace(f"{event_name} {task.job.sequence} {task.instance} {task.host.number}")

    def _trace_outcomes(self) -> None:
        backend = self.world.server.backend
        original = backend.on_outcome

        def trace(job: SimulatedJob, outcome: Assimilation) -> None:
            event_name = "failed" if outcome.instance is None else "done"
            self._trace(f"{event_name} {job.sequence} None None")
            if original is not None:
                original(job, outcome)

        backend.on_outcome = trace

    def _trace(self, line: str) -> None:
        self.trace.append(f"{self.world.now.hex()} {line}")

    def _draw_fate(self, task: HostTask) -> TaskFate:
        draw = self._fate_random.random()
        report = NEVER_REPORTED if draw < 0.05 else int(self._fate_random.choice(REPORTS))
        if draw > 0.4:
            report = int(JobEvent.RIGHT)
        report_delay = 1.5 * task.job.template.delay_bound if draw > 0.95 else 0.0
        return TaskFate(report, task.cpu_seconds * draw, report_delay, 0.5 < draw < 0.55)

    # The random parts of a scenario.

    def _draw_policies(self) -> dict[str, float]:
        generator = self.random
        settings = {}
        if generator.random() < 0.5:
            settings.update(UNBUFFERED_CLIENTS)
        if generator.random() < 0.25:
            for daemon in ("transitioner", "validator", "assimilator", "deleter"):
                settings[f"{daemon}_interval"] = generator.choice((0.0, 0.0, 0.0, 30.0))
        choices = {
            "one_result_per_host": (0, 0),
            "deadline_check": (0, 0),
            "feeder_interval": (0.0, 60.0),
            "feeder_slots": (1, 7, 1000),
            "max_wus_to_send": (1, 2),
            "daily_result_quota": (1, 3, 0),
            "min_sendwork_interval": (6.0, 5000.0),
            "adaptive_target": (2, 3),
            "request_cost": (0.01, 10.0),
            "dispatch_cost": (0.01, 5.0),
            "servers": (2, 3),
            "bandwidth": (80e6, 1e4),
            "retry_delay": (30.0, 7200.0),
            "buffer_min": (0.0, 0.01 * DAY, DAY),
            "buffer_extra": (0.0, 2 * DAY),
            "backoff_min": (1.0, 60.0),
            "fetch_period": (0.0, 1000.0),
            "report_delay": (0.0, 60.0, 1e6),
            "deadline_margin": (0.0, 3600.0),
            "jobs_at_a_time": (1, 1, 2),
        }
        for name, values in choices.items():
            if generator.random() < 0.15:
                settings[name] = generator.choice(values)
        return settings

    def _draw_hosts(self) -> HostGroup:
        generator = self.random
        zero = constant(0.0)
        unlimited = constant(float("inf"))
        cores = parse("uniform:1,8")
        connection = (unlimited, constant(1e5), parse("uniform:1e3,1e6"))
        speed = exponential(1 / 0.1734).clipped(0.07, 117.71)
        return HostGroup(
            count=generator.choice((1, 2, 5, 12, 30)),
            speed_gflops=generator.choice((speed, speed, constant(1.0), constant(5.0))),
            cores=generator.choice((constant(1.0), constant(1.0), constant(2.0), cores)),
            availability=self._draw_availability(),
            joining_days=generator.choice((zero, zero, parse("uniform:0,5"))),
            lifetime_days=generator.choice((unlimited, unlimited, exponential(10))),
            error_rate=generator.choice(
                (zero, constant(0.05), parse("uniform:0,0.5"), constant(1.0))
            ),
            wrong_rate=generator.choice((zero, constant(0.05), parse("uniform:0,0.5"))),
            downstream=generator.choice(connection),
            upstream=generator.choice(connection),
        )

    def _draw_availability(self) -> AvailabilityModel:
        record = HostTrace((0.0, 40_000.0), (30_000.0, 80_000.0), DAY, True)
        random = RandomUpTimes(exponential(5.0), exponential(2.0))
        often = RandomUpTimes(exponential(0.3), exponential(0.1))
        seti = presets.SETI_ALL_IID
        return self.random.choice(
            (AlwaysUp(), seti, seti, random, often, DailyWindow(8), DailyWindow(9, 5), record)
        )

    def _draw_template(self) -> JobTemplate:
        generator = self.random
        quorum = generator.choice((1, 2, 2, 2, 3))
        return JobTemplate(
            min_quorum=quorum,
            target_nresults=generator.choice((0, 0, 0, quorum + 1)),
            max_error_results=(errors := generator.choice((8, 8, 1, 3))),
            max_total_results=(max_total := generator.choice((0, 0, quorum + 8)))
            or quorum + errors + 10,
            max_success_results=quorum + 2 if max_total else quorum + errors + 10,
            delay_bound=generator.choice((7 * DAY, 7 * DAY, 1e8, DAY, 10_000.0)),
            input_bytes=generator.choice((0.0, 1024.0, 30e6)),
            output_bytes=generator.choice((0.0, 1024.0, 10e6)),
        )

    def _draw_flops(self) -> float:
        return self.random.choice((7.56e12, 3.6e12, 3.6e13, self.random.uniform(1e11, 2e14)))


def never_run_out(world: World, template: JobTemplate) -> None:
    """Give *world* an endless supply of jobs like *template*, created whenever it runs out."""
    server = world.server
    numbers = count()
    change = server.states.creation(template)
    if change.new_state.daemons_due:
        change = change.new_state.after(JobEvent.TRANSITION)
    deadlines = server.deadlines_for(template.delay_bound)

    def add_job() -> None:
        job = SimulatedJob(next(numbers), template, change.new_state, deadlines, [], template.flops)
        world.counters.jobs += 1
        server.feeder.add(job, change.new_instances)

    server.backend.on_outcome = None  # outcomes are only counted
    server.feeder.on_empty = add_job


def digest(number: int) -> str:
    """Run scenario *number*, and return the digest of its trace."""
    return hashlib.sha256("\n".join(Scenario(number).run()).encode()).hexdigest()[:16]


def recorded_digests() -> list[str]:
    """Return the expected digest of each scenario."""
    return DIGESTS.read_text().split()


if __name__ == "__main__":
    if sys.argv[1:] == ["--digests"]:
        print(*map(digest, range(SCENARIO_COUNT)), sep="\n")
    else:
        print("\n".join(Scenario(int(sys.argv[1])).run()))
