"""Takes one program off the ``PATH`` of a sandbox, and leaves all others on it."""

from __future__ import annotations

import os
from pathlib import Path

from pyboinc.slave.job_environment import COMMANDS_DIRECTORY
from pyboinc.slave_detection import USERS_PATH

_VARIABLES = "PATH", USERS_PATH


class ProgramHider:
    """Hides the program *name*.  Create it before the sandbox hides the user's directories."""

    def __init__(self, name: str) -> None:
        self._name = name
        directories = {path for variable in _VARIABLES for path in _directories_in(variable)}
        self._other_files = {
            directory: set(os.listdir(directory)) - {name}
            for directory in directories
            if os.path.exists(os.path.join(directory, name))
        }

    def hide(self, slot: str) -> None:
        """Replace each directory that has the program by one with links to its other files."""
        Path(slot, COMMANDS_DIRECTORY, self._name).unlink(missing_ok=True)
        copies = {}
        for index, (directory, names) in enumerate(self._other_files.items()):
            copy = copies[directory] = os.path.join(os.path.dirname(slot), f"bin{index}")
            os.mkdir(copy)
            for name in names:
                os.symlink(f"{directory}/{name}", f"{copy}/{name}")
        for variable in _VARIABLES:
            directories = (copies.get(path, path) for path in _directories_in(variable))
            os.environ[variable] = os.pathsep.join(directories)


def _directories_in(variable: str) -> list[str]:
    return [*map(os.path.realpath, os.environ[variable].split(os.pathsep))]
