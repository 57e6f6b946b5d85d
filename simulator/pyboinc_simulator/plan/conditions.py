"""Parses and evaluates ``--fail-if``, which turns a simulated batch into a pass-or-fail test.

A condition compares a percentile of a metric across seeds (``p95_days>7``) or, without a prefix,
its mean (``wasted>0.5``) with a threshold.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product

from pyboinc.errors import ConfigurationError
from pyboinc.typed.quantities import DAYS, SHARE, Units, parse_number
from pyboinc.typed.spelling import suggest_name
from pyboinc_simulator.plan.metrics import METRICS, Summary

_UNITS: dict[str, Units] = {
    "days": DAYS,
    "tail_days": DAYS,
    "wasted": SHARE,
    "server_load": SHARE,
    "data_load": SHARE,
}

_COMPARISONS: dict[str, Callable[[float, float], bool]] = {
    ">=": operator.ge,
    "<=": operator.le,
    ">": operator.gt,
    "<": operator.lt,
}

_CONDITION_PATTERN = re.compile(
    r"(?:p(?P<percent>\d+(?:\.\d+)?)_)?"
    r"(?P<metric>\w+)\s*(?P<comparison>>=|<=|>|<)\s*(?P<threshold>\S.*)"
)


@dataclass(frozen=True)
class Condition:
    """A ``--fail-if`` condition: a metric's mean or percentile, compared with a threshold."""

    text: str
    metric: str
    percent: float | None
    comparison: str
    threshold: float

    @classmethod
    def parse(cls, text: str) -> Condition:
        """Parse a condition; raise ``ConfigurationError`` if *text* is invalid."""
        match = _CONDITION_PATTERN.fullmatch(text.strip())
        threshold = _parse_threshold(match["threshold"], match["metric"]) if match else None
        if match is None or threshold is None:
            raise ConfigurationError(
                f'--fail-if {text!r} cannot be read; write for example "p95_days>7" or "wrong>0"'
            )
        name = match["metric"]
        percent = float(match["percent"]) if match["percent"] else None
        if name not in METRICS:
            raise ConfigurationError(
                f"--fail-if {text}: there is no metric {name!r}; {suggest_name(name, METRICS)}"
            )
        if percent is not None and not 0 < percent <= 100:
            raise ConfigurationError(
                f"--fail-if {text}: the percentile must be above p0 and at most p100"
            )
        return cls(text.strip(), name, percent, match["comparison"], threshold)

    def value(self, summary: Summary) -> float:
        if self.percent is None:
            return summary.mean(self.metric)
        return summary.percentile(self.metric, self.percent)

    def holds(self, summary: Summary) -> bool:
        """Whether the condition is true, so that the plan fails."""
        return _COMPARISONS[self.comparison](self.value(summary), self.threshold)


def _parse_threshold(text: str, metric: str) -> float | None:
    try:
        # whole=True refuses "1.000", which some users write for a thousand.
        return parse_number(text, _UNITS.get(metric, {}), whole=True)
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
