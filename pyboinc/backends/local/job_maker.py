"""Creates exactly one workunit per call, even across kills of the master or the server.

The master (the user's program) appends each ``pyboinc_call`` to a log, the *spool*, under a
*sequence* number.  This module reads the spool, and skips calls that are already in the database.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice

from pyboinc.backends.local import new_limits
from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.instances import InstanceRunner
from pyboinc.backends.local.store import workunit_id
from pyboinc.config.limits import Limits
from pyboinc.disk import AppendLog
from pyboinc.jobdir.spool import SpooledCall, read_calls

_CALLS_PER_TURN = 250
"""How many calls are processed before control returns to the server's main loop."""


class JobMaker:
    """Creates the workunits of one batch from the calls in the *spool*, a chunk at a time.

    *check_quorum* must raise if it is given an unreachable quorum.
    """

    def __init__(
        self,
        emulator: Emulator,
        runner: InstanceRunner,
        spool: AppendLog,
        check_quorum: Callable[[int], None],
    ) -> None:
        self._emulator = emulator
        self._runner = runner
        self._spool = spool
        self._check_quorum = check_quorum
        self._submissions: deque[Iterator[None]] = deque()
        """One generator per pending :meth:`submit`; each step processes one call."""

    @property
    def has_more(self) -> bool:
        """Whether any submitted calls are still unprocessed."""
        return bool(self._submissions)

    def submit(self, start: int, stop: int, position: int, limits: Limits) -> None:
        """Queue the calls with start <= sequence < stop for :meth:`process_chunk`.

        The calls begin at *position* in the spool.  Unfinished workunits that already exist are
        updated to the new *limits*.
        """
        self._emulator.batch_limits = limits
        self._submissions.append(self._handle_calls(start, stop, position, limits))

    def process_chunk(self) -> bool:
        """Process the next chunk of calls; return whether that completed a :meth:`submit`."""
        if not self._submissions:
            return False
        handled = sum(1 for _ in islice(self._submissions[0], _CALLS_PER_TURN))
        is_complete = handled < _CALLS_PER_TURN
        if is_complete:
            self._submissions.popleft()
        return is_complete

    def _handle_calls(
        self, start: int, stop: int, position: int, batch_limits: Limits
    ) -> Iterator[None]:
        """Create or verify the workunit of each call, yielding after every call."""
        store, batch = self._emulator.store, self._emulator.batch
        stored_calls = store.find_calls(batch, start, stop)
        with_old_limits: set[int] = set()
        if stored_calls:
            with_old_limits = new_limits.find_jobs_with_other_limits(store, batch, batch_limits)
        for call in read_calls(self._spool, position, start, stop):
            limits = batch_limits.replace(**call.limits) if call.limits else batch_limits
            if call.sequence not in stored_calls:
                self._check_quorum(limits.quorum)
                self._emulator.create_job(call, limits)
            else:
                self._emulator.check_same_call(call, stored_calls[call.sequence])
                if call.sequence in with_old_limits:
                    self._change_limits(call, limits)
            yield

    def _change_limits(self, call: SpooledCall, limits: Limits) -> None:
        """Apply *limits* to the existing workunit of *call*, including its running instances."""
        self._check_quorum(limits.quorum)
        workunit = workunit_id(self._emulator.batch, call.sequence)
        new_limits.change_limits(self._emulator, workunit, limits)
        self._runner.apply_new_limits(workunit)
