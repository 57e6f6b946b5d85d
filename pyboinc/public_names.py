"""Implements ``import pyboinc``: provides the public names, and starts to record a master's writes.

``pyboinc/__init__.py`` re-exports this module's ``__getattr__``, which imports each name on first
use.  Eager imports would fail in a slave, which has only part of the package, and would slow down a
master.

Files that a master writes itself do not count as its data, so its writes are recorded from the
earliest moment possible: this import.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

from pyboinc.slave_detection import IN_SLOT

TYPE_CHECKING = False
if TYPE_CHECKING:  # importing typing takes longer than importing all of a slave's modules
    from typing import Any, NoReturn

__version__ = "0.1.0"

_MASTER_MODULES = (
    "master.functions",
    "stored_results",
    "pools.executor",
    "pools.pool",
)
"""The modules that only masters need, which are slow to import."""

MODULE_BY_NAME = {
    "BackendError": "errors",
    "CheckpointMismatch": "errors",
    "ConfigurationError": "errors",
    "DirectoryBusy": "errors",
    "DirectoryDamaged": "errors",
    "EncodeError": "errors",
    "Executor": "pools.executor",
    "Failure": "jobs.backend_api",
    "FirstJobsFailed": "errors",
    "Interrupted": "errors",
    "Job": "jobs.backend_api",
    "JobDirectoryError": "errors",
    "JobsFailed": "errors",
    "Pool": "pools.pool",
    "ProcessPoolExecutor": "pools.executor",
    "PyboincError": "errors",
    "RejectedArchive": "errors",
    "RejectedRequest": "errors",
    "RejectedResult": "errors",
    "ReplayMismatch": "errors",
    "SlaveError": "errors",
    "bitwise": "codec.agreement",
    "close_to": "codec.agreement",
    "load_results": "stored_results",
    "pyboinc_call": "master.functions",
    "pyboinc_cores": "slave",
    "pyboinc_fraction_done": "slave",
    "pyboinc_get_input": "slave",
    "pyboinc_load_checkpoint": "slave",
    "pyboinc_master": "master.functions",
    "pyboinc_return_output": "slave",
    "pyboinc_save_checkpoint": "slave",
    "pyboinc_send_trickle_up": "slave",
}
"""Maps each public name to its module, relative to the package."""


def __getattr__(name: str) -> Any:
    if name == "__all__":  # not a variable of the package, which type checkers would try to read
        return list(MODULE_BY_NAME)
    if name not in MODULE_BY_NAME:
        raise AttributeError("module 'pyboinc' has no attribute %r" % name)
    try:
        value = _load(name)
    except AttributeError as error:
        # `from pyboinc import ...` would replace an AttributeError's message with a generic one.
        raise ImportError(str(error)) from error
    except KeyboardInterrupt as interrupt:
        if MODULE_BY_NAME[name] in _MASTER_MODULES:
            _exit_quietly(interrupt)
        raise
    setattr(sys.modules["pyboinc"], name, value)
    return value


def __dir__() -> list[str]:
    return sorted(MODULE_BY_NAME)


def _load(name: str) -> Any:
    """Return the public object *name*.

    In a slave, an object that only masters can use is replaced by a stub, so that importing it
    works.
    """
    module = MODULE_BY_NAME[name]
    if _is_slave() and module in _MASTER_MODULES:
        return _master_only_stub(name)
    try:
        if not _is_slave() and module in ("jobs.backend_api", *_MASTER_MODULES):
            import_module("pyboinc.master").refuse_windows()
            _explain_shadowing_errors()
        return getattr(import_module("pyboinc." + module), name)
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("pyboinc.") or _has_masters_half():
            raise
        return _master_only_stub(name)  # this part of the package is not sent to hosts


def _master_only_stub(name: str) -> Any:
    """Return a stand-in for the master-only *name*, which can be imported but raises if called."""

    def refuse(*arguments: Any, **keywords: Any) -> Any:
        # A pool's spawned worker counts as a slave only while it imports the script.
        if not _is_slave():
            return __getattr__(name)(*arguments[1:], **keywords)
        raise import_module("pyboinc.errors").master_only_error(name)

    # The stub is a class, because some of the names, such as Executor, are classes.
    return type(name, (), {"__new__": refuse})


def _has_masters_half() -> bool:
    return os.path.isdir(os.path.join(os.path.dirname(__file__), "master"))


def _is_slave() -> bool:
    return IN_SLOT in os.environ  # the variable that names a slave's working directory


def _explain_shadowing_errors() -> None:
    """Install hooks that explain errors caused by a user's file with a name such as random.py."""
    import_module("pyboinc.shipping.analysis.stdlib_shadowing").install_shadowing_hooks()


def _exit_quietly(interrupt: KeyboardInterrupt) -> NoReturn:
    """Exit with a short message after Ctrl-C, instead of a traceback through our imports."""
    sys.stderr.write("pyboinc: stopped before any job was made; run the same command to start\n")
    if hasattr(sys, "ps1"):  # sys.exit() would close an interactive session
        raise interrupt
    sys.exit(130)


def _is_master() -> bool:
    """Return whether the main program looks like a master.

    At import time it has not called ``pyboinc_master`` yet, so we search its source for that name.
    """
    program = getattr(sys.modules.get("__main__"), "__file__", None)
    if _is_slave() or os.name != "posix" or not isinstance(program, str):
        return False
    try:
        with open(program, "rb") as file:
            return b"pyboinc_master" in file.read()
    except OSError:
        return False


if _is_master():
    try:
        _explain_shadowing_errors()
        import_module("pyboinc.reuse.program_files").start_recording()
    except ModuleNotFoundError:
        pass  # this part of the package is not sent to hosts
    except KeyboardInterrupt as interrupt:
        _exit_quietly(interrupt)
