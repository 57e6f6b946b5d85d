"""A replacement for the module ``multiprocessing``, whose pools are PyBOINC's.

Change only the import::

    import pyboinc.multiprocessing as mp

    with mp.Pool(mp.cpu_count()) as pool:
        energies = pool.map(simulate, temperatures)

``Pool`` and ``pool.Pool`` are :class:`pyboinc.Pool`, which the ``Pool`` method of each context from
:func:`get_context` also returns.  Every other name is the standard library's.
"""

# Hosts import the user's script, so this package is sent to them.

from __future__ import annotations

import multiprocessing
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from multiprocessing import *  # noqa: F403  # what __getattr__ provides

from pyboinc.multiprocessing import pool as pool
from pyboinc.multiprocessing.pool import Pool as Pool
from pyboinc.slave.pool_contexts import get_context as get_context

if not TYPE_CHECKING:
    __all__ = list(multiprocessing.__all__)


def __getattr__(name: str) -> Any:
    # `from multiprocessing import shared_memory` imports a submodule that is not an attribute yet.
    submodule = f"multiprocessing.{name}"
    if not hasattr(multiprocessing, name) and name.isidentifier() and find_spec(submodule):
        return import_module(submodule)
    return getattr(multiprocessing, name)


def __dir__() -> list[str]:
    return dir(multiprocessing)
