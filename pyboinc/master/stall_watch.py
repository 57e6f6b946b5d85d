"""Notices a job that takes so long that its slave may never end, while all others are done."""

from __future__ import annotations

import time
from collections.abc import Callable

from pyboinc.backends import Backend, Counts
from pyboinc.backends.pace import span_text
from pyboinc.jobdir import JobDirectory
from pyboinc.master.next_command import directory_suffix

_MIN_STALL_SECONDS = 30.0
"""For how long, at least, no result must have come before the user is told."""

_STALL_RATIO = 10
"""How many times as long as all results before, at least, the master must have waited."""


class StallWatch:
    """Watches how long no result comes; *handled* is the number of results at its beginning."""

    def __init__(self, handled: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._started_at = self._last_result_at = clock()
        self._handled_before = self._handled = handled
        self._has_checked = False

    def check(self, directory: JobDirectory, backend: Backend, handled: int) -> str | None:
        """Return a note, once, if a job holds up the others and *backend* knows which one it is."""
        if self._has_checked or not self.is_late(backend.counts(), handled):
            return None
        self._has_checked = True
        running = backend.longest_running()
        if running is None:
            return None
        job, suffix = directory.program.call_of(running[0]), directory_suffix(directory.path)
        stall = (
            f"no result for {span_text(self._clock() - self._last_result_at)}, while all before "
            f"took {span_text(self._last_result_at - self._started_at)}: job {job} may never end"
        )
        if backend.is_at_client(running[0]):  # its time limit can't be changed any more
            return (
                f"{stall}, or the computer that has it is gone (pyboinc output {job}{suffix} names "
                "it). To have it done by another one, stop this master, and type: "
                f"pyboinc cancel{suffix} && pyboinc rerun --failed{suffix}"
            )
        return (
            f"{stall} (--delay-bound 10min ends such jobs). What it was given, and prints: "
            f"pyboinc output {job}{suffix}"
        )

    def is_late(self, counts: Counts, handled: int) -> bool:
        """Whether the running jobs are late, and their slaves don't say how far they are."""
        now = self._clock()
        if handled != self._handled:
            self._handled, self._last_result_at = handled, now
        if handled == self._handled_before or counts.partial or not counts.running:
            return False
        earlier_results_took = self._last_result_at - self._started_at
        limit = max(_MIN_STALL_SECONDS, _STALL_RATIO * earlier_results_took)
        return now - self._last_result_at > limit
