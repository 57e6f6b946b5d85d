"""What is known about a job: its attempts, why it has failed, and what its handler gets.

A job that fails has had several instances, and each may say something else.  The one that explains
the failure best is shown by the display, by ``pyboinc errors`` and on the pages of a served
project.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, fields, replace
from enum import IntEnum
from typing import Any

from pyboinc.backends.causes import (
    INJECTED_ERROR_START,
    LIMIT_REACHED,
    PROGRAM_EXIT_STATUSES,
    TRACEBACK_START,
    cause_of_end,
    last_line,
    without_numbers,
)
from pyboinc.errors import RejectedResult

_RETURNED_NOTHING = "without an output: it must call pyboinc_return_output"
"""Part of the message of :mod:`pyboinc.slave.runner` if a slave only prints its answer."""

_VALIDATE_FAILED = re.compile(
    r"^its output is not valid: validate in \S+ (?:raised|returned) ", re.M
)
"""The emulated project says this if the author's ``validate`` has given no verdict."""


class _Evidence(IntEnum):
    """How well an instance explains why its job has failed."""

    NONE = 0
    FAULT_OF_HOST = 1
    KILLED = 2
    EXIT_STATUS = 3
    OWN_ERROR = 4
    """The program's own code has failed, or has reached a limit."""


WITHDRAWN = "withdrawn"
"""The outcome of an instance that the project took back from its host, which is no error."""

INCONCLUSIVE = "inconclusive"
"""The outcome of an instance whose output was compared with others, but too few agreed."""

OUTPUTS_DIFFER = (
    "its outputs differ from computer to computer: random numbers without a seed? If only the last "
    "digits differ, write compare = pyboinc.close_to(1e-9) into app_types.py"
)
"""The cause of a job that fails because no quorum of hosts agrees."""

_MIN_INCONCLUSIVE = 3
"""How many inconclusive outputs it takes to blame the program: of two, one host may be wrong."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """One instance of a job on one host.

    ``elapsed`` is in seconds, and the other times are in seconds since the epoch.  If ``signal``,
    ``exit_status`` is the number of the signal that has ended the instance.
    """

    instance: int
    host: str
    outcome: str
    exit_status: int = 0
    signal: bool = False
    stderr: str = ""
    python: str = ""
    platform: str = ""
    elapsed: float = 0.0
    sent: float = 0.0
    received: float = 0.0


def find_best_explanation(instances: Sequence[Attempt]) -> Attempt | None:
    """Return the instance that explains best why a job has failed; None if none does.

    An error of the slave's own code says more than an instance that was lost or killed, or that
    answered with garbage.  If there are several errors, the most frequent one counts, and the last
    instance that had it is returned.
    """
    best = max(map(_evidence_of, instances), default=_Evidence.NONE)
    if best is _Evidence.NONE:
        return None
    best_instances = [
        instance for instance in reversed(instances) if _evidence_of(instance) is best
    ]
    errors = [without_numbers(last_line(instance.stderr)) for instance in best_instances]
    ((most_frequent, _),) = Counter(errors).most_common(1)
    return best_instances[errors.index(most_frequent)]


def is_program_at_fault(instances: Sequence[Attempt]) -> bool:
    """Whether the program itself makes a job fail.

    Then its own code fails in an instance, or reaches a limit, or hosts never agree on the output.
    """
    return outputs_differ(instances) or _count_own_errors(instances) > 0


def outputs_differ(instances: Sequence[Attempt]) -> bool:
    """Whether a job fails because its outputs don't agree, and not because of slaves' errors."""
    inconclusive = sum(instance.outcome == INCONCLUSIVE for instance in instances)
    return inconclusive >= _MIN_INCONCLUSIVE and inconclusive > _count_own_errors(instances)


def _count_own_errors(instances: Sequence[Attempt]) -> int:
    return sum(_evidence_of(instance) is _Evidence.OWN_ERROR for instance in instances)


def mark_uncompared_as_success(instances: Sequence[Attempt], quorum: int) -> tuple[Attempt, ...]:
    """Return a job's *instances*; inconclusive ones that nobody has compared are successes there.

    Outputs are compared only if there are as many as the *quorum*.  When BOINC gives up a job, it
    forgets whether it has compared them.
    """
    if sum(instance.outcome == INCONCLUSIVE for instance in instances) >= quorum:
        return tuple(instances)
    return tuple(
        replace(instance, outcome="success") if instance.outcome == INCONCLUSIVE else instance
        for instance in instances
    )


def _evidence_of(instance: Attempt) -> _Evidence:
    """Return how well an instance explains why its job has failed."""
    stderr = instance.stderr
    if not stderr.strip():
        return _Evidence.NONE
    if LIMIT_REACHED.search(stderr):
        return _Evidence.OWN_ERROR
    if instance.outcome == "validate error" and _VALIDATE_FAILED.search(stderr):
        return _Evidence.OWN_ERROR
    if INJECTED_ERROR_START in stderr or instance.outcome not in ("client error", "validate error"):
        return _Evidence.FAULT_OF_HOST
    if instance.outcome == "client error" and (
        TRACEBACK_START in stderr or _RETURNED_NOTHING in stderr
    ):
        return _Evidence.OWN_ERROR
    if instance.exit_status in PROGRAM_EXIT_STATUSES and not instance.signal:
        return _Evidence.EXIT_STATUS
    return _Evidence.KILLED


@dataclass(frozen=True, slots=True)
class Failure:
    """A job that can not be done: which one, why, and what its instances said.

    ``index`` is the number of the call in the program, from 0 on, as in a :class:`Job`.
    ``reason`` says why the project has given it up ("too many error results", for example), and
    ``error_mask`` has BOINC's bits for the same (sched/transitioner.cpp).
    """

    index: int
    name: str
    reason: str
    error_mask: int = 0
    attempts: tuple[Attempt, ...] = ()

    @property
    def stderr(self) -> str:
        """The stderr of the instance that explains the failure best."""
        best = None if outputs_differ(self.attempts) else find_best_explanation(self.attempts)
        return "" if best is None else best.stderr

    @property
    def cancelled(self) -> bool:
        """Whether somebody has cancelled the job; then the failure is not the slave's."""
        return bool(self.error_mask & 16)  # WU_ERROR_CANCELLED, db/boinc_db_types.h

    @property
    def cause(self) -> str:
        """One line: the last line of the slave's stderr, or the reason if that says more."""
        if outputs_differ(self.attempts) and not self.cancelled:
            return OUTPUTS_DIFFER
        best = None if self.cancelled else find_best_explanation(self.attempts)
        if best is None:
            return self.reason
        return cause_of_end(best.stderr, best.exit_status, best.signal) or self.reason

    @property
    def host(self) -> str:
        """The host of the last instance."""
        return self.attempts[-1].host if self.attempts else ""

    @property
    def replay(self) -> str:
        """The command that runs this job in the foreground with its exact input."""
        return f"pyboinc replay {self.index}"


def failure_to_bytes(failure: Failure) -> bytes:
    """Return *failure* as the JSON text of an ``.error`` file."""
    return json.dumps(asdict(failure), indent=1).encode()


def failure_from_bytes(data: bytes) -> Failure:
    """Read an ``.error`` file; raises :class:`RejectedResult` if it is not one."""
    try:
        content = json.loads(data)
        attempts = tuple(Attempt(**attempt) for attempt in content.pop("attempts"))
        failure = Failure(**content, attempts=attempts)
        _check_types(failure)
        for attempt in attempts:
            _check_types(attempt)
        return failure
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise RejectedResult(f"not a failure report: {error}") from error


def _check_types(record: Failure | Attempt) -> None:
    """Raise ``TypeError`` if a field of *record* has another type than it is declared with."""
    types: dict[object, Any] = {"int": int, "float": (int, float), "str": str, "bool": bool}
    for field in fields(record):
        value = getattr(record, field.name)
        if not isinstance(value, types.get(field.type, object)):
            raise TypeError(f"{field.name} is {value!r:.40}")


class Job:
    """A job as its handler sees it: ``index``, ``name``, ``input``, ``attempts``, ``host``.

    ``index`` is the number of the call, from 0 on.  The rest is read only when it is used:
    ``attempts`` is a tuple of :class:`Attempt`.  ``host`` is the name of the host whose output was
    taken, and ``sent`` and ``received`` say when it got the job and when it answered (seconds since
    the epoch).  ``input`` is the input that was given to ``pyboinc_call``.
    """

    __slots__ = ("_attempts", "_describe", "_load_input", "index", "name")

    def __init__(
        self,
        index: int,
        name: str,
        describe: Callable[[str], tuple[Attempt, ...]],
        load_input: Callable[[int], Any],
    ) -> None:
        self.index = index
        self.name = name
        self._describe = describe
        self._load_input = load_input
        self._attempts: tuple[Attempt, ...] | None = None

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """Every instance of the job, in the order they were made."""
        if self._attempts is None:
            self._attempts = self._describe(self.name)
        return self._attempts

    @property
    def input(self) -> Any:
        """The input that this job was called with."""
        return self._load_input(self.index)

    @property
    def _successful(self) -> Attempt | None:
        return next((attempt for attempt in self.attempts if attempt.outcome == "success"), None)

    @property
    def host(self) -> str:
        """The host whose output was taken; empty if the backend does not know."""
        return self._successful.host if self._successful else ""

    @property
    def sent(self) -> float:
        """When that host got the job, in seconds since the epoch."""
        return self._successful.sent if self._successful else 0.0

    @property
    def received(self) -> float:
        """When that host's output came back, in seconds since the epoch."""
        return self._successful.received if self._successful else 0.0

    def __repr__(self) -> str:
        return f"<Job {self.index} ({self.name})>"
