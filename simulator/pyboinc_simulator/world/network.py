"""The data server, which transfers one file after the other."""

from __future__ import annotations

from math import inf


class DataServer:
    """A server of files with *bandwidth* bytes a second for downloads and uploads together.

    It serves one host after the other.  Real hosts share the bandwidth, which takes as long on
    average.
    """

    def __init__(self, bandwidth: float = inf) -> None:
        self._bandwidth = bandwidth
        self._free_at = 0.0
        self.busy_seconds = 0.0
        """How long all transfers take together that were scheduled so far."""

    def schedule_transfer(self, now: float, size: float, host_bandwidth: float = inf) -> float:
        """Begin a transfer of *size* bytes as soon as possible; return when it will be finished."""
        duration = size / self._bandwidth
        self.busy_seconds += duration
        self._free_at = end = (self._free_at if self._free_at > now else now) + duration
        if host_bandwidth == inf:
            return end
        return max(end, now + size / host_bandwidth)

    def busy_share(self, now: float) -> float:
        """The share of the time until *now* in which it was busy."""
        waiting = max(0.0, self._free_at - now)
        return (self.busy_seconds - waiting) / now if now else 0.0
