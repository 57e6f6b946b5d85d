"""Restricts native libraries to one thread, because a fork inherits no worker threads."""

from __future__ import annotations

import ctypes
import re
import sys

_THREADED_LIBRARY_PATTERN = re.compile(
    r"/\S*(?:openblas|gomp|iomp|libomp|mkl_rt|blis)\S*\.so\S*$", re.MULTILINE
)
_THREAD_COUNT_SETTERS = (
    "omp_set_num_threads",
    "MKL_Set_Num_Threads",
    "bli_thread_set_num_threads",
    *(
        f"{prefix}openblas_set_num_threads{suffix}"
        for prefix in ("", "scipy_")
        for suffix in ("", "64_", "_64")
    ),
)
"""The functions of these libraries that set the number of threads."""

PACKAGES_BROKEN_BY_FORK = frozenset({"polars", "jax", "jaxlib", "tensorflow"})
"""Packages that hang in a fork, waiting for threads that do not exist there."""


def use_one_thread() -> None:
    """Limit each loaded numerical library to one thread; other jobs use the other cores."""
    with open("/proc/self/maps", encoding="utf-8", errors="replace") as maps:
        paths = set(_THREADED_LIBRARY_PATTERN.findall(maps.read()))
    for path in paths:
        library = ctypes.CDLL(path)
        for name in _THREAD_COUNT_SETTERS:
            if hasattr(library, name):
                getattr(library, name)(1)
    for name in ("torch", "numba"):
        if name in sys.modules:
            sys.modules[name].set_num_threads(1)
