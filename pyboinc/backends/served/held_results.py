"""Tracks which results (attempts at jobs) each BOINC client's computer, or *host*, holds.

The database knows this too, but every request of a client needs it, so it is kept in memory.  A
host holds a result until it reports or loses it, which may be after the result's deadline.
"""

from __future__ import annotations

from collections import defaultdict

from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.hosts import is_emulated
from pyboinc.backends.served.accounts_and_hosts import Host
from pyboinc.project import Result, ServerState


class HeldResults:
    """Snapshots of the results at each host, which :meth:`expire_overdue` refreshes."""

    def __init__(self, emulator: Emulator) -> None:
        self._emulator = emulator
        self._by_host: defaultdict[str | None, dict[str, Result]] = defaultdict(dict)
        for _, result in emulator.results_in_progress():
            if not is_emulated(result.host):
                self.add(result)

    def add(self, result: Result) -> None:
        self._by_host[result.host][result.name] = result

    def remove(self, result: Result) -> None:
        self._by_host[result.host].pop(result.name, None)

    def at(self, host: Host) -> list[Result]:
        return list(self._by_host[host.name].values())

    def count_in_progress(self) -> int:
        """Return how many results hosts hold that have not expired."""
        return sum(
            result.server_state == ServerState.IN_PROGRESS
            for results in self._by_host.values()
            for result in results.values()
        )

    def detach(self, host: Host) -> None:
        """Give up all results of *host*, which has lost them or will not return."""
        for result in self._by_host.pop(host.name, {}).values():
            self._emulator.detach(result.workunit, host.name)

    def expire_overdue(self) -> None:
        """Let BOINC's rules deal with the results whose deadlines have passed."""
        now = self._emulator.now()
        for results in self._by_host.values():
            for name, result in results.items():
                if result.server_state != ServerState.IN_PROGRESS:
                    continue
                job = self._emulator.job(result.workunit)
                if job.results[result.instance].report_deadline <= now:
                    self._emulator.settle(job)
                results[name] = job.results[result.instance]
