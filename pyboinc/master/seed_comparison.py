"""Warns when jobs draw the same random numbers because their slave uses a constant seed.

An average over such jobs looks precise, but is no better than the result of a single job.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import RejectedResult

_MIN_JOBS_COMPARED = 2
"""The number of jobs that must finish before their seeds are compared."""

_MAX_FILE_BYTES = 1 << 16


class SeedComparison:
    """Compares the seeds of the first jobs.

    Local slaves write their seeds to the file *seeds*, which is None if no slave runs locally.
    *handled* is the number of jobs that had already finished.
    """

    def __init__(self, seeds: Path | None, handled: int) -> None:
        self._seeds_file = seeds
        self._handled_when_comparable = handled + _MIN_JOBS_COMPARED

    def check(self, handled: int) -> str | None:
        """Return a note, at most once, if jobs share a seed; *handled* counts finished jobs."""
        if self._seeds_file is None or handled < self._handled_when_comparable:
            return None
        file, self._seeds_file = self._seeds_file, None
        seeds: dict[bytes, set[bytes]] = defaultdict(set)
        with suppress(FileNotFoundError, RejectedResult, ValueError):
            for line in disk.read_bounded(file, _MAX_FILE_BYTES).splitlines():
                job, seed = line.split()
                seeds[job].add(seed)
        if len(seeds) < _MIN_JOBS_COMPARED or not set.intersection(*seeds.values()):
            return None
        return (
            "jobs draw the same random numbers, as their slave seeds them with a constant. If they "
            "are to be independent, let the seed depend on the input: default_rng([1, work.number])"
        )
