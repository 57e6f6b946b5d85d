"""Imports each of pyboinc's public names when it is first used.

They can't all be imported at once: a slave on a volunteer's computer has only the slave half of
this package, and a master should not wait for modules that it does not need.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

from pyboinc.in_slave import IN_SLOT, master_only_stub

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than a slave's half of this
    from typing import Any

__version__ = "0.1.0"

_MASTER_MODULES = ("master.functions", "executor.executor")
"""Modules for masters only; they take long to import."""

MODULE_BY_NAME = {
    "Executor": "executor.executor",
    "Failure": "backends",
    "Job": "backends",
    "JobsFailed": "errors",
    "PyboincError": "errors",
    "bitwise": "codec.agreement",
    "close_to": "codec.agreement",
    "pyboinc_call": "master.functions",
    "pyboinc_fraction_done": "slave",
    "pyboinc_get_input": "slave",
    "pyboinc_load_checkpoint": "slave",
    "pyboinc_master": "master.functions",
    "pyboinc_return_output": "slave",
    "pyboinc_save_checkpoint": "slave",
    "pyboinc_send_trickle_up": "slave",
}
"""The module of each name, within the package."""

# A star import would hide Python's own.
__all__ = [name for name in MODULE_BY_NAME if name != "Executor"]


def __getattr__(name: str) -> Any:
    if name not in MODULE_BY_NAME:
        raise AttributeError("module 'pyboinc' has no attribute %r" % name)
    try:
        value = _import_name(name)
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("pyboinc."):
            raise
        value = master_only_stub(name)
    except AttributeError as error:
        # `from pyboinc import ...` would replace its message by one that says nothing of the cause.
        raise ImportError(str(error)) from error
    except KeyboardInterrupt:
        if MODULE_BY_NAME[name] not in _MASTER_MODULES:
            raise
        _end_by_interrupt()
    setattr(sys.modules["pyboinc"], name, value)
    return value


def _import_name(name: str) -> Any:
    module, in_slave = MODULE_BY_NAME[name], IN_SLOT in os.environ
    if in_slave and module in _MASTER_MODULES:
        return master_only_stub(name)  # a slave must not wait until all of a master is imported
    if not in_slave and module in ("backends", *_MASTER_MODULES):
        import_module("pyboinc.master").refuse_windows()
        import_module("pyboinc.app.stdlib_shadowing").explain_shadowing_errors()
    return getattr(import_module("pyboinc." + module), name)


def _end_by_interrupt() -> None:
    """End the program with a message, because a traceback of our imports helps nobody."""
    sys.stderr.write("pyboinc: stopped before any job was made; run the same command to start\n")
    if hasattr(sys, "ps1"):  # sys.exit() would end Python's prompt, with all that was typed there
        raise  # noqa: PLE0704  the interrupt, which the caller has caught
    sys.exit(130)


def __dir__() -> list[str]:
    return sorted(MODULE_BY_NAME)


def _record_reads_of_master() -> None:
    """If this process is a master, begin to note which files its program reads.

    That can't wait until the master's half is imported: after ``import pyboinc`` that happens only
    when the program uses a name from it.
    """
    program = getattr(sys.modules.get("__main__"), "__file__", None)
    if IN_SLOT in os.environ or os.name != "posix" or not isinstance(program, str):
        return
    try:
        with open(program, "rb") as file:
            is_master = b"pyboinc_master" in file.read()
    except OSError:
        return
    if is_master:
        try:
            import_module("pyboinc.app.stdlib_shadowing").explain_shadowing_errors()
            import_module("pyboinc.reuse.program_reads").start_recording()
        except ModuleNotFoundError:  # a volunteer's computer has the slave's half alone
            pass
        except KeyboardInterrupt:
            _end_by_interrupt()


_record_reads_of_master()
