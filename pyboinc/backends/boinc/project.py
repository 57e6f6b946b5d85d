"""Reads the configuration of a local BOINC project, and checks that the current user can use it.

Like BOINC's own programs, PyBOINC takes all paths from ``config.xml``.  The user must own the
project or belong to its group.  Error messages include the command that fixes the problem.
"""

from __future__ import annotations

import os
import re
import stat
from dataclasses import dataclass, field
from hashlib import md5
from pathlib import Path
from typing import NamedTuple

from pyboinc.backends.boinc.daemon_config import (
    VALIDATOR,
    Daemon,
    detects_missing_outputs,
    find_daemons,
    parse_daemons,
)
from pyboinc.backends.boinc.permissions import find_user, user_name, why_no_access
from pyboinc.backends.boinc.xml_elements import Element, parse
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir.run_record import RunRecord
from pyboinc.printed import escape_for_crontab, shell_quote

CONFIG_XML = "config.xml"

PYBOINC_FOLDER = "pyboinc"
"""PyBOINC's own directory inside a project, created by ``pyboinc setup``."""

PYBOINC_SUBFOLDERS = ("batches", "failed", "kept", "archives")
"""The group-writable directories in :data:`PYBOINC_FOLDER`."""

ONE_RESULT_PER_HOST = "one_result_per_host_per_wu"
ONE_RESULT_PER_USER = "one_result_per_user_per_wu"
"""Options in ``<config>``; either one prevents a host from getting two results of the same job."""

_FOLDER_OPTIONS = ("download_dir", "upload_dir", "app_dir", "log_dir")
"""Options in ``<config>`` for the directories that ``make_project`` creates inside the project."""

_DEFAULT_FANOUT = "1024"
"""BOINC's default number of subdirectories in the download and upload hierarchies."""


@dataclass(frozen=True, slots=True)
class DatabaseLogin:
    """The address of the project's database, with user and password.

    *host* is a name, ``name:port``, or the path of a socket.  An empty host or ``localhost`` means
    the server on this computer, as in BOINC.
    """

    host: str
    user: str
    database: str
    password: str = field(repr=False)


class Misplacement(NamedTuple):
    """How config.xml disagrees with the project's location, and what to do about it."""

    problem: str
    remedy: str


class Project:
    """The BOINC project in the directory *root*, used with its application *app*."""

    def __init__(self, root: Path, app: str) -> None:
        self.root = root.absolute()
        self.app = app
        config = self.read_config()
        self.login = DatabaseLogin(
            host=config.value("db_host"),
            user=self._required_value(config, "db_user"),
            database=self._required_value(config, "db_name"),
            password=config.value("db_passwd"),
        )
        self.download_folder = self.root / self._required_value(config, "download_dir")
        self.upload_folder = self.root / self._required_value(config, "upload_dir")
        self._configured_folders = [
            self.root / config.value(name) for name in _FOLDER_OPTIONS if config.value(name)
        ]
        self.key_folder = self.root / (config.value("key_dir") or "keys")
        self.fanout = self._read_fanout(config)
        self.pyboinc_folder = self.root / PYBOINC_FOLDER

    def read_xml(self, name: str) -> tuple[bytes, Element]:
        """Read one of the project's XML files; return its text and its root element."""
        path = self.root / name
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            raise ConfigurationError(
                f"{self.root} is no BOINC project: it has no {name}; name one that has it "
                "(a program is told by --project-dir or PYBOINC_DIR)"
            ) from None
        except PermissionError:
            reason = why_no_access(path, self.root, "r")
            raise ConfigurationError(f"{path} can not be read: {reason}") from None
        except OSError as error:
            raise ConfigurationError(f"{path} can not be read: {error}; mend that first") from None
        return data, parse(data, str(path))

    def read_config(self) -> Element:
        """Read config.xml, and return its element ``<config>``."""
        _, xml_root = self.read_xml(CONFIG_XML)
        elements = xml_root.find_all("config")
        if not elements:
            raise ConfigurationError(
                f"{self.root / CONFIG_XML} has no <config>: it is not that of a BOINC project"
            )
        return elements[-1]

    def read_daemons(self) -> list[Daemon]:
        """Read config.xml, and return its daemons."""
        _, xml_root = self.read_xml(CONFIG_XML)
        return parse_daemons(xml_root)

    def read_code_sign_key(self) -> str:
        """Return BOINC's public key for verifying app version files, or "" if there is none."""
        path = self.key_folder / "code_sign_public"
        return path.read_text("ascii", "replace") if path.is_file() else ""

    def _required_value(self, config: Element, name: str) -> str:
        if not config.value(name):
            raise ConfigurationError(
                f"{self.root / CONFIG_XML} has no <{name}>; a BOINC project has one"
            )
        return config.value(name)

    def _read_fanout(self, config: Element) -> int:
        """Return the number of subdirectories in the download and upload hierarchies."""
        text = config.value("uldl_dir_fanout") or _DEFAULT_FANOUT
        if not text.isdecimal() or int(text) < 1:
            raise ConfigurationError(
                f"<uldl_dir_fanout> in {self.root / CONFIG_XML} is {text!r}, not a whole number "
                "above 0"
            )
        return int(text)

    @property
    def setup_command(self) -> str:
        """The command that prepares this project for PyBOINC."""
        return setup_command(self.root, self.app)

    @property
    def validator_name(self) -> str | None:
        """The app's validator: a key of ``VALIDATOR_COMMANDS``, or None for any other."""
        for daemon in find_daemons(self.read_daemons(), self.app, VALIDATOR):
            if daemon.validator_name is not None:
                return daemon.validator_name
        return None

    @property
    def output_template(self) -> str:
        """The path of the application's output template, relative to the project."""
        return f"templates/{self.app}_out"

    def program_path(self, name: str) -> str:
        """The path of one of the project's programs."""
        return str(self.root / "bin" / name)

    def download_path(self, name: str) -> Path:
        """Return the path of the file *name* in the download hierarchy."""
        return self.download_folder / self._hashed_directory(name) / name

    def upload_path(self, name: str) -> Path:
        """Return the path of the file *name* in the upload hierarchy."""
        return self.upload_folder / self._hashed_directory(name) / name

    def _hashed_directory(self, name: str) -> str:
        """Return BOINC's subdirectory for a file, derived from hex digits 1 to 7 of an MD5 hash."""
        digits = md5(name.encode(), usedforsecurity=False).hexdigest()[1:8]
        return f"{int(digits, 16) % self.fanout:x}"

    def find_misplacement(self) -> Misplacement | None:
        """Return what is wrong if config.xml still points to where the project used to be.

        That happens when a project is copied or moved.  Daemons in the old location do not deliver
        the outputs of batches registered in the new one.
        """
        config_path = self.root / CONFIG_XML
        for old_root in dict.fromkeys(folder.parent for folder in self._configured_folders):
            remedy = f"write {self.root} for {old_root} in {config_path}"
            try:
                is_copy = not old_root.samefile(self.root) and (old_root / CONFIG_XML).is_file()
            except FileNotFoundError:
                problem = f"{config_path} names {old_root}, which is gone"
                return Misplacement(problem, f"if it was moved here: {remedy}")
            except PermissionError:
                continue
            if is_copy:
                return Misplacement(
                    f"{config_path} is that of the project {old_root}",
                    f"work there; or if this is to be a project of its own: {remedy}, and give it "
                    "a database of its own",
                )
        return None

    def check_location(self) -> None:
        """Raise if the project was copied or moved, and config.xml names the old directory."""
        if misplacement := self.find_misplacement():
            raise ConfigurationError(f"{misplacement.problem}; {misplacement.remedy}")

    def check_ready(self) -> None:
        """Raise unless the project is set up for PyBOINC and the current user can submit jobs."""
        self.check_location()
        self._check_folders()
        self._check_create_work()
        self._check_validator()

    def _check_folders(self) -> None:
        """Raise unless the paths that a master needs exist, and its folders are writable."""
        folders = (
            self.pyboinc_folder / "batches",
            self.pyboinc_folder / "archives",
            self.download_folder,
            self.root / "templates",
        )
        # Without the output template, create_work would create nothing but still exit with 0.
        for path in (*folders, self.root / self.output_template):
            if not path.exists():
                raise ConfigurationError(
                    f"the project {self.root} is not prepared for PyBOINC: it has no {path}, so no "
                    f"job of the app {self.app} can be made; its owner types: "
                    f"{self.setup_command}"
                )
        for path in folders:
            if not os.access(path, os.W_OK | os.X_OK):
                raise ConfigurationError(
                    f"{path} can not be written to: {why_no_access(path, self.root)}"
                )

    def _check_create_work(self) -> None:
        program = Path(self.program_path("create_work"))
        if not os.access(program, os.X_OK):
            reason = "BOINC's tools/upgrade installs it"
            if program.exists():
                reason = why_no_access(program, self.root, "rx")
            raise ConfigurationError(f"{program} can not be run: {reason}")

    def _check_validator(self) -> None:
        """Raise if outputs are optional, but the validator would not notice a missing one."""
        template = (self.root / self.output_template).read_text("utf-8", "replace")
        if "<optional/>" in template and not detects_missing_outputs(self.read_daemons(), self.app):
            raise ConfigurationError(
                f"the project {self.root} has another validator now, which would take jobs that "
                f"fail for done; its owner types: {self.setup_command}"
            )

    def grant_write_access(self, folder: Path) -> None:
        """Let the project's owner, who runs the assimilator, write into *folder*."""
        owner = self.root.stat().st_uid
        group = self.root.stat().st_gid
        status = folder.stat()
        if owner in (0, status.st_uid):  # root and the folder's owner need no grant
            return
        mode = stat.S_IMODE(status.st_mode) | stat.S_ISGID | stat.S_IRWXG
        try:
            if status.st_gid != group:
                os.chown(folder, -1, group)
            if stat.S_IMODE(folder.stat().st_mode) != mode:
                os.chmod(folder, mode)
        except PermissionError:
            raise ConfigurationError(
                f"the project's assimilator can not write into {folder}: "
                f"{why_no_access(folder, self.root)}"
            ) from None
        if barrier := find_user(owner).find_barrier(folder):
            raise ConfigurationError(
                f"the project's assimilator, run by {user_name(owner)}, can not get to {folder}: "
                f"{barrier.directory} does not let it pass; type: {barrier.command}"
            )


def distinct_result_column(config: Element) -> str | None:
    """Return the database column in which the results of a job must differ, or None."""
    if is_enabled(config.find_text(ONE_RESULT_PER_USER)):
        return "userid"
    if is_enabled(config.find_text(ONE_RESULT_PER_HOST)):
        return "hostid"
    return None


def is_enabled(text: str | None) -> bool:
    """Return whether BOINC treats a boolean option with this *text* as enabled.

    An empty element or a non-zero number enables it.  *text* is None if the element is absent.
    """
    if text is None:
        return False
    is_nonzero_number = re.match(r"[+-]?0*[1-9]", text.strip()) is not None
    return is_nonzero_number or not text.strip()


def setup_command(root: Path, app: str) -> str:
    """Return the command that prepares the project in *root* for PyBOINC."""
    if app == "pyboinc":
        return shell_quote("pyboinc", "setup", root)
    return shell_quote("pyboinc", "setup", root, "--app", app)


def cron_line(root: Path) -> str:
    """Return a crontab line that restarts any stopped daemons."""
    return escape_for_crontab(f"*/5 * * * * {shell_quote('cd', root)} && bin/start --cron")


def find_project(settings: Settings, record: RunRecord | None) -> Project:
    """Return the project named in *settings*, falling back on the one saved in *record*."""
    values = {"app": settings.app}
    if record is not None:
        values.update(record.project)
    values.update(settings.given(["project_dir", "app"]))
    if "project_dir" not in values:
        raise ConfigurationError(
            "the backend boinc needs to know the project: give its directory in PYBOINC_DIR, or "
            "to a program with --project-dir"
        )
    return Project(Path(values["project_dir"]), values["app"])
