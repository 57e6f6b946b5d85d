"""Collects the source files of the user's program for the archive sent to volunteers."""

from __future__ import annotations

import os
import posixpath
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

from pyboinc.reuse.object_keys import is_importable, is_users
from pyboinc.slave.calls.portable_paths import absolute_path, relative_name
from pyboinc.users_files import is_users_file, users_file

_MAX_PATH_LENGTH = 1000


def is_users_path(text: str) -> bool:
    """Whether *text* is the path of a file or directory of the user's, which may not exist yet."""
    parent = os.path.dirname(text)
    could_be_path = len(text) <= _MAX_PATH_LENGTH and "\0" not in text and text.strip("/")
    if not could_be_path or not is_users_file(text):
        return False
    return os.path.lexists(text) or (parent != "/" and os.path.isdir(parent))


class ProgramFiles:
    """The user's script and the user's modules that it has imported so far.

    Files are named by their paths relative to *job_directory*.
    """

    def __init__(self, job_directory: str) -> None:
        main = sys.modules["__main__"]
        self.job_directory = job_directory
        self.working_directory = os.getcwd()
        self.script = users_file(main) if is_importable("__main__") else ""
        self.package = getattr(main, "__package__", None) or ""
        #: the path of each module's file
        self.modules: dict[str, str] = {}
        for name, module in list(sys.modules.items()):
            path = users_file(module)
            if name not in ("__main__", "__mp_main__") and path.endswith(".py"):
                self.modules[name] = path
        #: the content of the script and of each module, by file name
        self.sources = {
            relative_name(path, job_directory): Path(path).read_bytes()
            for path in {self.script, *self.modules.values()} - {""}
        }

    def installed_packages(self) -> list[str]:
        imported = {name.partition(".")[0] for name in sys.modules} - sys.stdlib_module_names
        return sorted(name for name in imported - {"pyboinc"} if not is_users(name))

    def modules_to_preload(self) -> tuple[str, ...]:
        """Return the installed modules from which the user's code imported anything.

        Jobs start faster in a process that has already imported them.
        """
        packages = set(self.installed_packages())
        modules = set()
        for importer in ("__main__", *self.modules):
            for value in list(vars(sys.modules[importer]).values()):
                attribute = "__name__" if isinstance(value, ModuleType) else "__module__"
                modules.add(str(getattr(value, attribute, "")))
        return tuple(sorted(name for name in modules if name.partition(".")[0] in packages))

    def manifest(self) -> dict[str, Any]:
        """Return the entries of the archive's manifest that describe how to import the program."""
        directory = self.job_directory
        import_path = [os.path.abspath(entry) for entry in sys.path if os.path.isdir(entry or ".")]
        return {
            "job_directory": self.archive_path("."),
            "working_directory": relative_name(self.working_directory, directory),
            "script": self.script and relative_name(self.script, directory),
            "package": self.package,
            "modules": {
                name: relative_name(path, directory) for name, path in self.modules.items()
            },
            "import_path": [
                relative_name(entry, directory) for entry in import_path if is_users_file(entry)
            ],
            "packages": self.installed_packages(),
        }

    def recorded_name(self, path: str) -> str:
        """Return *path* as recorded reads spell it: relative if it is in the job directory."""
        return path.removeprefix(os.path.join(self.job_directory, ""))

    def display_name(self, name: str) -> str:
        """Return the path of the file *name* relative to the program's working directory."""
        return relative_name(absolute_path(name, self.job_directory), self.working_directory)

    def archive_path(self, name: str) -> str:
        """Return the path of the file *name* inside the archive.

        The archive mirrors the parents of the job directory, so that ``../data.csv`` has a place
        too.  Each directory on that path is renamed ``_``, to keep its name private.
        """
        parents = "/".join("_" for _ in Path(self.job_directory).parts[1:])
        return posixpath.normpath(posixpath.join(parents, name))
