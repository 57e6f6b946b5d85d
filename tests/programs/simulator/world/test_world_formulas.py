"""The simulation engine agrees with formulas, in cases that are simple enough to calculate.

Statistical tests allow four standard errors on either side.  They use the test run's random seed,
so a correct test fails about once in 15,000 runs.

A *world* is a simulated project with its hosts.  Some names use BOINC's words: a *workunit* is a
job, and a *result* or *task* is an instance.
"""

from __future__ import annotations

import itertools
import math
import statistics
from collections.abc import Callable
from dataclasses import replace

import pytest
from pyboinc_simulator.volunteers import draws
from pyboinc_simulator.volunteers.availability import AlwaysUp, AvailabilityModel, RandomUpTimes
from pyboinc_simulator.volunteers.population import HostGroup, Population
from pyboinc_simulator.world.host_record import MIN_CONSECUTIVE_VALID, HostRecord
from pyboinc_simulator.world.policies import DAY, JobTemplate, Policies
from pyboinc_simulator.world.simulated_server import Link
from pyboinc_simulator.world.state_table import JobEvent
from pyboinc_simulator.world.world import World
from simulations.scenarios import never_run_out

from pyboinc.config.faults.distributions import Distribution, constant, exponential, parse

INSTANT_DAEMONS = dict.fromkeys(
    (
        "transitioner_interval",
        "validator_interval",
        "assimilator_interval",
        "deleter_interval",
        "feeder_interval",
    ),
    0.0,
)
"""Settings for daemons that never sleep, so that they add no delays."""

UNBUFFERED_CLIENTS = {
    "buffer_min": 0.0,
    "buffer_extra": 1.0,
    "fetch_period": 0.0,
    "daily_result_quota": 0,
}
"""Settings for clients that ask for one job when they have none."""


ALWAYS_UP = AlwaysUp()

QUEUE_SEED = 1
"""The tests of queues estimate their standard error from only 20 skewed means.  With a random seed,
each would fail about once in 700 runs."""


def make_hosts(
    count: int,
    gflops: Distribution | float = 1.0,
    availability: AvailabilityModel = ALWAYS_UP,
    errors: float = 0.0,
    wrong: float = 0.0,
    joining_days: Distribution | None = None,
) -> HostGroup:
    return HostGroup(
        count=count,
        speed_gflops=constant(gflops) if isinstance(gflops, float) else gflops,
        availability=availability,
        error_rate=constant(errors),
        wrong_rate=constant(wrong),
        joining_days=joining_days or constant(0.0),
    )


def make_world(seed: int, *groups: HostGroup, **policies: float) -> World:
    """Return a world with instant daemons and unbuffered clients; *policies* override settings."""
    settings = Policies().with_values(**{**INSTANT_DAEMONS, **UNBUFFERED_CLIENTS, **policies})
    return World(Population(groups, seed), settings)


def test_throughput_without_errors_is_the_sum_of_speeds(seed: int) -> None:
    """In t seconds, a host that is always on does exactly speed * t / flops jobs."""
    groups = [make_hosts(3, gflops) for gflops in (0.5, 1.0, 2.0, 4.0, 8.0)]
    world = make_world(seed, *groups)
    never_run_out(world, JobTemplate(flops=1e12))
    world.run(8000.0)
    expected = sum(3 * gflops * 8000.0 / 1000.0 for gflops in (0.5, 1.0, 2.0, 4.0, 8.0))
    assert world.counters.successes == expected
    assert world.counters.valid == world.counters.jobs_done == expected


@pytest.mark.parametrize(
    ("quorum", "errors", "wrong"), [(1, 0.3, 0.0), (2, 0.2, 0.0), (2, 0, 0.25)]
)
def test_instances_per_job_match_formula(
    seed: int, quorum: int, errors: float, wrong: float
) -> None:
    """If a fraction e of instances is bad, a job needs quorum / (1 - e) instances on average."""
    jobs = 1500
    bad = errors + wrong
    world = make_world(seed, make_hosts(400, errors=errors, wrong=wrong))
    template = JobTemplate(
        flops=1e12,
        min_quorum=quorum,
        max_error_results=900,
        max_total_results=1000,
        max_success_results=900,
    )
    for number in range(jobs):
        world.create_job(number, template)
    while world.counters.jobs_done < jobs:
        assert world.run_until_outcome()
    mean = world.counters.sent / jobs
    standard_error = math.sqrt(quorum * bad) / (1 - bad) / math.sqrt(jobs)
    assert mean == pytest.approx(quorum / (1 - bad), abs=4 * standard_error)
    assert world.counters.jobs_wrong == 0


def test_job_failure_rate_matches_formula(seed: int) -> None:
    """A job with quorum 2 fails if at most one of its n instances succeeds.

    With error rate e, the probability is e^n + n * e^(n-1) * (1 - e).
    """
    jobs = 1500
    errors = 0.5
    max_results = 4
    world = make_world(seed, make_hosts(400, errors=errors))
    template = JobTemplate(
        flops=1e12,
        min_quorum=2,
        max_error_results=max_results,
        max_total_results=max_results,
        max_success_results=max_results,
    )
    for number in range(jobs):
        world.create_job(number, template)
    outcomes = []
    while len(outcomes) < jobs:
        outcomes += world.run_until_outcome()
    expected = errors**max_results + max_results * errors ** (max_results - 1) * (1 - errors)
    share = world.counters.jobs_failed / jobs
    assert share == pytest.approx(expected, abs=4 * math.sqrt(expected * (1 - expected) / jobs))
    masks = {int(outcome.job.state.workunit.error_mask) for outcome in outcomes}
    assert masks == {0, 8}  # 8 is BOINC's error bit for too many total results.


def test_turnaround_on_intermittent_hosts_matches_formula(seed: int) -> None:
    """With exponential on-times, W hours of work take W * (1 + mean off / mean on) on average."""
    number = 3000
    task = 5.0
    on = 4.0
    off = 2.0
    world = make_world(
        seed,
        make_hosts(number, availability=RandomUpTimes(exponential(on), parse("uniform:0.5,3.5"))),
    )
    times: list[float] = []
    world.server.on_task_event = lambda event, _: (
        times.append(world.now) if event == JobEvent.RIGHT else None
    )
    template = JobTemplate(flops=task * 3600e9, delay_bound=1000 * DAY)
    for job in range(number):
        world.create_job(job, template)
    while len(times) < number:
        world.run(world.now + DAY / 4)
    mean = task * 3600 * (1 + off / on)
    standard_error = statistics.stdev(times) / math.sqrt(number)
    assert statistics.mean(times) == pytest.approx(mean, abs=4 * standard_error)
    assert standard_error < mean / 100


def test_requests_wait_for_a_busy_scheduler() -> None:
    """Requests arrive at random, and each takes s seconds: that is an "M/D/1 queue".

    If the scheduler is busy for a fraction r of the time, the mean wait is r s / (2 (1 - r)).
    """
    service = 2.0
    busy = 0.7
    number = 40_000
    world = make_world(QUEUE_SEED, make_hosts(1), request_cost=service)
    stream = draws.stream(QUEUE_SEED, 0, 99)
    now = 0.0
    waits = []
    for n in range(number):
        now += -math.log(1 - draws.uniform(stream, n)) * service / busy
        waits.append(world.server.schedule_reply(now) - now - service)
    mean = busy * service / (2 * (1 - busy))
    # Successive waits are correlated, so estimate the error from the means of long stretches.
    batches = [statistics.mean(waits[i : i + 2000]) for i in range(0, number, 2000)]
    standard_error = statistics.stdev(batches) / math.sqrt(len(batches))
    assert statistics.mean(waits) == pytest.approx(mean, abs=4 * standard_error)
    assert standard_error < mean / 10


def test_transfer_time_follows_latency_and_bandwidth(seed: int) -> None:
    """The expected time is latency + download + computing + latency + upload."""
    group = replace(
        make_hosts(1), downstream=constant(100.0), upstream=constant(10.0), latency=constant(7.0)
    )
    world = make_world(seed, group, report_delay=0.0)
    template = JobTemplate(flops=1e12, input_bytes=5000.0, output_bytes=300.0)
    world.create_job(0, template)
    (outcome,) = world.run_until_outcome()
    assert outcome.time == pytest.approx(7 + 50 + 1000 + 7 + 30, abs=0.01)


def test_files_wait_for_a_busy_data_server() -> None:
    """Files have two sizes, so the mean wait follows the Pollaczek-Khinchine formula.

    That is rate * E[s^2] / (2 * (1 - load)), where s is the time that one transfer takes.
    """
    server = Link(bandwidth=1e6)
    number = 40_000
    small = 1e6
    large = 4e6
    rate = 0.28
    stream = draws.stream(QUEUE_SEED, 1, 99)
    now = 0.0
    waits = []
    for n in range(number):
        now += -math.log(1 - draws.uniform(stream, 2 * n)) / rate
        size = small if draws.uniform(stream, 2 * n + 1) < 0.5 else large
        waits.append(server.schedule_transfer(now, size) - now - size / 1e6)
    busy = rate * 2.5  # a transfer takes 1 or 4 seconds, so E[s] is 2.5
    square = (1.0 + 16.0) / 2  # E[s^2]
    mean = rate * square / (2 * (1 - busy))
    batches = [statistics.mean(waits[i : i + 2000]) for i in range(0, number, 2000)]
    standard_error = statistics.stdev(batches) / math.sqrt(len(batches))
    assert statistics.mean(waits) == pytest.approx(mean, abs=4 * standard_error)
    assert server.busy_share(now) == pytest.approx(busy, rel=0.05)


def test_missed_deadline_rate_matches_formula(seed: int) -> None:
    """A task of W hours is late if its one interruption is longer than bound - W.

    For exponential interruptions, the probability is exp(-(bound - W) / mean off).
    """
    number = 4000
    off = 5.0
    bound = 12.0
    # On for 4 hours, then off, then on again: a task of 6 hours is interrupted once.
    world = make_world(
        seed,
        make_hosts(number, availability=RandomUpTimes(constant(4.0), exponential(off))),
        deadline_check=0,
    )
    template = JobTemplate(
        flops=6 * 3600e9,
        delay_bound=bound * 3600,
        max_error_results=1,
        max_total_results=1,
        max_success_results=1,
    )
    for job in range(number):
        world.create_job(job, template)
    world.run(bound * 3600 + 60)
    expected = math.exp(-(bound - 6) / off)
    standard_error = math.sqrt(expected * (1 - expected) / number)
    missed = world.counters.missed_deadlines / number
    assert missed == pytest.approx(expected, abs=4 * standard_error)


@pytest.mark.parametrize("interval", [0.0, 5.0])
def test_a_late_result_rescues_a_failed_job(seed: int, interval: float) -> None:
    """The job first ends as failed, and then again with the output of its only instance."""
    intervals = dict.fromkeys(INSTANT_DAEMONS, interval)
    world = make_world(seed, make_hosts(1), **intervals)
    template = JobTemplate(
        flops=1e12, delay_bound=500, max_error_results=1, max_total_results=1, max_success_results=1
    )
    world.create_job(0, template)
    outcomes = world.run_until_outcome() + world.run_until_outcome()
    assert [outcome.instance for outcome in outcomes] == [None, 0]


def test_an_outcome_waits_for_three_daemons(seed: int) -> None:
    """The transitioner runs at 1005 s, the validator at 1006.25 s, the assimilator at 1007.5 s."""
    # With equal intervals the simulator merges the three passes, which must not change the time.
    for deleter_interval in (5.0, 6.0):
        policies = Policies(deleter_interval=deleter_interval, report_delay=0.0)
        # The job takes 1001 s.  Each daemon wakes every 5 s, and 1.25 s after the one before it.
        world = World(Population([make_hosts(1, joining_days=constant(1.0))], seed), policies)
        world.create_job(0, JobTemplate(flops=1001e9))
        (outcome,) = world.run_until_outcome()
        assert (outcome.time - DAY, world.counters.valid) == (1007.5, 1)


def test_trusted_host_check_rate_matches_formula(seed: int) -> None:
    """A host with a streak of c valid results has one in c of its jobs checked by another host."""
    jobs = 300
    world = make_world(seed, make_hosts(60), adaptive_target=2)
    never_run_out(world, JobTemplate(flops=1e12))
    world.run(1000.0 * jobs)
    # A check creates a second instance on another host.  Only checked instances extend a streak,
    # and both the first and the second count as checked.  A host with a streak of c has its own job
    # checked with probability p(c), which is 1 below ten and then 1 / c.  So if a fraction s of all
    # instances are second ones, the probability that an instance extends the streak is
    # s + (1 - s) * p(c).  The ratio of second to first instances, s / (1 - s), is the mean of p.
    # The loop follows the probability of each streak length.
    streak_probabilities = {0: 1.0}
    expected = 0.0
    for _ in range(jobs):
        check_rate = {
            streak: 1.0 if streak < MIN_CONSECUTIVE_VALID else 1.0 / streak
            for streak in streak_probabilities
        }
        mean = sum(
            probability * check_rate[streak] for streak, probability in streak_probabilities.items()
        )
        second_share = mean / (1 + mean)
        expected += second_share
        after: dict[int, float] = {}
        for streak, probability in streak_probabilities.items():
            grows = second_share + (1 - second_share) * check_rate[streak]
            after[streak + 1] = after.get(streak + 1, 0.0) + probability * grows
            after[streak] = after.get(streak, 0.0) + probability * (1 - grows)
        streak_probabilities = after
    assert world.counters.jobs_replicated / 60 == pytest.approx(expected, rel=0.05)


# ---------------------------------------------------------------- single rules of BOINC


def test_quota_changes_as_on_boinc_server() -> None:
    """The quota is how many instances a host may get per core and day; the project's is 500."""

    def quotas(quota: int, events: str) -> list[int]:
        host = HostRecord(0, 1e9, 1, 1, quota)
        steps: dict[str, Callable[[], None]] = {
            "error": host.record_error,
            "success": lambda: host.record_success(500),
            "valid": lambda: host.record_valid(earns_trust=True),
            "invalid": lambda: host.record_invalid(500),
        }
        seen = []
        for step in events.split():
            steps[step]()
            seen.append(host.quota)
        return seen

    assert quotas(500, "error error success") == [499, 498, 500]
    assert quotas(1, "error success") == [1, 2]
    assert quotas(300, "success valid invalid invalid") == [500, 501, 500, 500]


def test_host_is_trusted_after_ten_valid_results() -> None:
    """Even then, a host with a streak of c is checked if the random *draw* is at most 1 / c."""

    def is_trusted(consecutive_valid: int, draw: float) -> bool:
        return HostRecord(0, 1e9, 1, 1, 1, consecutive_valid).is_trusted(draw)

    assert not is_trusted(9, 0.999)
    assert is_trusted(10, 0.11)
    assert not is_trusted(10, 0.1)
    assert not is_trusted(20, 0.05)
    assert is_trusted(20, 0.051)


def test_client_without_work_backs_off(seed: int) -> None:
    """The wait starts at 600 s, doubles up to a day, and has a random factor from 0.5 to 1.5."""
    world = make_world(seed, make_hosts(1))
    times: list[float] = []
    request = world.server.send_work

    def record_request(*arguments: object) -> object:
        times.append(world.now)
        return request(*arguments)  # type: ignore[arg-type]

    world.server.send_work = record_request  # type: ignore[method-assign,assignment]
    world.run(30 * DAY)
    waits = [after - before for before, after in itertools.pairwise(times)]
    assert len(waits) > 20
    for n, wait in enumerate(waits):
        full = min(600.0 * 2**n, DAY)
        assert 0.5 * full <= wait <= 1.5 * full
    assert len({round(wait / min(600.0 * 2**n, DAY), 3) for n, wait in enumerate(waits)}) > 15


@pytest.mark.parametrize(("servers", "daily"), [(1, 8.8e6), (3, 23.6e6)])
def test_server_saturates_at_measured_dispatch_rate(seed: int, servers: int, daily: float) -> None:
    """BOINC was measured to send 8.8 million jobs a day from one computer, and 23.6 from three."""
    joining = Distribution("uniform", (0, 10 / DAY))
    many_hosts = make_hosts(1000, gflops=parse("uniform:0.5,1.5"), joining_days=joining)
    world = make_world(
        seed, many_hosts, dispatch_cost=DAY / 8.8e6, servers=servers, jobs_at_a_time=1
    )
    never_run_out(world, JobTemplate(flops=1e9))
    world.run(20.0)
    before = world.counters.successes
    world.run(60.0)
    rate = (world.counters.successes - before) / 40.0 * DAY
    assert rate == pytest.approx(daily, rel=0.02)
