"""Plans the changes that `pyboinc setup` makes to a project's files and directories.

Nothing is changed here.  Each method appends a step to the plan unless the project is already as
it should be, and adds the step's effect to the *record*, by which `--remove` can undo it.
"""

from __future__ import annotations

import os
import stat
import time
from hashlib import sha256

from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.backends.boinc.setup.steps import (
    DIRECTORY_MODE,
    MakeDirectory,
    Plan,
    SetMode,
    WriteFile,
)


class FilePlanner:
    """Adds steps to *plan*.  All names are relative to the project's directory."""

    def __init__(self, project: OwnedProject, plan: Plan) -> None:
        self._project = project
        self._record = project.record
        self._steps = plan.steps

    def plan_directory(self, name: str, required_bits: int = 0) -> None:
        """Plan to create a directory, or to reset its mode if that lacks any *required_bits*."""
        path = self._project.path(name)
        if path.is_dir():
            if not self._project.is_directory_with_mode(name, required_bits):
                self._record.modes.setdefault(name, stat.S_IMODE(path.stat().st_mode))
                self._steps.append(SetMode(name, DIRECTORY_MODE))
        elif MakeDirectory(name) not in self._steps:
            if name not in self._record.directories:
                self._record.directories.append(name)
            self._steps.append(MakeDirectory(name))

    def plan_file(self, name: str, data: bytes, is_program: bool = False) -> None:
        """Plan to install a file, or to make it executable if that is all it lacks."""
        before = self._project.read_file(name)
        if before != data:
            self._record.installed_digests.setdefault(name, []).append(sha256(data).hexdigest())
            self._steps.append(WriteFile(name, data, before, is_program))
        elif is_program and not os.access(self._project.path(name), os.X_OK):
            self._steps.append(WriteFile(name, data, is_program=True))

    def plan_edit(self, name: str, before: bytes, after: bytes) -> None:
        """Plan to edit one of BOINC's files, with a backup unless setup wrote the old text."""
        if after == before:
            return
        own_digests = self._record.edited_digests.setdefault(name, [])
        backup = None
        if sha256(before).hexdigest() not in own_digests:
            backup = f"{name}.before-pyboinc-{time.strftime('%Y%m%d-%H%M%S')}"
            while self._project.path(backup).exists():
                backup += "-again"
            self._record.backups[backup] = name
        own_digests.append(sha256(after).hexdigest())
        self._steps.append(WriteFile(name, after, before, backup=backup))
