"""Ends a job of several calls early if it *overruns*: takes far longer than planned.

For example, 100 calls are grouped because the first took a second, but the others take a minute
each.  The job then returns the results so far, and the submitting program spreads the remaining
calls over new jobs.  The time limit is an attachment of the job.

If two hosts finish the same job and stop at different calls, the later result counts as invalid.
"""

from __future__ import annotations

from time import monotonic
from typing import Callable, Mapping

from pyboinc.slave.calls.job_options import JobOptions

NEW_JOB_SECONDS = 10.0
"""About the time that a new job needs to reach a host."""

_ATTACHMENT = "overrun seconds"


def overrun_attachments(seconds: float | None) -> dict[str, bytes]:
    """Return the attachments that give a job this limit; none if *seconds* is None."""
    return {} if seconds is None else {_ATTACHMENT: b"%.3g" % seconds}


class OverrunWatch:
    """Times the calls of a job with these *attachments*; create it just before the first call."""

    def __init__(
        self, attachments: Mapping[str, bytes], clock: Callable[[], float] | None = None
    ) -> None:
        self._is_untimed = JobOptions.of(attachments).is_untimed
        self._limit = float(attachments.get(_ATTACHMENT, b"inf"))
        self._clock = clock or monotonic
        self._job_start = self._call_start = self._clock()
        self._longest_call = 0.0
        self._calls_ended = 0

    def end_call(self, calls_left: int) -> bool:
        """Record that a call has ended; return whether the *calls_left* should go to new jobs.

        They stay if the job has not overrun, or if they would end before a new job could begin.

        The longest call does not count, because it says nothing about the remaining ones.  It may
        have loaded a model, which each new job would load again, or the host was suspended.  But if
        no call was timed before, nothing suggests that the others are shorter.
        """
        now = self._clock()
        latest_call = now - self._call_start
        self._longest_call = max(self._longest_call, latest_call)
        self._call_start = now
        self._calls_ended += 1
        elapsed = now - self._job_start
        has_overrun = elapsed - (0 if self._is_untimed else self._longest_call) > self._limit
        seconds_left = calls_left * max(latest_call, elapsed / self._calls_ended)
        return has_overrun and seconds_left > NEW_JOB_SECONDS
