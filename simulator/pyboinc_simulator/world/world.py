"""The entry point of the simulation engine: volunteer hosts and a BOINC project in virtual time.

A :class:`World` puts a population of hosts and one server on a shared clock.  The caller creates
jobs (workunits) and advances the time::

    world = World(population, Policies())
    world.create_job(0, JobTemplate(min_quorum=2, flops=3.6e12))
    for outcome in world.run_until_outcome():
        print(outcome.job.sequence, "is done at", outcome.time)

Runs are reproducible bit for bit: all randomness derives from the population's seed.
"""

from __future__ import annotations

from math import inf
from typing import Any

from numpy.typing import NDArray

from pyboinc.project import Assimilation
from pyboinc_simulator.volunteers.population import Population
from pyboinc_simulator.world.clock import Clock, gc_paused
from pyboinc_simulator.world.host import Host
from pyboinc_simulator.world.jobs import DecideEnd, Job, JobOutcome
from pyboinc_simulator.world.measures import Measures
from pyboinc_simulator.world.policies import DAY, JobTemplate, Policies
from pyboinc_simulator.world.reliability import Reliability
from pyboinc_simulator.world.server import Server
from pyboinc_simulator.world.state_table import Event

_HOST_PROPERTIES = (
    "flops",
    "cores",
    "joins_at",
    "leaves_at",
    "downstream",
    "upstream",
    "latency",
)
"""The population's columns that make up a host's *properties*, in the order Host expects."""


class World:
    """A population and a project; time passes only in :meth:`run` and :meth:`run_until_outcome`.

    *decide_end* decides how job instances end; by default, the hosts' error rates do.  *host_class*
    can replace :class:`Host` to model clients that behave differently from BOINC's.
    """

    def __init__(
        self,
        population: Population,
        policies: Policies,
        *,
        decide_end: DecideEnd | None = None,
        host_class: type[Host] = Host,
    ) -> None:
        self.population = population
        self.clock = Clock()
        self.measures = Measures()
        self.reliability = Reliability(population, decide_end)
        self.server = Server(self.clock, policies, self.measures, population.seed)
        self.server.on_outcome = self._keep_outcome
        self._outcomes: list[JobOutcome] = []
        columns = [_values(getattr(population, name)) for name in _HOST_PROPERTIES]
        first_reports = self.reliability.first_reports()
        with gc_paused():
            self.hosts = [
                host_class(
                    self.server,
                    number,
                    properties,
                    population.availability(number),
                    self.reliability,
                    next(first_reports),
                )
                for number, properties in enumerate(zip(*columns, strict=True))
            ]
        self._last_joins_at = float(population.joins_at.max())

    @property
    def now(self) -> float:
        return self.clock.now

    def create_job(self, sequence: int, template: JobTemplate) -> Job:
        """Create a workunit.  *sequence* is the caller's own number for it."""
        return self.server.create_job(sequence, template)

    def cancel(self, job: Job) -> None:
        """Cancel a workunit: nothing more is sent, and its owner is told."""
        self.server.handle_event(job, Event.CANCEL)

    def reissue(self, job: Job) -> None:
        """Run a finished workunit again."""
        self.server.handle_event(job, Event.REISSUE)

    def run(self, until: float = inf) -> None:
        """Advance to the time *until*, or until no events are left."""
        self.clock.run_until(until)
        self.clock.advance_to(until)

    def run_until_outcome(
        self, until: float = inf, max_idle_seconds: float | None = None
    ) -> list[JobOutcome]:
        """Advance time until at least one workunit is finished, and return the outcomes.

        Returns an empty list at *until*, or if the simulation has stalled: no instance was sent,
        reported or timed out for *max_idle_seconds*.  The default is the last host's join time plus
        the longest delay bound plus 100 days.
        """
        while not self._outcomes:
            idle_seconds = max_idle_seconds
            if idle_seconds is None:
                idle_seconds = 100 * DAY + self._last_joins_at + self.server.max_delay_bound
            activity, stop_at = self._activity(), min(until, self.now + idle_seconds)
            self.clock.run_until(stop_at, self._outcomes)
            if not self._outcomes:
                self.clock.advance_to(stop_at)
                if self.now >= until or activity == self._activity():
                    break
        outcomes = self._outcomes.copy()
        self._outcomes.clear()
        return outcomes

    def _keep_outcome(self, job: Job, assimilation: Assimilation) -> None:
        self._outcomes.append(JobOutcome(job, assimilation.instance, assimilation.output, self.now))

    def _activity(self) -> tuple[int, ...]:
        """Return counters that change whenever an instance is sent, reported or times out."""
        measures = self.measures
        return (
            measures.sent,
            measures.successes,
            measures.errors,
            measures.no_replies,
            measures.ignored,
        )


def _values(column: NDArray[Any]) -> list[Any]:
    """Return a column as a list.  A constant column shares one object, to save memory."""
    values: list[Any] = column.tolist()
    return values[:1] * len(values) if column.min() == column.max() else values
