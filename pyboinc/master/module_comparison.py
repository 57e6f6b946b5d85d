"""Finds variables that a program has set in modules which its slaves import, too.

A slave reads such a module from its file, so it doesn't see ``app_types.RATE = 0.5``.  The first
slave on this computer reports the values that it has (:mod:`pyboinc.slave.module_variables`).  If
all slaves run elsewhere, :mod:`pyboinc.worker.import_probe` finds them before the first job.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from pyboinc import disk
from pyboinc.app.bundle import Bundle
from pyboinc.errors import RejectedResult
from pyboinc.jobdir import JobDirectory
from pyboinc.printed import shorten_list
from pyboinc.slave.module_variables import plain_variables
from pyboinc.users_files import users_file
from pyboinc.worker.import_probe import variables_in_slave

_MAX_VARIABLES_SHOWN = 3
"""How many variables a note names."""

_MAX_REPORT_BYTES = 1 << 24


class ModuleComparison:
    """Compares the modules of the slaves in *bundles* with those that the program has now.

    The first slave on this computer writes its values into *report_file*; None if there is none.
    """

    def __init__(self, bundles: Iterable[Bundle], report_file: Path | None) -> None:
        self._bundles = list(bundles)
        self._report_file = report_file
        main = sys.modules["__main__"]
        names = {name for bundle in self._bundles for name in bundle.modules}
        modules = {name: sys.modules[name] for name in names & sys.modules.keys()}
        program = Path(users_file(main)).stem
        modules |= {name: main for name in names if name.rpartition(".")[2] == program}
        self._variables = {name: plain_variables(module) for name, module in modules.items()}

    def notes_before_jobs(self, directory: JobDirectory) -> Iterator[str]:
        """Yield a note for each slave that will have other values, if all run elsewhere."""
        if self._report_file is not None:
            return
        for bundle in self._bundles:
            if modules := [name for name in bundle.modules if self._variables.get(name)]:
                archive = directory.bundle_path(bundle.digest)
                with suppress(ValueError):
                    report = variables_in_slave(directory.path, archive, bundle.slave, *modules)
                    if note := self._compare(report):
                        yield note

    def check(self) -> str | None:
        """Return a note, once, if a slave on this computer has other values."""
        if self._report_file is None or not self._variables:
            return None
        with suppress(FileNotFoundError, RejectedResult, ValueError):
            note = self._compare(disk.read_bounded(self._report_file, _MAX_REPORT_BYTES))
            self._report_file = None
            return note
        return None

    def _compare(self, report: bytes) -> str | None:
        """Return a note if the slave that wrote *report* has other values than the program."""
        line, *_ = report.splitlines()
        names = [
            f"{module}.{name}"
            for module, variables in sorted(json.loads(line).items())
            for name, text in sorted(variables.items())
            if self._variables.get(module, {}).get(name, text) != text
        ]
        if not names:
            return None
        return (
            f"the program has set {shorten_list(names, _MAX_VARIABLES_SHOWN)}, and its slaves "
            "don't see that: they have what stands in the file. Send what they need in their input"
        )
