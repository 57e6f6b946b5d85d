"""Expands ``--sweep NAME=V1,V2`` into one plan (a batch to simulate) per combination of values.

NAME is a field of the plan (``quorum``, ``delay_bound_days``, ...) or a policy from
``world/policies.py`` (``adaptive_target``, ...).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import product

from pyboinc.errors import ConfigurationError
from pyboinc_simulator.plan.metrics import SweepValues
from pyboinc_simulator.plan.plan import Plan

MAX_SWEEP_PLANS = 1_000

_THOUSANDS_GROUP_PATTERN = re.compile(r"0\d\d")
"""Matches what remains of a number such as 1,000 that was split at its comma."""


def read_sweep(text: str) -> tuple[str, tuple[str, ...]]:
    """Parse ``NAME=V1,V2`` into the name and its values."""
    name, equals, rest = text.partition("=")
    separator = ";" if ";" in rest else ","
    values = tuple(value.strip() for value in rest.split(separator))
    if any(_THOUSANDS_GROUP_PATTERN.fullmatch(value) for value in values):
        raise ConfigurationError(
            f"--sweep {text}: commas separate the values; write thousands without them, as in"
            " jobs=1000,2000"
        )
    has_duplicates = len(set(values)) < len(values)
    if not equals or "" in values or has_duplicates:
        raise ConfigurationError(
            f"--sweep {text}: write NAME=V1,V2 with different values, as in quorum=1,2,3"
        )
    return name.strip().replace("-", "_"), values


def plans_of_sweeps(plan: Plan, texts: Iterable[str]) -> list[tuple[SweepValues, Plan]]:
    """Return a variant of *plan* for each combination of the ``--sweep`` values in *texts*."""
    sweeps = [read_sweep(text) for text in texts]
    names = [name for name, _ in sweeps]
    for name in names:
        if names.count(name) > 1:
            raise ConfigurationError(f"--sweep {name} is given twice; give all its values in one")
    combinations = list(product(*(values for _, values in sweeps)))
    if len(combinations) > MAX_SWEEP_PLANS:
        raise ConfigurationError(
            f"--sweep: {len(combinations)} combinations are too many; at most {MAX_SWEEP_PLANS} are"
            " possible"
        )
    plans = []
    for combination in combinations:
        sweep_values = tuple(zip(names, combination, strict=True))
        swept_plan = plan
        for name, value in sweep_values:
            swept_plan = swept_plan.with_value(name, value)
        plans.append((sweep_values, swept_plan))
    return plans
