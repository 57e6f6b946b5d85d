"""Sends a lab's jobs to a full BOINC server, for labs that have outgrown one computer.

Nothing changes for the lab's directory or its users' programs.  Clients are directed to this
project instead of the lab's built-in ones, and switch automatically.

Office computers get BOINC's *weak account key*.  The scheduler accepts it, but the web pages and
their RPCs do not, so it can neither read outputs nor abort batches.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from pyboinc import config, disk
from pyboinc.backends.boinc.batch_table import find_owner_id
from pyboinc.backends.boinc.database import READER_TIMEOUT_SECONDS, Database
from pyboinc.backends.boinc.project import Project, find_project
from pyboinc.backends.boinc.setup.account import weak_key
from pyboinc.errors import ConfigurationError
from pyboinc.lab.account_manager import ProjectAccount
from pyboinc.log import say

_WEAK_KEY_MARKER = "gives_weak_key"
"""A file in the lab's directory, absent until the lab first gives computers a weak key."""


@dataclass(frozen=True, slots=True)
class RealProject:
    """The project in *directory*.  *user* owns its batches; *signing_key* signs the jobs' code."""

    directory: Path
    user: str | None
    signing_key: Path | None

    def settings(self, job_directory: Path, max_backups: int | None = None) -> config.Settings:
        """Return settings that submit the batch in *job_directory* to the project."""
        arguments = {
            "backend": "boinc",
            "project_dir": self.directory,
            "batch_user": self.user,
            "signing_key": self.signing_key,
            "max_backups": max_backups,
            "quiet": True,
        }
        return config.load(job_directory, arguments=arguments, environ={})

    def account(self, lab_directory: Path) -> ProjectAccount:
        """Return the project's URL, with the weak key of the account that owns the batches."""
        project = find_project(self.settings(lab_directory), record=None)
        url = project.read_config().value("master_url")
        if not url:
            raise ConfigurationError(f"config.xml in {project.root} has no <master_url>; add it")
        _check_gui_urls(project)
        with closing(Database(project.login, READER_TIMEOUT_SECONDS)) as database:
            owner = find_owner_id(database, self.user)
            rows = database.execute(
                "select authenticator, passwd_hash from user where id=%s", owner
            )
            host_count = database.count("host where userid=%s", owner)
        if not rows:
            raise ConfigurationError(
                f"computers need an account at the project {project.root}: register one on its web "
                "pages, and name it here with --batch-user EMAIL"
            )
        marker = lab_directory / _WEAK_KEY_MARKER
        if not marker.exists():
            if host_count:
                _warn_of_full_key(owner, url)
            disk.publish(marker, b"")
        return ProjectAccount(url, authenticator=weak_key(owner, *rows[0]))


def _check_gui_urls(project: Project) -> None:
    """Raise if the scheduler would send the full key to computers that have the weak one."""
    path = project.root / "gui_urls.xml"
    with disk.wrap_os_errors("read", path):
        reveals_key = path.exists() and b"<authenticator/>" in path.read_bytes()
    if reveals_key:
        raise ConfigurationError(
            f"{path} contains <authenticator/>, which would give every office computer the full "
            "key of the account that owns the batches; replace it with <weak_auth/>, or remove it"
        )


def _warn_of_full_key(user_id: int, url: str) -> None:
    say(
        f"pyboinc: computers are already attached to account {user_id} at {url}. Those that an "
        "earlier version of this lab attached keep the account's full key, which reads outputs and "
        'aborts batches. Replace the key and attach them again: see "Replace an account key" in '
        "docs/volunteers.md"
    )
