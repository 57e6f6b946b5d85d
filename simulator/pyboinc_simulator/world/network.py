"""Models the bandwidth of a project's data server, which hosts use to download and upload files."""

from __future__ import annotations

from math import inf


class DataServer:
    """A file server with *bandwidth* bytes per second, shared by downloads and uploads.

    Transfers are served one at a time.  Real hosts transfer concurrently, at the same throughput.
    """

    def __init__(self, bandwidth: float = inf) -> None:
        self._bandwidth = bandwidth
        self._free_at = 0.0
        self.busy_seconds = 0.0
        """The total duration of all transfers scheduled so far."""

    def schedule_transfer(self, now: float, size: float, host_bandwidth: float = inf) -> float:
        """Begin a transfer of *size* bytes as soon as possible; return when it will be finished."""
        duration = size / self._bandwidth
        self.busy_seconds += duration
        self._free_at = end = (self._free_at if self._free_at > now else now) + duration
        if host_bandwidth == inf:
            return end
        return max(end, now + size / host_bandwidth)

    def busy_share(self, now: float) -> float:
        """Return the fraction of the time up to *now* that the server was busy."""
        waiting = max(0.0, self._free_at - now)
        return (self.busy_seconds - waiting) / now if now else 0.0
