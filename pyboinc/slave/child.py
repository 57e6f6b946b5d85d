"""Sets up the ``multiprocessing`` children of a slave (the user's program that computes a job).

With the start methods "spawn" and "forkserver", a child first imports the main program by name.  A
slave's name is a submodule of this module, so Python imports this module first.  The rest of the
name encodes the program's location (:func:`pyboinc.slave.program.name_for_children`), which lets
the child find the slave's modules and read the same input.
"""

from __future__ import annotations

import os
import sys

from pyboinc import slave
from pyboinc.in_slave import IN_SLOT
from pyboinc.slave.program import Program

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

__path__: list[str] = []  # makes this module a package, so that Python looks for submodules


class Finder:
    """An import finder that locates the slave's main program from its encoded module name."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Set this process up and return the program's spec; None for any other module."""
        package, _, encoded_path = name.rpartition(".")
        if package != __name__:
            return None
        directory, _, slave_name = os.fsdecode(bytes.fromhex(encoded_path)).rpartition("//")
        program = Program(directory, slave_name)
        sys.meta_path.insert(0, program)
        join(program, os.environ[IN_SLOT])
        program.add_builtins_for_child()
        return program.find_spec(name)


def join(program: Program, slot: str) -> None:
    """Give this process access to the input of the slave that runs *program* in *slot*."""
    task = None
    if os.path.exists(slot + "/init_data.xml"):
        from pyboinc.slave.boinc_api import Task

        task = Task(slot, is_child=True)
    slave.set_current(slave.create_instance(slot, program.classes, task))


sys.meta_path.append(Finder)
