"""Plans `pyboinc setup --remove`, which undoes the setup but keeps other people's changes.

The *record* lists what setup changed.  A *master* is a user's program that submits jobs.
"""

from __future__ import annotations

import re
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.boinc import daemon_config
from pyboinc.backends.boinc.project import CONFIG_XML, PYBOINC_FOLDER
from pyboinc.backends.boinc.setup import daemon_processes, record, registration
from pyboinc.backends.boinc.setup.config_editor import with_host_name
from pyboinc.backends.boinc.setup.database_steps import RetireVersions
from pyboinc.backends.boinc.setup.owned_project import PROJECT_XML, OwnedProject
from pyboinc.backends.boinc.setup.steps import FILE_MODE, Delete, Plan, SetMode, WriteFile
from pyboinc.backends.boinc.setup.xml_text import remove_element, undo_edits
from pyboinc.backends.boinc.workunit_names import ARCHIVE_NAME, registered_directory
from pyboinc.backends.boinc.xml_elements import Element, parse
from pyboinc.errors import BackendError, ConfigurationError
from pyboinc.printed import shell_quote, shorten_list


class RemovalPlanner:
    """Builds the plan that undoes `pyboinc setup`, without changing the project yet."""

    def __init__(self, project: OwnedProject, force: bool = False) -> None:
        self.project = project
        self.record = project.record
        self.plan = Plan()
        self._force = force
        self._restored_xml: dict[str, bytes] = {}

    def make_plan(self) -> Plan:
        """Return the plan for the project."""
        if not self.project.is_set_up:
            folder = self.project.pyboinc_folder
            if folder.is_dir() and not any(folder.iterdir()):
                self._delete(PYBOINC_FOLDER)
            return self.plan
        if not self._force:
            self._refuse_while_in_use()
        old_daemons = self.project.read_daemons()
        for name in (CONFIG_XML, PROJECT_XML):
            self._undo_xml_edits(name)
        new_daemons = daemon_config.parse_daemons(parse(self._restored_xml[CONFIG_XML], CONFIG_XML))
        restart_steps = daemon_processes.restart_steps(
            self.project.root, self.project.app, old_daemons, new_daemons
        )
        self.plan.steps = restart_steps + self.plan.steps
        self._delete_backups()
        self._retire_versions()
        self._delete_downloads()
        for name in sorted(self.record.files):
            self._delete_file(name)
        self._delete_templates_and_archives()
        self._delete_directories()
        return self.plan

    def _refuse_while_in_use(self) -> None:
        """Raise if any batch, output or job is outstanding, or if that can't be determined."""
        app = self.project.app
        batches = self.project.pyboinc_folder / "batches"
        kept = self.project.pyboinc_folder / "kept"
        if numbers := _list_nonempty(batches):
            waiting = [f"{number} in {_job_directory(batches / number)}" for number in numbers]
            raise ConfigurationError(
                f"there are batches that are not over: {shorten_list(waiting, 5)}; let their "
                "masters finish, or type pyboinc clean there; --force removes all the same"
            )
        if _list_nonempty(kept):
            raise ConfigurationError(
                f"{kept} holds outputs that no master has taken yet; move them away, or leave them "
                "there with --force"
            )
        try:
            unfinished = registration.read_registration(self.project.login, app).unfinished_jobs
        except (BackendError, ConfigurationError) as error:
            raise ConfigurationError(
                f"whether jobs of the app {app} are unfinished can not be told: {error}; "
                "if there are none: --force"
            ) from None
        if unfinished:
            raise ConfigurationError(
                f"{unfinished} jobs of the app {app} are not finished, and nobody would take their "
                "results; cancel them first (bin/cancel_jobs), or use --force"
            )

    def _undo_xml_edits(self, name: str) -> None:
        """Remove the elements that were added to an XML file."""
        before, _ = self.project.read_xml(name)
        data, _ = undo_edits(before, self.record.edits.get(name, []))
        for element in self._find_leftover_elements(name, data):
            data = remove_element(data, element)
            self.plan.notes.append(f"{name} was changed since, and what others wrote in it stays")
        self._restored_xml[name] = data
        if data != before:
            self.plan.steps.append(WriteFile(name, data, FILE_MODE, before))

    def _find_leftover_elements(self, name: str, data: bytes) -> list[Element]:
        """Return the elements that setup added and somebody then edited, in reverse order.

        Removing them in that order keeps the offsets of the remaining ones valid.
        """
        if not self.record.edits.get(name):
            return []
        root, app = parse(data, name), self.project.app
        if name == PROJECT_XML:
            added = "".join(edit.after for edit in self.record.edits[name])
            if f"<name>{app}</name>" not in added:
                return []
            elements = [item for item in root.find_all("app") if item.value("name") == app]
        else:
            pid_files = {f"{app}_{kind}.pid" for kind in daemon_config.KINDS}
            all_daemons = daemon_config.parse_daemons(root)
            elements = [daemon.element for daemon in all_daemons if daemon.pid_file in pid_files]
        return elements[::-1]

    def _delete_backups(self) -> None:
        """Delete each backup that is identical to the restored file, and keep the others.

        The host name fix in config.xml is never undone, so the comparison ignores it.
        """
        for backup, name in self.record.backups.items():
            data = self.project.read_file(backup)
            if data is None:
                continue
            if name == CONFIG_XML:
                data = with_host_name(data, self.project.root)
            if data == self._restored_xml.get(name):
                self._delete(backup)
            else:
                self.plan.notes.append(f"{backup} stays: {name} has changed since")

    def _retire_versions(self) -> None:
        """Retire the app's versions, so that hosts no longer get them."""
        project = self.project
        registered = registration.read_registration_if_possible(project.login, project.app)
        if registered is not None and registered.active:
            reason = "no more jobs are sent to hosts with them"
            step = RetireVersions(project.login, project.app, registered.active, reason)
            self.plan.steps.append(step)

    def _delete_downloads(self) -> None:
        """Delete the copies of the app versions' files in the download directory."""
        for name in sorted(self.record.files):
            if not name.startswith(f"apps/{self.project.app}/") or name.endswith("/version.xml"):
                continue
            download = self.project.download_folder / Path(name).name
            for path in (download, download.with_name(f"{download.name}.gz")):
                if path.is_file():
                    self._delete(self.project.relative_name(path))

    def _delete_file(self, name: str) -> None:
        """Delete a file that `pyboinc setup` wrote, unless somebody has changed it."""
        data = self.project.read_file(name)
        if data is None:
            return
        if self.record.has_written(name, data):
            self._delete(name)
        else:
            self.plan.notes.append(f"{name} stays: somebody has changed it")

    def _delete(self, name: str) -> None:
        self.plan.steps.append(Delete(name))

    def _delete_templates_and_archives(self) -> None:
        """Delete the input templates and code archives that masters left behind."""
        project, usage_folder = self.project, self.project.pyboinc_folder / "archives"
        template_pattern = re.compile(rf"{project.app}_[0-9a-f]{{16}}_in")
        for name in filter(template_pattern.fullmatch, _list_nonempty(project.root / "templates")):
            self._delete(f"templates/{name}")
        archive_names: set[str] = set()
        for batch in _list_nonempty(usage_folder):
            archive_names.update((usage_folder / batch).read_text().split())
        for name in sorted(filter(ARCHIVE_NAME.fullmatch, archive_names)):
            path = project.download_path(name)
            self._delete(project.relative_name(path))
            self._delete(f"{project.relative_name(path)}.md5")

    def _delete_directories(self) -> None:
        """Delete run-time files, then the directories that setup created, then the record."""
        for folder in ("batches", "failed", "archives"):
            for name in _list_nonempty(self.project.pyboinc_folder / folder):
                self._delete(f"{PYBOINC_FOLDER}/{folder}/{name}")
        kept = self.project.pyboinc_folder / "kept"
        empty_folders = set(disk.listing_if_any(kept)) - set(_list_nonempty(kept))
        for name in sorted(empty_folders):
            self._delete(f"{PYBOINC_FOLDER}/kept/{name}")
        # Inner directories first.
        for name in sorted(self.record.directories, reverse=True):
            if name != PYBOINC_FOLDER:
                self._delete(name)
        for name, mode in self.record.modes.items():
            if name not in self.record.directories and self.project.path(name).exists():
                self.plan.steps.append(SetMode(name, mode))
        self._delete(f"{PYBOINC_FOLDER}/{record.RECORD_FILE}")
        self._delete(PYBOINC_FOLDER)


def _job_directory(registration: Path) -> str:
    """Return the shell-quoted job directory named in a batch's *registration* file."""
    text = registration.read_text("utf-8", "surrogateescape")
    return shell_quote(registered_directory(text))


def _list_nonempty(folder: Path) -> list[str]:
    """Return the names of all files and non-empty directories in *folder*."""
    if not folder.is_dir():
        return []
    return sorted(
        path.name for path in folder.iterdir() if not path.is_dir() or any(path.iterdir())
    )
