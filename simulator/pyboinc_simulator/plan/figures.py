"""Metrics of simulated runs, their percentiles across seeds, and ``--fail-if`` conditions.

A *figure* is a named metric, such as ``days`` or ``wasted``.  A condition tests a percentile of a
figure (``p95_days>7``) or, without a prefix, its mean (``wasted>0.5``).  A *plan* is the batch and
hosts being simulated, and a *sweep* is a set of plans that differ in some parameters.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product

from pyboinc.errors import ConfigurationError
from pyboinc.typed.quantities import DAYS, SHARE, Units, parse_number
from pyboinc.typed.spelling import suggest_name

#: The figures of a run, with the explanations shown to users.
FIGURES: dict[str, str] = {
    "days": "until the last job was done or had failed; infinite if some were left",
    "tail_days": "of these, after 90 % of the jobs",
    "jobs_per_day": "jobs done per day of the campaign",
    "done": "jobs with an accepted output",
    "wrong": "of these, with a wrong one",
    "failed": "jobs that could not be done",
    "unfinished": "jobs that were neither when the time was up",
    "results": "instances sent",
    "results_per_job": "instances sent per job done",
    "missed": "instances whose deadline passed without a report",
    "wasted": "share of the computing that was for nothing but certainty",
    "messages_per_day": "requests of clients to the scheduler",
    "results_per_day": "instances sent per day",
    "server_load": "results_per_day as a share of 8.8 million, which one cheap computer can send",
    "data_load": "share of the time in which the data server was busy",
}

_UNITS: dict[str, Units] = {
    "days": DAYS,
    "tail_days": DAYS,
    "wasted": SHARE,
    "server_load": SHARE,
    "data_load": SHARE,
}

#: Causes of wasted work, and what they mean.
WASTE_CAUSES: dict[str, str] = {
    "redundancy": "right results beyond the first: the price of the quorum",
    "errors": "instances that ended in an error",
    "invalid": "results that lost the vote",
    "not judged": "results that came when nobody needed them any more",
    "not returned": "instances never heard of again or still out at the end, counted as whole",
}

SERVER_JOBS_PER_DAY = 8.8e6
"""Jobs a day that BOINC's server handed out on one cheap computer: Anderson, Korpela and Walton,
"High-performance task distribution for volunteer computing", e-Science 2005 [A]."""


@dataclass(frozen=True)
class JobCounts:
    """The number of jobs in each state at ``time`` seconds into a run."""

    time: float
    waiting: int
    """Jobs that have not been sent to any host yet."""
    running: int
    done: int
    failed: int


HOST_ON = "on"
"""The :class:`HostActivity` kind for a period in which the host is switched on."""


@dataclass(frozen=True)
class HostActivity:
    """A period (in seconds) in which a host is switched on or holds a job instance.

    ``kind`` is HOST_ON or how the instance ended.  ``description`` is its tooltip.
    """

    start: float
    end: float
    kind: str
    description: str


@dataclass(frozen=True)
class Run:
    """The results of one simulation."""

    seed: int
    hosts: int
    figures: Mapping[str, float]
    waste: Mapping[str, float]
    """Share of all computing, by cause."""
    samples: tuple[JobCounts, ...] = field(repr=False)
    events: int = 0
    host_activities: Mapping[int, Sequence[HostActivity]] = field(default_factory=dict, repr=False)
    """The activities of a sample of hosts, by host number."""


def _rank(percent: float, runs: int) -> int:
    """Return the 1-based rank of the given percentile among *runs* sorted values."""
    return max(math.ceil(percent / 100 * runs - 1e-9), 1)


def percentile_name(percent: int, runs: int) -> str:
    """Return a label for a percentile; P99 of 4 runs is called "slowest of 4 runs"."""
    if runs == 1:
        return "only run"
    if _rank(percent, runs) == runs:
        return f"slowest of {runs} runs"
    return "median" if percent == 50 else f"P{percent}"


SweepValues = tuple[tuple[str, str], ...]
"""The ``(name, value)`` pairs, as typed, that distinguish a plan within its sweep."""


def sweep_name(values: SweepValues) -> str:
    """Return the name of the plan with these values; "" if there is no sweep."""
    return " ".join(f"{name}={value}" for name, value in values)


@dataclass(frozen=True)
class Summary:
    """The runs of one plan with different seeds, and statistics over them."""

    runs: tuple[Run, ...]
    sweep_values: SweepValues = ()

    @property
    def name(self) -> str:
        return sweep_name(self.sweep_values)

    def values(self, name: str) -> list[float]:
        """Return the figure's value in every run, in ascending order."""
        return sorted(run.figures[name] for run in self.runs)

    def percentile(self, name: str, percent: float) -> float:
        """Return the smallest value that at least *percent* % of the runs do not exceed.

        There is no interpolation, so with fewer than 100 runs the 99th is the maximum.
        """
        return self.values(name)[_rank(percent, len(self.runs)) - 1]

    def percentiles(self, name: str) -> dict[str, float]:
        """Return the median, 90th and 99th percentile of a figure, keyed by label.

        With few runs, labels coincide and the result has fewer entries.
        """
        return {
            percentile_name(percent, len(self.runs)): self.percentile(name, percent)
            for percent in (50, 90, 99)
        }

    def mean(self, name: str) -> float:
        return math.fsum(self.values(name)) / len(self.runs)

    def waste(self) -> dict[str, float]:
        """The mean share of wasted computing, by cause."""
        return {
            cause: math.fsum(run.waste[cause] for run in self.runs) / len(self.runs)
            for cause in WASTE_CAUSES
        }


# ---------------------------------------------------------------- conditions

_COMPARISONS: dict[str, Callable[[float, float], bool]] = {
    ">=": operator.ge,
    "<=": operator.le,
    ">": operator.gt,
    "<": operator.lt,
}

_CONDITION_PATTERN = re.compile(
    r"(?:p(?P<percent>\d+(?:\.\d+)?)_)?"
    r"(?P<figure>\w+)\s*(?P<comparison>>=|<=|>|<)\s*(?P<threshold>\S.*)"
)


@dataclass(frozen=True)
class Condition:
    """A ``--fail-if`` condition: a figure's mean or percentile, compared with a threshold."""

    text: str
    figure: str
    percent: float | None
    comparison: str
    threshold: float

    @classmethod
    def parse(cls, text: str) -> Condition:
        """Parse a condition; raise ``ConfigurationError`` if *text* is invalid."""
        match = _CONDITION_PATTERN.fullmatch(text.strip())
        threshold = _parse_threshold(match["threshold"], match["figure"]) if match else None
        if match is None or threshold is None:
            raise ConfigurationError(
                f'--fail-if {text!r} can not be read; write for example "p95_days>7" or "wrong>0"'
            )
        name = match["figure"]
        percent = float(match["percent"]) if match["percent"] else None
        if name not in FIGURES:
            raise ConfigurationError(
                f"--fail-if {text}: there is no figure {name!r}; {suggest_name(name, FIGURES)}"
            )
        if percent is not None and not 0 < percent <= 100:
            raise ConfigurationError(
                f"--fail-if {text}: give a number, and a percentile above p0 and at most p100"
            )
        return cls(text.strip(), name, percent, match["comparison"], threshold)

    def value(self, summary: Summary) -> float:
        if self.percent is None:
            return summary.mean(self.figure)
        return summary.percentile(self.figure, self.percent)

    def holds(self, summary: Summary) -> bool:
        """Whether the condition is true, so that the plan fails."""
        return _COMPARISONS[self.comparison](self.value(summary), self.threshold)


def _parse_threshold(text: str, figure: str) -> float | None:
    try:
        return parse_number(text, _UNITS.get(figure, {}), whole=True)
    except ValueError:
        return None


def find_failures(conditions: Sequence[Condition], summaries: Sequence[Summary]) -> list[str]:
    """Return a message, with the offending value, for each condition that a summary meets."""
    messages = []
    for condition, summary in product(conditions, summaries):
        if condition.holds(summary):
            which_plan = f" with {summary.name}" if summary.name else ""
            messages.append(f"{condition.text}: it is {condition.value(summary):.6g}{which_plan}")
    return messages
