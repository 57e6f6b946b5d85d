"""Sends a lab's jobs to a full BOINC server, for labs that have outgrown one computer.

Nothing changes for the lab's directory or its users' programs.  Clients are directed to this
project instead of the lab's built-in ones, and switch automatically.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from pyboinc import config
from pyboinc.backends.boinc.batch_table import find_owner_id
from pyboinc.backends.boinc.database import READER_TIMEOUT_SECONDS, Database
from pyboinc.backends.boinc.project import find_project
from pyboinc.errors import ConfigurationError
from pyboinc.lab.account_manager import ProjectAccount


@dataclass(frozen=True, slots=True)
class RealProject:
    """The project in *directory*.  *user* owns its batches; *signing_key* signs the jobs' code."""

    directory: Path
    user: str | None
    signing_key: Path | None

    def settings(self, job_directory: Path) -> config.Settings:
        """Return settings that submit the batch in *job_directory* to the project."""
        arguments = {
            "backend": "boinc",
            "project_dir": self.directory,
            "batch_user": self.user,
            "signing_key": self.signing_key,
            "quiet": True,
        }
        return config.load(job_directory, arguments=arguments, environ={})

    def account(self, lab_directory: Path) -> ProjectAccount:
        """Return the project's URL, with the key of the account that owns the batches."""
        project = find_project(self.settings(lab_directory), record=None)
        url = project.read_config().value("master_url")
        if not url:
            raise ConfigurationError(f"config.xml in {project.root} has no <master_url>; add it")
        with closing(Database(project.login, READER_TIMEOUT_SECONDS)) as database:
            owner = find_owner_id(database, self.user)
            rows = database.execute("select authenticator from user where id=%s", owner)
        if not rows:
            raise ConfigurationError(
                f"computers need an account at the project {project.root}: register one on its web "
                "pages, and name it here with --batch-user EMAIL"
            )
        return ProjectAccount(url, authenticator=str(rows[0][0]))
