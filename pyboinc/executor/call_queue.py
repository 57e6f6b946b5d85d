"""Queues the calls of one function until they are grouped into jobs."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from pyboinc.app.bundle import Bundle
from pyboinc.executor.earlier_results import EarlierResults
from pyboinc.executor.function_snapshot import FunctionSnapshot
from pyboinc.executor.job_sizes import CallTime
from pyboinc.executor.program_calls import Call, encode_job_input
from pyboinc.executor.result_matcher import ResultMatcher

_MAX_INPUT_BYTES = 4 << 20
"""The input size limit for a job with several calls."""

_BYTES_PER_ARGUMENT = 64
"""The estimated encoded size of a plain argument."""


class CallQueue:
    """The calls of *function* that are not yet part of a job."""

    jobs_need_copy = True
    """Whether the jobs are forks of the running program, rather than self-contained."""

    def __init__(self, function: FunctionSnapshot, earlier: EarlierResults) -> None:
        self.name = function.name
        self._local_archive = function.local_archive
        self.new_calls: list[Call] = []
        """Calls that have not been looked up in the *earlier* results yet."""
        self.waiting: deque[Call] = deque()
        """Calls that need a job."""
        self.call_time = CallTime()
        self.matcher = ResultMatcher(function, earlier, self.waiting, self.jobs_need_copy)

    def take_calls(self, max_calls: int) -> list[Call]:
        """Remove and return up to *max_calls* calls for the next job, skipping cancelled calls.

        A chunk that the program has formed is not subject to *max_calls*.
        """
        calls: list[Call] = []
        input_bytes = 0
        while self.waiting:
            call = self.waiting[0]
            input_bytes += self.input_size(call)
            if calls and (input_bytes > _MAX_INPUT_BYTES or not _may_join(call, calls, max_calls)):
                break
            self.waiting.popleft()
            if not call.future.done() and call.start():
                calls.append(call)
        return calls

    def input_size(self, call: Call) -> int:
        """Estimate how many bytes *call* adds to the input of its job."""
        length = len(call.content)
        return length if type(call.content) is bytes else length * _BYTES_PER_ARGUMENT

    def prepare_job(self, calls: Sequence[Call]) -> tuple[Bundle, bytes]:
        """Return the archive and the input for a job with these *calls*."""
        return self._local_archive, encode_job_input(self.name, calls, {})


def _may_join(call: Call, job: Sequence[Call], max_calls: int) -> bool:
    if call.chunk is not job[0].chunk or len(job) >= call.max_calls_in_job:
        return False
    return call.chunk is not None or len(job) < max_calls
