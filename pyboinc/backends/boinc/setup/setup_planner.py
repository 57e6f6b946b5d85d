"""Plans `pyboinc setup` by comparing what a BOINC project needs with what it already has.

The plan depends only on the project's current state, so running the command again completes an
interrupted run, and does nothing after a complete one.  Each change is also added to the *record*,
which `pyboinc setup --remove` uses to undo it.
"""

from __future__ import annotations

import os
import re
import stat
import time
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from pyboinc.app import signing
from pyboinc.app.versions import Version, versions_in
from pyboinc.backends.boinc import daemon_config, scripts
from pyboinc.backends.boinc.project import (
    CONFIG_XML,
    PYBOINC_FOLDER,
    PYBOINC_SUBFOLDERS,
    is_enabled,
)
from pyboinc.backends.boinc.setup import daemon_processes, record, registration
from pyboinc.backends.boinc.setup.config_editor import OPTIONS, ConfigEditor, with_host_name
from pyboinc.backends.boinc.setup.database_steps import DeleteRetiredVersions
from pyboinc.backends.boinc.setup.new_versions import NewVersions
from pyboinc.backends.boinc.setup.owned_project import PROJECT_XML, OwnedProject
from pyboinc.backends.boinc.setup.steps import (
    DIRECTORY_MODE,
    FILE_MODE,
    PROGRAM_MODE,
    MakeDirectory,
    Plan,
    RunProgram,
    SetMode,
    WriteFile,
)
from pyboinc.backends.boinc.setup.texts import (
    OPTIONAL_ELEMENT,
    OUTPUT_TEMPLATE,
    README,
    app_xml,
    platform_xml,
)
from pyboinc.backends.boinc.setup.xml_text import insert_element, undo_edits
from pyboinc.backends.boinc.xml_elements import Element, parse
from pyboinc.errors import ConfigurationError

DEFAULT_MAX_OUTPUT_BYTES = 64_000_000
"""The size limit for a job's output, unless the administrator sets another."""

_SHARED_DIRECTORY_BITS = stat.S_ISGID | stat.S_IRWXU | stat.S_IRWXG
_SIZE_LIMIT_PATTERN = re.compile(rb"<max_nbytes>([0-9]+)</max_nbytes>")


@dataclass(frozen=True)
class SetupRequest:
    """The administrator's options.  None leaves the corresponding setting unchanged."""

    apps: Path | None = None
    public_key: Path | None = None
    validator: str | None = None
    output_limit: int | None = None
    force: bool = False


class SetupPlanner:
    """Builds the plan for one project, without changing the project yet.

    Each method appends the steps that are still needed, and adds their effects to the record.
    """

    def __init__(self, project: OwnedProject, request: SetupRequest) -> None:
        self.project = project
        self.request = request
        self.record = project.record
        self.plan = Plan()
        self._new_versions = NewVersions(project, request.force)
        self._discard_unapplied_edits()

    def make_plan(self) -> Plan:
        """Return the plan for the project."""
        self.project.check_programs(
            ["script_assimilator", "script_validator", "xadd", "update_versions"]
        )
        self._ensure_directories()
        self._ensure_scripts()
        versions = self._copy_built_versions(self._ensure_public_key())
        self._edit_project_xml(versions)
        self._register_versions(versions)
        self.plan.steps += self._new_versions.plan_retirements()
        new_config = self._edit_config_xml()
        # This comes after config.xml, because the old validator may accept a missing output.
        self._ensure_output_template(new_config)
        self._save_record_first()
        return self.plan

    def _discard_unapplied_edits(self) -> None:
        """Drop edits that an interrupted run recorded but never applied."""
        for name, edits in self.record.edits.items():
            _, self.record.edits[name] = undo_edits(self.project.read_file(name) or b"", edits)

    # PyBOINC's own files.

    def _ensure_directories(self) -> None:
        """Create PyBOINC's directories, and fix the permissions of some of BOINC's."""
        self._ensure_group_directory(PYBOINC_FOLDER, _SHARED_DIRECTORY_BITS)
        for folder in PYBOINC_SUBFOLDERS:
            self._ensure_group_directory(f"{PYBOINC_FOLDER}/{folder}", _SHARED_DIRECTORY_BITS)
        # The web server and users' programs write to these as members of the project's group, but
        # make_project created them with the umask of whoever ran it.
        project = self.project
        for path in (project.root / "templates", project.download_folder, project.upload_folder):
            if path.is_dir():
                self._ensure_group_directory(project.relative_name(path), stat.S_IRWXG)
        # Every app needs the next two fixes, so they are not recorded for --remove.  The scheduler
        # runs as the web server's user and sends no jobs if it can't write its log; after the
        # computer is renamed, `bin/start` creates a log directory that only the owner can write to.
        logs = f"log_{daemon_processes.host_name()}"
        if not self.project.has_mode(logs, stat.S_IRWXG):
            self.plan.steps.append(MakeDirectory(logs))
        # Anybody who can read this key can make volunteers run arbitrary programs.
        key = self.project.path("keys/code_sign_private")
        if key.is_file() and key.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            self.plan.steps.append(SetMode("keys/code_sign_private", 0o600))

    def _ensure_group_directory(self, name: str, bits: int) -> None:
        """Create the directory *name*, or reset its mode if any of the *bits* is missing."""
        path = self.project.path(name)
        if not path.is_dir():
            self._ensure_directory(name)
        elif not self.project.has_mode(name, bits):
            self.record.modes.setdefault(name, stat.S_IMODE(path.stat().st_mode))
            self.plan.steps.append(SetMode(name, DIRECTORY_MODE))

    def _ensure_directory(self, name: str) -> None:
        """Make the directory *name* if it does not exist."""
        step = MakeDirectory(name)
        if self.project.path(name).is_dir() or step in self.plan.steps:
            return
        if name not in self.record.directories:
            self.record.directories.append(name)
        self.plan.steps.append(step)

    def _ensure_file(
        self, name: str, data: bytes, mode: int = FILE_MODE, verb: str = "write"
    ) -> None:
        """Write *data* to the file *name*, unless the file is already up to date."""
        before = self.project.read_file(name)
        is_changed = before != data
        needs_chmod = mode == PROGRAM_MODE and not os.access(self.project.path(name), os.X_OK)
        if is_changed:
            self.record.files.setdefault(name, []).append(sha256(data).hexdigest())
        if is_changed or needs_chmod:
            self.plan.steps.append(WriteFile(name, data, mode, before, verb))

    def _ensure_scripts(self) -> None:
        """Write the README and the scripts that the daemons call."""
        self._ensure_file(f"{PYBOINC_FOLDER}/README", README.encode())
        for name in scripts.NAMES:
            self._ensure_file(f"bin/{name}", scripts.read_script(name).encode(), PROGRAM_MODE)

    def _ensure_output_template(self, config_root: Element) -> None:
        """Write the app's output template, which depends on the new config.xml."""
        name = self.project.output_template
        before = self.project.read_file(name)
        is_ours = self.record.has_written(name, before or b"")
        limit = DEFAULT_MAX_OUTPUT_BYTES
        if self.request.output_limit:
            limit = self.request.output_limit
        elif is_ours and (match := _SIZE_LIMIT_PATTERN.search(before or b"")):
            limit = int(match[1])
        optional = OPTIONAL_ELEMENT if _may_omit_output(config_root, self.project.app) else ""
        data = OUTPUT_TEMPLATE.format(limit=limit, optional=optional).encode()
        if before not in (None, data) and not is_ours and not self.request.force:
            raise ConfigurationError(
                f"{self.project.path(name)} is there already, and `pyboinc setup` did not write "
                "it: rename it, choose another --app, or write it over with --force"
            )
        self._ensure_file(name, data)

    def _ensure_public_key(self) -> str | None:
        """Install the requested public key, if any; return the project's key, or None."""
        before = self.project.read_file(f"{PYBOINC_FOLDER}/public_key")
        if self.request.public_key is None:
            if before is None:
                self.plan.notes.append(
                    "no public key yet: pyboinc keygen makes a pair, --public-key FILE puts it here"
                )
            return before.decode() if before else None
        key = signing.read_public_key(self.request.public_key)
        data = key.encode()
        if before not in (None, data) and not self.request.force:
            raise ConfigurationError(
                f"{self.project.pyboinc_folder / 'public_key'} is another key, and the app "
                "versions that volunteers have carry it inside: build new ones with the new key, "
                "and give both: --apps DIR --public-key FILE --force"
            )
        self._ensure_file(f"{PYBOINC_FOLDER}/public_key", data)
        return key

    # The app and its versions.

    def _copy_built_versions(self, key: str | None) -> list[Version]:
        """Copy the app versions that were built; return all versions that the project will have.

        *key* is the text of the project's public key.
        """
        folder = f"apps/{self.project.app}"
        installed = set(versions_in(self.project.path(folder)))
        if self.request.apps is None:
            return sorted(installed)
        built_folder = _find_built_folder(self.request.apps, self.project.app)
        built_versions = versions_in(built_folder)
        if not built_versions:
            raise ConfigurationError(
                f"{built_folder} holds no app version (VERSION/PLATFORM/files); `pyboinc build` "
                "makes some, and says where"
            )
        for version in built_versions:
            _check_number_is_free(version, installed)
            source = built_folder / str(version)
            self._new_versions.add(version, source, version in installed, key)
            self._ensure_directory(folder)
            self._ensure_directory(f"{folder}/{version.version}")
            self._copy_directory(source, f"{folder}/{version}")
        return sorted(installed.union(built_versions))

    def _copy_directory(self, source: Path, name: str) -> None:
        """Copy the app version in *source* to *name*; raise if an existing file would change."""
        self._ensure_directory(name)
        for path in sorted(source.iterdir()):
            target = f"{name}/{path.name}"
            if path.is_symlink() or not (path.is_file() or path.is_dir()):
                raise ConfigurationError(f"{path} is no plain file, and is not copied")
            if path.is_dir():
                self._copy_directory(path, target)
                continue
            data = path.read_bytes()
            if self.project.read_file(target) not in (None, data):
                raise ConfigurationError(
                    f"{self.project.path(target)} is there with other contents, and files of BOINC "
                    "never change: build a new version (pyboinc build --version ...)"
                )
            mode = PROGRAM_MODE if path.stat().st_mode & stat.S_IXUSR else FILE_MODE
            self._ensure_file(target, data, mode, "copy")

    def _edit_project_xml(self, versions: list[Version]) -> None:
        """Add the app and its platforms to project.xml."""
        before, root = self.project.read_xml(PROJECT_XML)
        data = before
        named_platforms = {element.value("name") for element in root.find_all("platform")}
        items = [platform_xml(name) for name in sorted(_platform_names(versions) - named_platforms)]
        if self.project.app not in {element.value("name") for element in root.find_all("app")}:
            items.append(app_xml(self.project.app))
        for item in items:
            data, edit = insert_element(data, parse(data, PROJECT_XML), item)
            self.record.edits.setdefault(PROJECT_XML, []).append(edit)
        self._write_edited_xml(PROJECT_XML, before, data)

    def _write_edited_xml(self, name: str, before: bytes, data: bytes) -> None:
        """Write *data* to the XML file *name*, with a backup unless setup wrote the old text."""
        if data == before:
            return
        our_digests = self.record.texts.setdefault(name, [])
        backup = None
        if sha256(before).hexdigest() not in our_digests:
            backup = f"{name}.before-pyboinc-{time.strftime('%Y%m%d-%H%M%S')}"
            while self.project.path(backup).exists():
                backup += "-again"
            self.record.backups[backup] = name
        our_digests.append(sha256(data).hexdigest())
        self.plan.steps.append(WriteFile(name, data, FILE_MODE, before, backup=backup))

    def _register_versions(self, versions: list[Version]) -> None:
        """Add the app, its platforms and *versions* to the database, using BOINC's own tools."""
        login, app = self.project.login, self.project.app
        registered = self._find_registered(versions)
        if registered is None:
            registered = set(self.record.registered)
        registered -= {str(version) for version in self._new_versions.revived}
        labels = {app, *(f"platform {platform}" for platform in _platform_names(versions))}
        if not labels.issubset(registered):
            self._run_and_check(["bin/xadd"], "adds the app", labels, versions)
        if self._new_versions.revived:
            revived = {(version.number, version.platform) for version in self._new_versions.revived}
            self.plan.steps.append(DeleteRetiredVersions(login, app, revived))
        missing = [str(version) for version in versions if str(version) not in registered]
        if missing:
            command = ["bin/update_versions", "--noconfirm"]
            self._run_and_check(command, f"adds {', '.join(missing)}", set(missing), versions)

    def _find_registered(self, versions: list[Version]) -> set[str] | None:
        """Return labels for the app, platforms and *versions* that the database already has.

        The labels look like ``APP``, ``platform NAME`` and ``VERSION/PLATFORM``.  Return None if
        the database is unavailable.
        """
        login, app = self.project.login, self.project.app
        registered = registration.read_registration_if_possible(login, app)
        if registered is None:
            return None
        missing = registered.find_missing(versions)
        labels = {str(version) for version in versions if version not in missing}
        labels.update(f"platform {platform}" for platform in registered.platforms)
        if registered.has_app:
            labels.add(app)
        return labels

    def _run_and_check(
        self, command: list[str], purpose: str, labels: set[str], versions: list[Version]
    ) -> None:
        """Plan to run a program that adds *labels* to the database, and to verify that it did."""

        def check(output: str) -> None:
            registered = self._find_registered(versions)
            if registered is not None and not labels.issubset(registered):
                raise step.make_error(output)
            # A later run falls back on this list if the database is unavailable.
            self.record.registered = sorted(labels.union(self.record.registered))
            self._record_step().do(self.project.root)

        step = RunProgram(command, purpose, check)
        self.plan.steps.append(step)

    # The daemons.

    def _edit_config_xml(self) -> Element:
        """Edit config.xml and restart the affected daemons; return the new root element."""
        root, app = self.project.root, self.project.app
        before, _ = self.project.read_xml(CONFIG_XML)
        editor = ConfigEditor(before, self.record.edits.setdefault(CONFIG_XML, []))
        old_daemons = editor.daemons
        validator = self.request.validator or self.project.validator_name or "trivial"
        for kind in daemon_config.KINDS:
            editor.ensure_daemon(kind, app, validator, any_validator=not self.request.validator)
        editor.add_feeder_flags()
        for option in OPTIONS:
            editor.set_option(option)
        data = with_host_name(editor.data, root)
        self._write_edited_xml(CONFIG_XML, before, data)

        if any(daemon.disabled for daemon in old_daemons if daemon.app == app):
            self.plan.notes.append(f"a daemon of {app} is disabled in config.xml, and stays so")
        is_running = daemon_processes.is_any_running(root, old_daemons)
        self.plan.needs_start = data != before and not is_running
        self.plan.steps += daemon_processes.restart_steps(root, app, old_daemons, editor.daemons)
        return parse(data, CONFIG_XML)

    # The record.

    def _save_record_first(self) -> None:
        """Write the record before all other steps, so that --remove can undo an interrupted run."""
        saved = self.project.read_file(f"{PYBOINC_FOLDER}/{record.RECORD_FILE}")
        if saved == self.record.to_json() or (not self.plan.steps and self.project.is_set_up):
            return
        # If the directory for the record does not exist, the first step makes it.
        position = 0 if self.project.pyboinc_folder.is_dir() else 1
        self.plan.steps.insert(position, self._record_step())

    def _record_step(self) -> WriteFile:
        return WriteFile(f"{PYBOINC_FOLDER}/{record.RECORD_FILE}", self.record.to_json())


def _may_omit_output(config_root: Element, app: str) -> bool:
    """Return whether a failed job, which uploads no output, may be reported as a success.

    The validator must notice the missing output, and the project must keep the stderr, which holds
    the error message.
    """
    config = config_root.find_all("config")[-1]
    if is_enabled(config.find_text("dont_store_success_stderr")):
        return False
    return daemon_config.detects_missing_outputs(daemon_config.parse_daemons(config_root), app)


def _check_number_is_free(version: Version, installed: set[Version]) -> None:
    """Raise if an *installed* version has the same number, spelled differently (1.5 and 1.05)."""
    for other in installed - {version}:
        if (other.number, other.platform) == (version.number, version.platform):
            raise ConfigurationError(
                f"BOINC takes {version.version} for {other.version}, which is there "
                "already: what follows the point is a number; choose another --version"
            )


def _find_built_folder(folder: Path, app: str) -> Path:
    """Locate apps/APP, given either apps/ or its parent as *folder*."""
    for candidate in (folder / "apps" / app, folder / app):
        if candidate.is_dir():
            return candidate
    raise ConfigurationError(
        f"{folder} has no apps/{app}; name the directory that `pyboinc build` wrote"
    )


def _platform_names(versions: list[Version]) -> set[str]:
    """Return the platforms of *versions*, without their plan classes."""
    return {version.platform.partition("__")[0] for version in versions}
