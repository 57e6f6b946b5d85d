"""Finds out whether calls share a file that they append to, if no local test run has shown that.

A host does not have the user's ``results.csv``.  So these two calls look the same there::

    # continues the file                   # replaces the file
    is_new = not os.path.exists(path)      if os.path.exists(path):
    append(path, header * is_new + row)        os.remove(path)
                                           append(path, header + row)

If concurrent calls write the same file, they mean to continue it.  Otherwise only another attempt,
with the user's file, can tell.  That costs a computation, so the first such call waits for a
second one.
"""

from __future__ import annotations

from collections.abc import Callable

from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.returned_paths import RETURNED_PATHS


class SharedAppends:
    """The files that one function's calls have found missing on hosts, and then appended to."""

    def __init__(self) -> None:
        self._last_writers: dict[str, RemoteCall] = {}
        self._shared: set[str] = set()
        self._waiting_call: RemoteCall | None = None
        self._may_wait = True  # only one call of a function ever waits

    def is_shared(self, path: str) -> bool:
        return path in self._shared

    def record(self, call: RemoteCall, path: str) -> None:
        """Record that *call* has created the file *path*.  A second call ends the first's wait.

        The file is shared if a concurrent call has written it too: one that was submitted together
        with *call*, or whose file came back after *call* was submitted.
        """
        other = self._last_writers.get(path, call)
        self._last_writers[path] = call
        were_submitted_together = other.returned_before == call.returned_before
        came_back_earlier = RETURNED_PATHS.is_among_first(call.returned_before, path)
        came_back_meanwhile = path in RETURNED_PATHS and not came_back_earlier
        if (other is not call and were_submitted_together) or came_back_meanwhile:
            self._shared.add(path)
        if self._waiting_call not in (None, call):
            self._may_wait = False

    def start_waiting(self, call: RemoteCall) -> bool:
        """Let *call* wait for a second call, unless one has done so; return whether it waits."""
        if self._may_wait:
            self._waiting_call = call
        return self._may_wait

    def stop_waiting(self, has_running_jobs: Callable[[], bool]) -> bool:
        """End the wait if a second call has arrived, or none can; return whether it has ended."""
        if self._waiting_call is None or (self._may_wait and has_running_jobs()):
            return False
        self._waiting_call = None
        self._may_wait = False
        return True
