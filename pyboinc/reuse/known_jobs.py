"""Matches the calls of a changed program to earlier jobs with the same slave and input.

A job without an output must also have the same limits, since limits can decide whether it succeeds.
Each job is matched only once, so N equal calls remain N jobs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from pyboinc.app.user_classes import UserClasses
from pyboinc.errors import RejectedResult
from pyboinc.jobdir.compact import CallJobMap
from pyboinc.jobdir.spool import Spool, SpooledCall, checksum
from pyboinc.reuse.slave_versions import Versions
from pyboinc.reuse.value_keys import key_of_value

_Limits = frozenset[tuple[str, Any]] | None
"""The limits that a call needs in order to match an earlier job; None if any will do."""


class KnownJobs:
    """An index of the *free* jobs in *spool*: those not yet assigned to a call of *program*.

    There may be a million jobs, so only the inputs of likely matches are read.  *done* holds the
    jobs that have an output.  A slave in *renamed* may match under any name.
    """

    def __init__(
        self,
        spool: Spool,
        program: CallJobMap,
        classes: UserClasses,
        versions: Versions,
        done: Collection[int],
        renamed: Collection[str] = (),
    ) -> None:
        self._spool = spool
        self._classes = classes
        self._versions = versions
        self._done = done
        self._renamed = renamed
        self._job_count = len(spool)
        #: 1 for each job that is still free, otherwise 0
        self._is_free = bytearray(program.call_of(job) is None for job in range(self._job_count))
        #: the (slave, archive) pairs that were called, in order of first use
        self._archives: dict[tuple[str, str], None] = {}
        #: each slave's free jobs by limits and input key; built lazily
        self._jobs_by_value: dict[tuple[str, str], dict[tuple[_Limits, bytes], list[int]]] = {}
        #: jobs by a hash of slave, limits, size and checksum of the input, from last to first
        self._jobs_by_hash: dict[int, list[int]] = {}
        for call in spool.calls(0, self._job_count):
            self._archives[call.slave, call.bundle] = None
            limits = self._required_limits(call)
            key = hash((call.slave, call.bundle, limits, call.size, call.crc32))
            self._jobs_by_hash.setdefault(key, []).append(call.sequence)
        for jobs in self._jobs_by_hash.values():
            jobs.reverse()

    def _required_limits(self, call: SpooledCall) -> _Limits:
        return None if call.sequence in self._done else frozenset(call.limits.items())

    def take(self, slave: str, bundle: str, data: bytes, limits: Mapping[str, Any]) -> int | None:
        """Claim and return a free job of *slave* with the input *data*; None if there is none."""
        # Jobs with an output are indexed under None, because any limits will do for them.
        possible_limits: tuple[_Limits, ...] = None, frozenset(limits.items())
        for earlier_slave, archive in self._archives:
            if earlier_slave != slave and earlier_slave not in self._renamed:
                continue
            if self._versions.changes(archive, bundle, {earlier_slave: slave}):
                continue
            for find in (self._find_same_bytes, self._find_same_value):
                matches = [find(earlier_slave, archive, wanted, data) for wanted in possible_limits]
                job = min((match for match in matches if match is not None), default=None)
                if job is not None:
                    self._is_free[job] = False
                    return job
        return None

    def _drop_taken(self, jobs: list[int]) -> None:
        """Shorten *jobs* until it ends with a free job, so that later searches stay fast."""
        while jobs and not self._is_free[jobs[-1]]:
            jobs.pop()

    def _find_same_bytes(
        self, slave: str, archive: str, limits: _Limits, data: bytes
    ) -> int | None:
        """Return a free job whose input has exactly these bytes."""
        key = hash((slave, archive, limits, len(data), checksum(data)))
        jobs = self._jobs_by_hash.get(key, [])
        self._drop_taken(jobs)
        for job in reversed(jobs):
            if not self._is_free[job]:
                continue
            call = self._spool.call(job)
            is_same_slave = (call.slave, call.bundle) == (slave, archive)
            has_same_limits = self._required_limits(call) == limits
            if is_same_slave and has_same_limits and self._spool.data(call) == data:
                return job
        return None

    def _find_same_value(
        self, slave: str, archive: str, limits: _Limits, data: bytes
    ) -> int | None:
        """Return a free job with an equal input; its bytes may differ, as sets have no order."""
        if (slave, archive) not in self._jobs_by_value:
            self._jobs_by_value[slave, archive] = self._index_by_value(slave, archive)
        jobs = self._jobs_by_value[slave, archive]
        candidates = jobs.get((limits, self._key_of_input(data)), []) if jobs else []
        self._drop_taken(candidates)
        return candidates[-1] if candidates else None

    def _index_by_value(self, slave: str, archive: str) -> dict[tuple[_Limits, bytes], list[int]]:
        """Index the free jobs by limits and input key; each list is in descending order."""
        jobs: dict[tuple[_Limits, bytes], list[int]] = defaultdict(list)
        for call in self._spool.calls(0, self._job_count):
            if self._is_free[call.sequence] and (call.slave, call.bundle) == (slave, archive):
                key = self._key_of_input(self._spool.data(call))
                if key:
                    jobs[self._required_limits(call), key].append(call.sequence)
        for equal_jobs in jobs.values():
            equal_jobs.reverse()
        return dict(jobs)

    def _key_of_input(self, data: bytes) -> bytes:
        """Return the key of an encoded input; empty if it can no longer be decoded or hashed."""
        try:
            return key_of_value(self._classes.decode(data))
        except RejectedResult:
            return b""
