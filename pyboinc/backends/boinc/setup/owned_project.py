"""Gives `pyboinc setup` access to a project's files, after checking that the user owns them."""

from __future__ import annotations

import os
import re
from pathlib import Path

from pyboinc.backends.boinc.permissions import user_name
from pyboinc.backends.boinc.project import PYBOINC_FOLDER, Project
from pyboinc.backends.boinc.project_checks import check_location
from pyboinc.backends.boinc.setup.record import RECORD_FILE, SetupRecord, load_record
from pyboinc.backends.boinc.setup.steps import WriteFile
from pyboinc.errors import ConfigurationError
from pyboinc.printed import shell_quote

PROJECT_XML = "project.xml"

_APP_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9_]{0,49}")


class OwnedProject(Project):
    """A project owned by the current user, with the record of earlier `pyboinc setup` runs."""

    def __init__(self, root: Path, app: str) -> None:
        if not _APP_NAME_PATTERN.fullmatch(app):
            raise ConfigurationError(
                f"an app can not be called {app!r}: use up to 50 letters, digits and _, "
                "starting with a letter"
            )
        super().__init__(root, app)
        self._check_owner()
        check_location(self)
        earlier = load_record(self.pyboinc_folder)
        if earlier is not None and earlier.app != app:
            raise ConfigurationError(
                f"{self.root} is set up for the app {earlier.app}; name it with "
                f"--app {earlier.app}, or undo that first with --remove"
            )
        self.is_set_up = earlier is not None
        self.record = earlier or SetupRecord(app)

    def _check_owner(self) -> None:
        owner = self.root.stat().st_uid
        if os.geteuid() == owner:
            return
        name = user_name(owner)
        if name == str(owner):
            name = f"#{owner}"  # sudo's notation for a user without a name
        raise ConfigurationError(
            f"{self.root} belongs to {name}, who runs the project's daemons and must own the "
            f"new files; run: {shell_quote('sudo', '-u', name)} {self.setup_command}"
        )

    def path(self, name: str) -> Path:
        return self.root / name

    def relative_name(self, path: Path) -> str:
        """Return *path* relative to the project, or unchanged if it lies outside the project."""
        return str(path.relative_to(self.root) if path.is_relative_to(self.root) else path)

    def is_directory_with_mode(self, name: str, bits: int) -> bool:
        """Return whether the directory *name* exists and its mode has all these *bits*."""
        path = self.path(name)
        return path.is_dir() and path.stat().st_mode & bits == bits

    def read_file(self, name: str) -> bytes | None:
        try:
            return self.path(name).read_bytes()
        except FileNotFoundError:
            return None

    def save_record_step(self) -> WriteFile:
        """Return the step that saves the record as it is now."""
        return WriteFile(f"{PYBOINC_FOLDER}/{RECORD_FILE}", self.record.to_json())

    def check_programs(self, names: list[str]) -> None:
        """Raise if any of these BOINC programs is missing from the project's bin/."""
        for name in names:
            path = self.path(f"bin/{name}")
            if not os.access(path, os.X_OK):
                raise ConfigurationError(
                    f"{path} is missing or can not be run; BOINC installs it (since 2014): "
                    "upgrade the project with BOINC's tools/upgrade"
                )
