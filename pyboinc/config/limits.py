"""Defines and validates the limits of a job: time, memory, disk, retries and redundancy.

An *instance* is one attempt at a job on one host.  The names follow BOINC, except that
``max_errors`` is BOINC's ``max_error_results``; the other two result maxima are derived from it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from pyboinc.config.readers import Reader, positive_number, whole_number
from pyboinc.errors import ConfigurationError
from pyboinc.typed.quantities import BYTES, OPERATIONS, SECONDS
from pyboinc.typed.spelling import suggest_name

TEN_YEARS = 10 * 365 * 24 * 60 * 60

#: The parser for each limit.  The maxima are far beyond any real job; they only catch typos, and
#: numbers that would overflow a column of BOINC's database.
LIMIT_READERS: dict[str, Reader] = {
    "delay_bound": positive_number(TEN_YEARS, SECONDS),  # deadlines must fit an int
    "max_errors": whole_number(1, 1_000_000),  # BOINC's create_work refuses 0
    "quorum": whole_number(1, 1_000),
    "priority": whole_number(-(2**31), 2**31 - 1),
    "memory": positive_number(1e15, BYTES),
    "disk": positive_number(1e15, BYTES),
    "fpops": positive_number(1e24, OPERATIONS),
}

_MAX_HOST_FLOPS = 1e15
"""An upper bound for the speed that BOINC may assume for a host; it sets ``rsc_fpops_bound``.

A client aborts a job after ``rsc_fpops_bound`` operations.  Rather than counting operations, it
multiplies the elapsed time by the host's speed, which the scheduler estimates from the host's
recent jobs.  After a few one-second jobs, that estimate can be a thousand times too high.
"""

_INTERPRETER_BYTES = 250_000_000
"""Disk space allowed for the interpreter and packages like numpy, on top of the job's files."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one job; an invalid value raises ``ConfigurationError``.

    * ``delay_bound`` (s): the time allowed between sending an instance and receiving its report;
    * ``max_errors``: the job fails once *more* than this many instances have ended in an error;
    * ``quorum``: how many instances are created initially and must agree on the output;
    * ``priority``: jobs with a higher priority are sent first;
    * ``memory``, ``disk`` (bytes): the most that an instance may use;
    * ``fpops``: the estimated number of floating-point operations of an instance.

    The defaults are those of BOINC's ``create_work``, but with more retries.
    """

    delay_bound: float = 604_800.0
    max_errors: int = 8
    quorum: int = 1
    priority: int = 0
    memory: float = 500e6
    disk: float = 1e9
    fpops: float = 3.6e12

    def __post_init__(self) -> None:
        for name in LIMIT_READERS:
            object.__setattr__(self, name, _read_limit(name, getattr(self, name)))

    def replace(self, **changes: object) -> Limits:
        """Return a copy with *changes* applied, which are parsed by :func:`read_limits`."""
        new_limits = read_limits(changes)
        return replace(self, **new_limits) if new_limits else self  # type: ignore[arg-type]  # int or float

    def asdict(self) -> dict[str, float | int]:
        """Return the limits as a dictionary: ``Limits(**limits.asdict()) == limits``."""
        return {name: getattr(self, name) for name in LIMIT_READERS}

    def workunit(self) -> dict[str, float | int]:
        """Return the columns of BOINC's workunit table that these limits set.

        They satisfy the constraints of create_work: target_nresults <= max_success_results <=
        max_total_results, and max_error_results <= max_total_results.
        """
        max_results = max_instances(self.quorum, self.max_errors)
        return {
            "min_quorum": self.quorum,
            "target_nresults": self.quorum,
            "max_error_results": self.max_errors,
            "max_total_results": max_results,
            "max_success_results": max_results,
            "delay_bound": self.delay_bound,
            "priority": self.priority,
            "rsc_memory_bound": self.memory,
            "rsc_disk_bound": _INTERPRETER_BYTES + self.disk,
            "rsc_fpops_est": self.fpops,
            "rsc_fpops_bound": max(self.fpops, _MAX_HOST_FLOPS) * math.ceil(self.delay_bound),
        }


def max_instances(quorum: int, max_errors: int) -> int:
    """Return the maximum number of instances of a job, with 10 spare for late and lost ones."""
    return quorum + max_errors + 10


def read_limits(changes: Mapping[str, object]) -> dict[str, float | int]:
    """Parse the limits in *changes* into plain numbers, omitting those that are None.

    Raises ``ConfigurationError`` for an unknown name or an invalid value.
    """
    return {name: _read_limit(name, value) for name, value in changes.items() if value is not None}


def _read_limit(name: str, value: object) -> float | int:
    if name not in LIMIT_READERS:
        raise ConfigurationError(f"there is no limit {name!r}; {suggest_name(name, LIMIT_READERS)}")
    try:
        limit: float | int = LIMIT_READERS[name](value)
    except ValueError as error:
        raise ConfigurationError(f"{name}: {value!r} {error}") from None
    return limit
