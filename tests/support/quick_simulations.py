"""Simulations with fewer processes to start, which takes most of the time of a short one.

The processes whose forks masters are stay from one simulation to the next, and workers' keepers are
forked, as those of other tests are (``forks.py``).
"""

from __future__ import annotations

import atexit
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import forks
from pyboinc_simulator.campaign.master_process import ForkServer

from pyboinc.worker import processes

START = processes.start_python
"""Starts each process by ``exec``, as for a user."""


class _Kept(ForkServer):
    """A starter that stays when its campaign is over."""

    def close(self) -> None:
        """Wait for the next campaign."""


_starters: dict[Any, _Kept] = {}


def _starter(number: int, preload: Sequence[str]) -> ForkServer:
    environment = {name: os.environ[name] for name in os.environ if "PYTEST" not in name}
    key = number, tuple(preload), tuple(sorted(environment.items()))
    return _starters.setdefault(key, _Kept(number, preload))


def _close() -> None:
    for starter in _starters.values():
        ForkServer.close(starter)
    if forks.keepers is not None:
        forks.keepers.close(wait=True)


@contextmanager
def quick_simulations() -> Iterator[None]:
    """Let the simulations in the body have processes in common."""
    if forks.keepers is None:
        forks.fork_keepers()
        atexit.register(_close)
    with (
        patch("pyboinc_simulator.campaign.campaign.ForkServer", _starter),
        patch.object(processes, "start_python", forks._starting(START)),
    ):
        yield
