"""A replacement for ``concurrent.futures``, whose ``ProcessPoolExecutor`` is PyBOINC's."""

from __future__ import annotations

import concurrent.futures
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from concurrent.futures import *  # noqa: F403  # what __getattr__ provides
else:
    __all__ = list(concurrent.futures.__all__)

from pyboinc import ProcessPoolExecutor as ProcessPoolExecutor  # noqa: PLC0414  # re-exported


def __getattr__(name: str) -> Any:
    if name == "__path__":  # with it, Python would import second copies of the submodules
        raise AttributeError(name)
    return getattr(concurrent.futures, name)


def __dir__() -> list[str]:
    return dir(concurrent.futures)
