"""Imports the public names of the ``pyboinc`` package lazily, on first use.

Eager imports would not work: a slave (the program that computes a job on a volunteer's computer)
has only part of this package.  They would also slow down a master (the program that submits jobs).
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

from pyboinc.in_slave import IN_SLOT, master_only_stub

TYPE_CHECKING = False
if TYPE_CHECKING:  # importing typing takes longer than importing all of a slave's modules
    from typing import Any

__version__ = "0.1.0"

_MASTER_MODULES = ("master.functions", "executor.executor")
"""The modules that only masters need, which are slow to import."""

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
"""Maps each public name to its module, relative to the package."""

# Executor is left out, because a star import would shadow concurrent.futures.Executor.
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
        # `from pyboinc import ...` would replace an AttributeError's message with a generic one.
        raise ImportError(str(error)) from error
    except KeyboardInterrupt:
        if MODULE_BY_NAME[name] not in _MASTER_MODULES:
            raise
        _exit_after_interrupt()
    setattr(sys.modules["pyboinc"], name, value)
    return value


def _import_name(name: str) -> Any:
    module, in_slave = MODULE_BY_NAME[name], IN_SLOT in os.environ
    if in_slave and module in _MASTER_MODULES:
        return master_only_stub(name)  # spare the slave the slow import
    if not in_slave and module in ("backends", *_MASTER_MODULES):
        import_module("pyboinc.master").refuse_windows()
        import_module("pyboinc.app.stdlib_shadowing").install_shadowing_hooks()
    return getattr(import_module("pyboinc." + module), name)


def _exit_after_interrupt() -> None:
    """Exit with a short message after ^C, instead of a traceback through our imports."""
    sys.stderr.write("pyboinc: stopped before any job was made; run the same command to start\n")
    if hasattr(sys, "ps1"):  # sys.exit() would close an interactive session
        raise  # noqa: PLE0704  the KeyboardInterrupt that the caller is handling
    sys.exit(130)


def __dir__() -> list[str]:
    return sorted(MODULE_BY_NAME)


def _record_reads_of_master() -> None:
    """If this process is a master, start recording which files its program reads.

    Recording must start at ``import pyboinc``.  The master's modules are imported only when the
    program first uses one of their names, and by then it may already have read files.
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
            import_module("pyboinc.app.stdlib_shadowing").install_shadowing_hooks()
            import_module("pyboinc.reuse.program_reads").start_recording()
        except ModuleNotFoundError:  # these modules are not sent to volunteers
            pass
        except KeyboardInterrupt:
            _exit_after_interrupt()


_record_reads_of_master()
