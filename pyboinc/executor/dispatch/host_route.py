"""Imports all the code for jobs on other computers, which a local pool never loads.

A pool imports this module as soon as it finds that a function's jobs are not local.  Loading it all
at once keeps an upgrade of PyBOINC during a long run from mixing two releases.
"""

from __future__ import annotations

from collections import defaultdict

import pyboinc.executor.dispatch.host_results
import pyboinc.executor.remote.results.host_pickles
import pyboinc.executor.remote.results.messages  # noqa: F401  # the first result needs these three
from pyboinc.executor.dispatch.call_queue import CallQueue
from pyboinc.executor.dispatch.in_place_queue import InPlaceQueue
from pyboinc.executor.dispatch.pool_batch import PoolBatch
from pyboinc.executor.dispatch.remote_queue import RemoteCallQueue
from pyboinc.executor.in_place.function import InPlaceFunction, uses_shared_object
from pyboinc.executor.local.function_snapshot import FunctionSnapshot
from pyboinc.executor.remote.program.remote_function import RemoteFunction

__all__ = ["HostQueues", "InPlaceFunction", "RemoteFunction", "uses_shared_object"]


class HostQueues:
    """Creates the call queues of *batch* whose jobs go to hosts."""

    def __init__(self, batch: PoolBatch) -> None:
        self._batch = batch
        self._shown_exceptions: dict[str, set[str]] = defaultdict(set)  # by function

    def new_queue(self, function: FunctionSnapshot) -> CallQueue:
        batch = self._batch
        jobs = batch.jobs
        if isinstance(function, InPlaceFunction):
            return InPlaceQueue(function, jobs.policy, jobs.review_log, batch)
        assert isinstance(function, RemoteFunction)
        shown = self._shown_exceptions[function.name]
        return RemoteCallQueue(function, jobs.policy, jobs.review_log, batch, shown)
