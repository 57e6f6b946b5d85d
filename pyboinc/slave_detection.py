"""Lets ``import pyboinc`` detect that it runs in a slave, and replace the master's API by stubs.

A slave may import a module that contains ``from pyboinc import pyboinc_master``.  That import must
succeed, although the master's half of PyBOINC is not sent to hosts.  If the environment variable
:data:`IN_SLOT` is set, ``public_names.py`` therefore provides a stub, which only fails if it is
called.
"""

from __future__ import annotations

import os
from importlib import import_module

TYPE_CHECKING = False
if TYPE_CHECKING:  # importing typing takes longer than importing all of a slave's modules
    from typing import Any

IN_SLOT = "PYBOINC_SLOT"
"""The environment variable that holds a slave's slot directory; its child processes inherit it."""

USERS_PATH = "PYBOINC_SLOT_USERS_PATH"
"""The variable with the user's ``PATH``, which only jobs on the user's computer have."""


def master_only_stub(name: str) -> Any:
    """Return a stand-in for the master-only *name*, which can be imported but raises if called."""

    def refuse(*arguments: Any, **keywords: Any) -> Any:
        # A pool's spawned worker counts as a slave only while it imports the script.
        if IN_SLOT not in os.environ:
            return import_module("pyboinc.public_names").__getattr__(name)(
                *arguments[1:], **keywords
            )
        errors = import_module("pyboinc.errors")
        starts_master = name in ("pyboinc_master", "Executor", "Pool", "ProcessPoolExecutor")
        kind = errors.NoMasterHere if starts_master else errors.PyboincError
        raise kind(
            name + " is for a master program, and was called in a slave, or in a module that a "
            "slave imports; move what both need into a separate module"
        )

    # The stub is a class, because some of the names, such as Executor, are classes.
    return type(name, (), {"__new__": refuse})
