"""Records a program's imports of modules that are not in its job directory."""

from __future__ import annotations

import sys

from pyboinc.app.imports import Import

#: Top-level modules that every host has, and that no local file can replace.
ALWAYS_AVAILABLE = frozenset({"pyboinc", "__future__", "__main__"})

#: ``from pyboinc import Job`` loads ``pyboinc.backends``, which takes longer than a short job.
_SLOW_NAMES_OF_PYBOINC = frozenset({"*", "Job", "Failure"})


class ExternalImports:
    """The imports of standard and installed modules, in order."""

    def __init__(self) -> None:
        #: the top-level names of the installed modules
        self.packages: list[str] = []
        #: the imports of installed modules that the program needs on a host
        self.needed_on_hosts: list[Import] = []
        #: what the program imports at startup, and a parent process can import ahead of it.  Some
        #: names may not be modules: ``from numpy import array`` gives numpy and numpy.array.
        self.preload: list[str] = []

    def add(self, imported: Import, is_needed_on_hosts: bool) -> None:
        """Record an import."""
        top_level = imported.module.partition(".")[0]
        if top_level in ALWAYS_AVAILABLE:
            if top_level == "pyboinc" and not _SLOW_NAMES_OF_PYBOINC.isdisjoint(imported.names):
                self.preload.append("pyboinc.backends")
            return
        if top_level not in sys.stdlib_module_names:
            if top_level not in self.packages:
                self.packages.append(top_level)
            if is_needed_on_hosts:
                self.needed_on_hosts.append(imported)
        if not imported.is_deferred:
            names = [imported.module]
            names += [f"{imported.module}.{name}" for name in imported.names if name != "*"]
            self.preload += [name for name in names if name not in self.preload]
