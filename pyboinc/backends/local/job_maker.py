"""Makes exactly one workunit of each call, even if the master or the project was killed meanwhile.

It asks the database which workunits there are, and makes only the others.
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
from pyboinc.jobdir.spool_and_journal import SpooledCall, read_calls

_CALLS_PER_TURN = 250
"""How many workunits are made before the server's loop looks after the workers again."""


class JobMaker:
    """Makes the workunits of one batch, from the calls in the *spool*, a few at a time.

    *check_quorum* raises if it is given a quorum that can't be reached.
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
        """For each :meth:`submit`, an iterator that handles one call in each step."""

    @property
    def has_more(self) -> bool:
        """Whether calls were submitted that may not have a workunit yet."""
        return bool(self._submissions)

    def submit(self, first: int, last: int, position: int, limits: Limits) -> None:
        """Let workunits be made of the calls first <= sequence < last that have none.

        The calls are in the spool, from *position* on.  Existing workunits get these *limits*, if
        they had other ones.
        """
        self._emulator.batch_limits = limits
        self._submissions.append(self._handle_calls(first, last, position, limits))

    def make_some(self) -> bool:
        """Make some workunits; return whether this has completed a :meth:`submit`."""
        if not self._submissions:
            return False
        handled = sum(1 for _ in islice(self._submissions[0], _CALLS_PER_TURN))
        is_complete = handled < _CALLS_PER_TURN
        if is_complete:
            self._submissions.popleft()
        return is_complete

    def _handle_calls(
        self, first: int, last: int, position: int, batch_limits: Limits
    ) -> Iterator[None]:
        """Make or check the workunit of one call in each step."""
        store, batch = self._emulator.store, self._emulator.batch
        stored_calls = store.find_calls(batch, first, last)
        with_old_limits: set[int] = set()
        if stored_calls:
            with_old_limits = new_limits.find_jobs_with_other_limits(store, batch, batch_limits)
        for call in read_calls(self._spool, position, first, last):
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
        """Give the existing workunit of *call* these *limits*, also while it is running."""
        self._check_quorum(limits.quorum)
        workunit = workunit_id(self._emulator.batch, call.sequence)
        new_limits.change_limits(self._emulator, workunit, limits)
        self._runner.apply_new_limits(workunit)
