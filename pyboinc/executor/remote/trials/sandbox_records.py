"""The files in which a sandbox records what it has used, for the pool to read afterwards.

A path in a variable or an argument is translated for a host.  So a call that still uses one of the
user's absolute paths has it in its code, or has got it from the environment or from a file.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from pyboinc.executor.local.dependency_hashes import is_same_value
from pyboinc.executor.variable_pickler import VariableName
from pyboinc.slave_detection import IN_SLOT

_EARLY_EXIT_FILE = "exited_early"
_VARIABLES_FILE = "imported_variables"


class PathRecord(NamedTuple):
    """A list of paths in the file *name* of a slot.  Each path ends with a null byte."""

    name: str

    def add(self, slot: str, path: str) -> None:
        with open(os.path.join(slot, self.name), "ab") as file:
            file.write(os.fsencode(path) + b"\0")

    def clear(self, slot: str) -> None:
        Path(slot, self.name).unlink(missing_ok=True)

    def move_to(self, other: PathRecord, slot: str) -> None:
        with suppress(FileNotFoundError):
            os.replace(os.path.join(slot, self.name), os.path.join(slot, other.name))

    def read(self, slot: str) -> list[str]:
        with suppress(FileNotFoundError):
            return os.fsdecode(Path(slot, self.name).read_bytes()).split("\0")[:-1]
        return []


HIDDEN_PATHS = PathRecord("hidden_paths")
"""The paths that the sandbox has kept Python code from using."""

COMMAND_PATHS = PathRecord("command_paths")
"""The paths in command lines, which the sandbox cannot hide."""

STARTED_PROGRAMS = PathRecord("started_programs")
"""The names or paths of the programs that Python code has started itself."""

FOUND_PROGRAMS = PathRecord("found_programs")
"""The names of the programs that calls have found with ``shutil.which``."""

FOUND_BY_IMPORTS = PathRecord("found_by_imports")
"""The programs that the script's import has found.  It is too late to hide them from the calls."""

HOSTS_VIEW = PathRecord("hosts_view")
"""A flag: has one entry if the kernel has hidden the user's files from the sandbox."""


def exit_early() -> NoReturn:
    """End the sandbox before its calls do, without that counting as a crash."""
    Path(os.environ[IN_SLOT], _EARLY_EXIT_FILE).touch()
    os._exit(0)


def has_exited_early(slot: str) -> bool:
    return Path(slot, _EARLY_EXIT_FILE).exists()


def record_imported_variables(
    slot: str, imported: Mapping[VariableName, Any], sent: Mapping[VariableName, Any]
) -> None:
    """Add the variables whose *imported* value equals the one that the program has *sent*.

    A GPU job computes those itself.  A script usually chooses its device when it is imported, and a
    host that got the value of the user's laptop would leave its GPU idle::

        device = "cuda" if torch.cuda.is_available() else "cpu"
    """
    same = [".".join(name) for name in imported if is_same_value(imported[name], sent[name])]
    names = sorted({*read_imported_variables(slot), *same})
    Path(slot, _VARIABLES_FILE).write_text(json.dumps(names), "ascii")


def read_imported_variables(slot: str) -> list[str]:
    path = Path(slot, _VARIABLES_FILE)
    return list(json.loads(path.read_text("ascii"))) if path.exists() else []
