"""Undoes what PyBOINC remembers about the running program, for tests that share one process.

pytest gives the path of a passed test's directory to the next case, so what is remembered about a
job directory would also reach another test.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

STATE = {
    "pyboinc.config.command_line": (
        "flags_of_run",
        "_argv_before_stripping",
        "_argv_after_stripping",
    ),
    "pyboinc.config.program_flags": ("observed_flags",),
    "pyboinc.pools.dispatch.session": ("_sessions",),
    "pyboinc.master.batch": ("_runs_with_fresh", "_runs_aware_of_wrong_outputs"),
    "pyboinc.master.exits": ("_earlier_hook", "_shown_errors"),
    "pyboinc.utils.messages.log": ("_replacements",),
}
"""The lists, sets and dicts that describe the program, by module.  Each is empty at its import."""


def _containers() -> dict[tuple[str, str], Any]:
    return {
        (module, name): getattr(sys.modules[module], name)
        for module in STATE.keys() & sys.modules.keys()
        for name in STATE[module]
    }


@contextmanager
def restored() -> Iterator[None]:
    """Restore :data:`STATE`, the command line and the excepthook when this context ends."""
    contents = {key: container.copy() for key, container in _containers().items()}
    argv, arguments, excepthook = sys.argv, sys.argv[:], sys.excepthook
    try:
        yield
    finally:
        argv[:] = arguments
        sys.argv, sys.excepthook = argv, excepthook
        for key, container in _containers().items():
            container.clear()
            refill = container.extend if isinstance(container, list) else container.update
            refill(contents.get(key, ()))
