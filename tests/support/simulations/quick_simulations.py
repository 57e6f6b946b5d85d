"""Speeds up tests of the simulator, most of whose time would go into starting processes.

Within :func:`quick_simulations`, the fork servers that start masters are reused from one simulation
to the next.  Where a fork is safe, keepers and probes are forked instead of started afresh, as in
other tests (``forks.py``).
"""

from __future__ import annotations

import atexit
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from launching import forks
from pyboinc_simulator.campaign.masters.master_process import ForkServer

from pyboinc import system
from pyboinc.worker import processes

REAL_START_PYTHON = processes.start_python
"""The unpatched function, which starts a new interpreter for each process."""


class _ReusedForkServer(ForkServer):
    """A fork server that keeps running when its simulation ends."""

    def close(self) -> None:
        """Do nothing, so that the next simulation can use this server."""


_fork_servers: dict[Any, _ReusedForkServer] = {}


def _get_fork_server(hash_seed: int, preload: Sequence[str]) -> ForkServer:
    environment = {name: os.environ[name] for name in os.environ if "PYTEST" not in name}
    key = hash_seed, tuple(preload), tuple(sorted(environment.items()))
    return _fork_servers.setdefault(key, _ReusedForkServer(hash_seed, preload))


@atexit.register
def _close_all() -> None:
    for server in _fork_servers.values():
        ForkServer.close(server)
    forks.close_simulators_servers()
    if forks.keepers is not None:
        forks.keepers.close(wait=True)


@contextmanager
def quick_simulations() -> Iterator[None]:
    """Let the simulations in the ``with`` block share their helper processes."""
    if system.CAN_FORK and forks.keepers is None:
        forks.fork_keepers()
    start_python = forks._starting(REAL_START_PYTHON) if system.CAN_FORK else REAL_START_PYTHON
    with (
        patch("pyboinc_simulator.campaign.campaign.ForkServer", _get_fork_server),
        patch.object(processes, "start_python", start_python),
    ):
        yield
