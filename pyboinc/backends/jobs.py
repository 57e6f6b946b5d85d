"""Records that describe a job: its attempts, its failure, and the view given to result handlers.

An *attempt* is one run of the *slave* (the user's code for a job) on one host.  The attempts at a
failed job may report different errors; this module picks the most informative one to show.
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
"""Part of the error from :mod:`pyboinc.slave.runner` when a slave ends without an output."""

_VALIDATE_FAILED_PATTERN = re.compile(
    r"^its output is not valid: validate in \S+ (?:raised|returned) ", re.M
)
"""Matches the message when the user's ``validate`` failed to give a verdict."""


class _Evidence(IntEnum):
    """How well an attempt explains its job's failure; higher is better."""

    NONE = 0
    FAULT_OF_HOST = 1
    UNEXPLAINED = 2
    """The slave was killed, or its output was rejected."""
    EXIT_STATUS = 3
    OWN_ERROR = 4
    """The program's own code failed or reached a limit."""


WITHDRAWN = "withdrawn"
"""The outcome of an attempt that the project took back from its host; not an error."""

SUCCESS, CLIENT_ERROR, VALIDATE_ERROR = "success", "client error", "validate error"
"""Values of ``Attempt.outcome``.  They are plain strings, which programs compare and store."""

INCONCLUSIVE = "inconclusive"
"""The outcome of an attempt whose output was compared with others, but too few agreed."""

OUTPUTS_DIFFER = (
    "its outputs differ from computer to computer: random numbers without a seed? If only the last "
    "digits differ, write compare = pyboinc.close_to(1e-9) into app_types.py"
)
"""The cause of a job that fails because no quorum of hosts agrees."""

_MIN_INCONCLUSIVE = 3
"""How many inconclusive outputs it takes to blame the program: of two, one host may be wrong."""

_CANCELLED_BIT = 16
"""``WU_ERROR_CANCELLED`` in BOINC's error mask (db/boinc_db_types.h)."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """One run of a job on one host.

    ``instance`` numbers the attempts at a job, and ``python`` is the version of the host's Python.
    ``elapsed`` is in seconds; the other times are seconds since the epoch.  If ``signal`` is true,
    ``exit_status`` is the number of the signal that killed the slave.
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


def find_best_explanation(attempts: Sequence[Attempt]) -> Attempt | None:
    """Return the attempt that best explains a job's failure, or None.

    An error in the slave's own code outranks an attempt that was lost, killed or sent garbage.
    Among equally ranked attempts, the latest one with the most frequent error wins.
    """
    best = max(map(_evidence_of, attempts), default=_Evidence.NONE)
    if best is _Evidence.NONE:
        return None
    best_attempts = [attempt for attempt in reversed(attempts) if _evidence_of(attempt) is best]
    errors = [without_numbers(last_line(attempt.stderr)) for attempt in best_attempts]
    most_frequent, _ = Counter(errors).most_common(1)[0]
    return best_attempts[errors.index(most_frequent)]


def is_program_at_fault(attempts: Sequence[Attempt]) -> bool:
    """Whether the program is to blame: it raises, reaches a limit, or its outputs never agree."""
    return outputs_differ(attempts) or _count_own_errors(attempts) > 0


def outputs_differ(attempts: Sequence[Attempt]) -> bool:
    """Whether a job fails mainly because its outputs disagree, rather than because of errors."""
    inconclusive = sum(attempt.outcome == INCONCLUSIVE for attempt in attempts)
    return inconclusive >= _MIN_INCONCLUSIVE and inconclusive > _count_own_errors(attempts)


def _count_own_errors(attempts: Sequence[Attempt]) -> int:
    return sum(_evidence_of(attempt) is _Evidence.OWN_ERROR for attempt in attempts)


def mark_uncompared_as_success(attempts: Sequence[Attempt], quorum: int) -> tuple[Attempt, ...]:
    """Relabel inconclusive attempts as successes if their outputs were never compared.

    Outputs are compared only once there are *quorum* of them.  When BOINC gives up on a job, it
    no longer records whether that happened, so it is inferred from their number.
    """
    if sum(attempt.outcome == INCONCLUSIVE for attempt in attempts) >= quorum:
        return tuple(attempts)
    return tuple(
        replace(attempt, outcome=SUCCESS) if attempt.outcome == INCONCLUSIVE else attempt
        for attempt in attempts
    )


def _evidence_of(attempt: Attempt) -> _Evidence:
    """Rank an attempt.  Hosts report only text, so its stderr is searched for known messages."""
    stderr = attempt.stderr
    if not stderr.strip():
        return _Evidence.NONE
    if _reports_own_error(attempt):
        return _Evidence.OWN_ERROR
    if INJECTED_ERROR_START in stderr or attempt.outcome not in (CLIENT_ERROR, VALIDATE_ERROR):
        return _Evidence.FAULT_OF_HOST
    if attempt.exit_status in PROGRAM_EXIT_STATUSES and not attempt.signal:
        return _Evidence.EXIT_STATUS
    return _Evidence.UNEXPLAINED


def _reports_own_error(attempt: Attempt) -> bool:
    stderr = attempt.stderr
    if LIMIT_REACHED.search(stderr):
        return True
    if attempt.outcome == VALIDATE_ERROR:
        return _VALIDATE_FAILED_PATTERN.search(stderr) is not None
    has_python_error = TRACEBACK_START in stderr or _RETURNED_NOTHING in stderr
    is_injected = INJECTED_ERROR_START in stderr
    return attempt.outcome == CLIENT_ERROR and has_python_error and not is_injected


@dataclass(frozen=True, slots=True)
class Failure:
    """A job that failed for good: which job, why, and what its attempts reported.

    ``index`` is the zero-based number of the call in the program, as in :class:`Job`.  ``reason``
    says why the project gave up (for example "too many error results"), and ``error_mask`` is the
    same information as BOINC's bit mask (sched/transitioner.cpp).
    """

    index: int
    name: str
    reason: str
    error_mask: int = 0
    attempts: tuple[Attempt, ...] = ()

    @property
    def stderr(self) -> str:
        """The stderr of the attempt that explains the failure best."""
        if outputs_differ(self.attempts):
            return ""
        best = find_best_explanation(self.attempts)
        return "" if best is None else best.stderr

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, in which case the slave is not at fault."""
        return bool(self.error_mask & _CANCELLED_BIT)

    @property
    def cause(self) -> str:
        """A one-line explanation: the last line of the slave's stderr, or else the reason."""
        if self.cancelled:
            return self.reason
        if outputs_differ(self.attempts):
            return OUTPUTS_DIFFER
        best = find_best_explanation(self.attempts)
        if best is None:
            return self.reason
        return cause_of_end(best.stderr, best.exit_status, best.signal) or self.reason

    @property
    def host(self) -> str:
        """The host of the last attempt."""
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
    """Raise ``TypeError`` if a field of *record* does not have its declared type."""
    # The annotations are strings, because this module imports `annotations` from `__future__`.
    types: dict[object, Any] = {"int": int, "float": (int, float), "str": str, "bool": bool}
    for field in fields(record):
        value = getattr(record, field.name)
        if not isinstance(value, types.get(field.type, object)):
            raise TypeError(f"{field.name} is {value!r:.40}")


class Job:
    """A job as its handler sees it: ``index``, ``name``, ``input``, ``attempts``, ``host``.

    ``index`` is the zero-based number of the call.  Everything else is loaded on demand:
    ``attempts`` is a tuple of :class:`Attempt`, and ``input`` is the value passed to
    ``pyboinc_call``.  ``host`` names the host whose output was accepted; ``sent`` and ``received``
    are the times it got the job and answered (seconds since the epoch).
    """

    __slots__ = ("_attempts", "_load_attempts", "_load_input", "index", "name")

    def __init__(
        self,
        index: int,
        name: str,
        describe: Callable[[str], tuple[Attempt, ...]],
        load_input: Callable[[int], Any],
    ) -> None:
        self.index = index
        self.name = name
        self._load_attempts = describe
        self._load_input = load_input
        self._attempts: tuple[Attempt, ...] | None = None

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """Every attempt at the job, in the order they were made."""
        if self._attempts is None:
            self._attempts = self._load_attempts(self.name)
        return self._attempts

    @property
    def input(self) -> Any:
        """The input that this job was called with."""
        return self._load_input(self.index)

    @property
    def _successful(self) -> Attempt | None:
        return next((attempt for attempt in self.attempts if attempt.outcome == SUCCESS), None)

    @property
    def host(self) -> str:
        """The first host whose output was accepted; empty if the backend does not know."""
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
