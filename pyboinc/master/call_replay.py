"""Checks that a restarted program repeats the calls that it made before.

A restarted master passes the earlier results to ``handle_result`` again, which then repeats its
calls.  Each must match a recorded call in slave, limits and input.  The calls for one result may
come in a different order, as when the handler iterates over a set.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from hashlib import sha256
from typing import Any, NamedTuple

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.user_classes import UserClasses
from pyboinc.errors import RejectedResult, ReplayMismatch
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.compact import CallJobMap


class Call(NamedTuple):
    """The arguments of a ``pyboinc_call``, with the input encoded."""

    slave: str
    limits: Mapping[str, Any]
    data: bytes

    def digest(self) -> bytes:
        """Return a digest that is the same for identical calls."""
        return sha256(f"{self.slave} {sorted(self.limits.items())} ".encode() + self.data).digest()


def may_be_renamed(slave: str, directory: JobDirectory) -> bool:
    """Whether the file of a previously called *slave* no longer exists under that name."""
    return not (slave.endswith(FUNCTION_SUFFIX) or (directory.path / slave).exists())


class CallReplay:
    """Compares calls with those recorded in *directory*."""

    def __init__(self, directory: JobDirectory, classes: UserClasses) -> None:
        self._directory = directory
        self._classes = classes
        self.allow_any_order(until=0)

    def allow_any_order(self, until: int) -> None:
        """Let the calls from the next one up to the index *until* come in any order."""
        self._unordered_end = until
        self._jobs_by_digest: dict[bytes, list[int]] = defaultdict(list)  # filled when needed

    def check(self, index: int, call: Call) -> None:
        """Raise :class:`ReplayMismatch` unless *call* may be the program's call at *index*."""
        call_jobs = self._directory.program
        difference = self._difference(self._call_of_job(call_jobs.job_of(index)), call)
        if difference is None:
            return
        other_index = self._find_later(index, call)
        if other_index is None:
            raise ReplayMismatch(
                f"call {index} differs from the recorded one: {difference}. A restarted master "
                "must make the same calls again: seed random numbers, and do not read the clock "
                "in handle_result. Fix that, or start over with --fresh"
            )
        call_jobs.swap(index, other_index)

    def _call_of_job(self, job: int) -> Call:
        spooled = self._directory.spool.call(job)
        return Call(spooled.slave, spooled.limits, self._directory.spool.data(spooled))

    def _difference(self, old: Call, new: Call) -> str | None:
        if old.slave != new.slave and not may_be_renamed(old.slave, self._directory):
            return f"it called {old.slave} then, and {new.slave} now"
        if old.limits != new.limits:
            return f"its limits were {old.limits} then, and are {new.limits} now"
        if old.data != new.data and not self._classes.same(old.data, new.data):
            detail = self._input_difference(old, new)
            return "its input has changed" + (f": {detail}" if detail else "")
        return None

    def _find_later(self, index: int, call: Call) -> int | None:
        """Return the index of an identical call that the handler has yet to repeat, or None."""
        call_jobs = self._directory.program
        if not self._jobs_by_digest:
            for job in call_jobs.jobs(index, self._unordered_end):
                self._jobs_by_digest[self._call_of_job(job).digest()].append(job)
        jobs = self._jobs_by_digest.get(call.digest(), [])
        while jobs:
            other_index = call_jobs.call_of(jobs.pop(0))
            if other_index is not None and other_index >= index:  # lower ones were repeated
                return other_index
        return None

    def hidden_difference(self, recorded: CallJobMap) -> str:
        """Explain why the program's first call does not match the first *recorded* one.

        Return "" unless the reason is hard to see: the inputs are equal by ``==``, like 1 and 1.0.
        """
        old = self._call_of_job(recorded.job_of(0))
        new = self._call_of_job(self._directory.program.job_of(0))
        decode = self._classes.decode
        try:
            looks_equal = old.slave == new.slave and bool(decode(old.data) == decode(new.data))
        except Exception:  # noqa: BLE001  # a user's __eq__ may raise anything; arrays do
            return ""
        difference = self._input_difference(old, new) if looks_equal else None
        return f" (the first call's {difference})" if difference else ""

    def _input_difference(self, old: Call, new: Call) -> str | None:
        """Describe which part of an input has changed; return None if that is unknown."""
        from pyboinc.app.differences import describe_difference  # most runs never need it

        decode = self._classes.decode
        try:
            return describe_difference(decode(old.data), decode(new.data), "input")
        except RejectedResult:  # the classes have changed
            return None
