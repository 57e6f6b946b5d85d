"""A replacement for the module ``multiprocessing.pool``, whose ``Pool`` is PyBOINC's."""

from __future__ import annotations

import multiprocessing.pool
from typing import Any

# Not on first use: a pool must see the script define its flags.  In a job this is a stub, which
# ends the import of a script that has no main guard.
from pyboinc import Pool

__all__ = ["Pool", "ThreadPool"]  # noqa: F822  # __getattr__ provides the second


def __getattr__(name: str) -> Any:
    return getattr(multiprocessing.pool, name)


def __dir__() -> list[str]:
    return dir(multiprocessing.pool)
