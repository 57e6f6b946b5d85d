"""Plans what `pyboinc setup` does: it compares what a project must have with what it has.

The plan depends on the present state of the project, not on what was done before.  So the same
command completes an interrupted run, and after a complete run it finds nothing to do.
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
from pyboinc.backends.boinc.project_config import (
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
"""The largest output in bytes, if the administrator sets no other limit."""

_MAX_NBYTES = re.compile(rb"<max_nbytes>([0-9]+)</max_nbytes>")


@dataclass(frozen=True)
class SetupRequest:
    """What the administrator asked for.  None means that nothing is changed."""

    apps: Path | None = None
    public_key: Path | None = None
    validator: str | None = None
    output_limit: int | None = None
    force: bool = False


class SetupPlanner:
    """Plans the changes of one project.

    The methods change nothing themselves.  Each adds steps to the plan if they are necessary, and
    notes in the record what these steps change.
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
        # Only now, because an earlier validator would accept results without an output.
        self._ensure_output_template(new_config)
        self._save_record_first()
        return self.plan

    def _discard_unapplied_edits(self) -> None:
        """Remove edits from the record that an interrupted run did not make."""
        for name, edits in self.record.edits.items():
            _, self.record.edits[name] = undo_edits(self.project.read_file(name) or b"", edits)

    # PyBOINC's own files.

    def _ensure_directories(self) -> None:
        """Make PyBOINC's directories, and correct the modes of some others."""
        self._ensure_group_directory(PYBOINC_FOLDER, 0o2770)
        for folder in PYBOINC_SUBFOLDERS:
            self._ensure_group_directory(f"{PYBOINC_FOLDER}/{folder}", 0o2770)
        # Other members of the group write into these: masters, and the web server.  Their modes
        # depend on the umask of the user who called make_project.
        project = self.project
        for path in (project.root / "templates", project.download_folder, project.upload_folder):
            if path.is_dir():
                self._ensure_group_directory(project.relative_name(path), stat.S_IRWXG)
        # The next two are not recorded, so --remove leaves them, because all apps need them.
        # The scheduler runs as the web server's user, and sends no jobs if it can't write its log.
        # If the computer was renamed, `bin/start` makes the directory for its owner alone.
        logs = f"log_{daemon_processes.host_name()}"
        if not self.project.has_mode(logs, stat.S_IRWXG):
            self.plan.steps.append(MakeDirectory(logs))
        # With this key anybody can let volunteers run any program.
        key = self.project.path("keys/code_sign_private")
        if key.is_file() and key.stat().st_mode & 0o077:
            self.plan.steps.append(SetMode("keys/code_sign_private", 0o600))

    def _ensure_group_directory(self, name: str, bits: int) -> None:
        """Make the directory *name*, or set its mode if that lacks one of these *bits*."""
        path = self.project.path(name)
        if not path.is_dir():
            self._ensure_directory(name)
        elif not self.project.has_mode(name, bits):
            self.record.modes.setdefault(name, path.stat().st_mode & 0o7777)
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
        """Write *data* into the file *name* if it has other content."""
        before = self.project.read_file(name)
        if before != data:
            self.record.files.setdefault(name, []).append(sha256(data).hexdigest())
        if before != data or (
            mode == PROGRAM_MODE and not os.access(self.project.path(name), os.X_OK)
        ):
            self.plan.steps.append(WriteFile(name, data, mode, before, verb))

    def _ensure_scripts(self) -> None:
        """Write the README and the scripts that the daemons call."""
        self._ensure_file(f"{PYBOINC_FOLDER}/README", README.encode())
        for name in scripts.NAMES:
            self._ensure_file(f"bin/{name}", scripts.read_script(name).encode(), PROGRAM_MODE)

    def _ensure_output_template(self, config: Element) -> None:
        """Write the app's output template, which depends on the new *config*."""
        name = self.project.output_template
        before = self.project.read_file(name)
        is_ours = self.record.has_written(name, before or b"")
        present_limit = _MAX_NBYTES.search(before or b"") if is_ours else None
        limit = self.request.output_limit or (
            int(present_limit[1]) if present_limit else DEFAULT_MAX_OUTPUT_BYTES
        )
        daemons = daemon_config.parse_daemons(config)
        drops_stderr = is_enabled(
            config.find_all("config")[-1].find_text("dont_store_success_stderr")
        )
        may_fail = (
            daemon_config.detects_missing_outputs(daemons, self.project.app) and not drops_stderr
        )
        text = OUTPUT_TEMPLATE.format(limit=limit, optional=OPTIONAL_ELEMENT if may_fail else "")
        data = text.encode()
        if before not in (None, data) and not is_ours and not self.request.force:
            raise ConfigurationError(
                f"{self.project.path(name)} is there already, and `pyboinc setup` did not write "
                "it: rename it, choose another --app, or write it over with --force"
            )
        self._ensure_file(name, data)

    def _ensure_public_key(self) -> str | None:
        """Write the public key that was given; return the project's key, if it has one."""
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
        installed = {*versions_in(self.project.path(folder))}
        if self.request.apps is None:
            return sorted(installed)
        built = _find_built_folder(self.request.apps, self.project.app)
        new = versions_in(built)
        if not new:
            raise ConfigurationError(
                f"{built} holds no app version (VERSION/PLATFORM/files); `pyboinc build` makes "
                "some, and says where"
            )
        for version in new:
            for other in installed - {version}:
                if (other.number, other.platform) == (version.number, version.platform):
                    raise ConfigurationError(
                        f"BOINC takes {version.version} for {other.version}, which is there "
                        "already: what follows the point is a number; choose another --version"
                    )
            self._new_versions.add(version, built / str(version), version in installed, key)
            for name in (folder, f"{folder}/{version.version}"):
                self._ensure_directory(name)
            self._copy_directory(built / str(version), f"{folder}/{version}")
        return sorted(installed | {*new})

    def _copy_directory(self, source: Path, name: str) -> None:
        """Copy *source*, the directory of an app version, to *name*.  Its files never change."""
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
            mode = PROGRAM_MODE if path.stat().st_mode & 0o100 else FILE_MODE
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
        """Write *data* into the file *name* of the project, and keep a backup of other changes."""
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
        """Add the app, its platforms and *versions* to the database, by BOINC's own programs."""
        login, app = self.project.login, self.project.app
        registered = self._find_registered(versions)
        if registered is None:
            registered = {*self.record.registered}
        registered -= {str(version) for version in self._new_versions.revived}
        names = {app, *(f"platform {platform}" for platform in _platform_names(versions))}
        if not names <= registered:
            self._run_and_check(["bin/xadd"], "adds the app", names, versions)
        if self._new_versions.revived:
            revived = {(version.number, version.platform) for version in self._new_versions.revived}
            self.plan.steps.append(DeleteRetiredVersions(login, app, revived))
        missing = [str(version) for version in versions if str(version) not in registered]
        if missing:
            command = ["bin/update_versions", "--noconfirm"]
            self._run_and_check(command, f"adds {', '.join(missing)}", {*missing}, versions)

    def _find_registered(self, versions: list[Version]) -> set[str] | None:
        """Return the names of the app, the platforms and the *versions* in the database.

        Return None if the database does not answer.
        """
        login, app = self.project.login, self.project.app
        registered = registration.read_registration_if_possible(login, app)
        if registered is None:
            return None
        missing = registered.find_missing(versions)
        return {
            *([app] if registered.has_app else []),
            *(f"platform {platform}" for platform in registered.platforms),
            *(str(version) for version in versions if version not in missing),
        }

    def _run_and_check(
        self, command: list[str], purpose: str, names: set[str], versions: list[Version]
    ) -> None:
        """Run a program that adds *names* to the database, and check that they are there."""

        def check(output: str) -> None:
            registered = self._find_registered(versions)
            if registered is not None and not names <= registered:
                raise step.make_error(output)
            # The next run needs this if the database does not answer then.
            self.record.registered = sorted({*self.record.registered, *names})
            self._record_step().do(self.project.root)

        step = RunProgram(command, purpose, check)
        self.plan.steps.append(step)

    # The daemons.

    def _edit_config_xml(self) -> Element:
        """Edit config.xml, and restart the daemons that this concerns; return its new root."""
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


def _find_built_folder(folder: Path, app: str) -> Path:
    """Return the folder apps/APP in *folder*, which may also be apps/ itself."""
    for candidate in (folder / "apps" / app, folder / app):
        if candidate.is_dir():
            return candidate
    raise ConfigurationError(
        f"{folder} has no apps/{app}; name the directory that `pyboinc build` wrote"
    )


def _platform_names(versions: list[Version]) -> set[str]:
    """Return the platforms of *versions*, without their plan classes."""
    return {version.platform.partition("__")[0] for version in versions}
