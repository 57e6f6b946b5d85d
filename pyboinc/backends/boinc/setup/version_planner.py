"""Plans how `pyboinc setup` adds the app and its versions to a BOINC project.

An app version is the runtime for one platform, as built by `pyboinc build`.  It is copied to
``apps/APP/VERSION/PLATFORM/``, and its platform is listed in project.xml.  BOINC's own programs
then register both in the database.
"""

from __future__ import annotations

import stat
from pathlib import Path

from pyboinc.app.versions import Version, versions_in
from pyboinc.backends.boinc import app_versions
from pyboinc.backends.boinc.app_versions import VersionContents, VersionId
from pyboinc.backends.boinc.setup import registration, version_checks
from pyboinc.backends.boinc.setup.database_steps import (
    App,
    Entry,
    ForgetRetiredVersions,
    Platform,
    Register,
    RetireVersions,
    is_registered,
)
from pyboinc.backends.boinc.setup.file_planner import FilePlanner
from pyboinc.backends.boinc.setup.owned_project import PROJECT_XML, OwnedProject
from pyboinc.backends.boinc.setup.steps import Plan
from pyboinc.backends.boinc.setup.texts import app_xml, platform_xml
from pyboinc.backends.boinc.setup.xml_text import insert_element
from pyboinc.backends.boinc.xml_elements import parse
from pyboinc.errors import ConfigurationError


class VersionPlanner:
    """Adds steps to *plan*.  *force* permits a version that has another key or fewer packages."""

    def __init__(self, project: OwnedProject, plan: Plan, force: bool) -> None:
        self._project = project
        self._steps = plan.steps
        self._files = FilePlanner(project, plan)
        self._force = force
        self._app_directory = f"apps/{project.app}"
        self._installed = set(versions_in(project.path(self._app_directory)))
        self._registered = registration.read_registration_if_possible(project.login, project.app)
        """None if the database is down.  Whatever depends on it is then inferred, or skipped."""

    def plan_versions(self, build_directory: Path | None, public_key: str | None) -> None:
        """Plan to add the versions in *build_directory*, if any, and to register all versions."""
        built = _find_built_versions(build_directory, self._project.app) if build_directory else {}
        current = self._read_current_versions()
        newest = dict(current)
        for version, source in built.items():
            contents = app_versions.read_contents(version, source)
            self._check(version, source, contents, public_key, current.get(version.platform))
            self._files.plan_directory(self._app_directory)
            self._files.plan_directory(f"{self._app_directory}/{version.version}")
            self._plan_copy(source, f"{self._app_directory}/{version}")
            if version.number >= newest.get(version.platform, contents).id.number:
                newest[version.platform] = contents
        self._plan_registration(sorted(self._installed.union(built)))
        if self._registered is not None:
            self._plan_retirements(list(newest.values()))

    def _read_current_versions(self) -> dict[str, VersionContents]:
        """Return the version that hosts currently get, by platform."""
        ids = self._registered.active if self._registered else map(VersionId.of, self._installed)
        versions = app_versions.read_newest_versions(ids, self._project)
        return {version.id.platform: version for version in versions}

    def _check(
        self,
        version: Version,
        source: Path,
        contents: VersionContents,
        public_key: str | None,
        current: VersionContents | None,
    ) -> None:
        version_checks.check_number(version, self._installed)
        if public_key and not self._force:
            version_checks.check_key(contents, source, self._project, public_key)
        if version in self._installed:
            return
        if self._registered is not None:
            version_checks.check_files(contents.id, source, self._project, self._registered)
        if current is not None and not self._force:
            version_checks.check_packages(contents, current)

    def _plan_copy(self, source: Path, target: str) -> None:
        """Plan to copy a file or a directory tree; raise if an existing file would change."""
        if source.is_dir():
            self._files.plan_directory(target)
            for path in sorted(source.iterdir()):
                if path.is_symlink() or not (path.is_file() or path.is_dir()):
                    raise ConfigurationError(f"{path} is not a regular file, so it can't be copied")
                self._plan_copy(path, f"{target}/{path.name}")
            return
        data = source.read_bytes()
        if self._project.read_file(target) not in (None, data):
            raise ConfigurationError(
                f"{self._project.path(target)} exists with other contents, and BOINC does not "
                "allow a file to change: build a new version (pyboinc build --version ...)"
            )
        self._files.plan_file(target, data, is_program=bool(source.stat().st_mode & stat.S_IXUSR))

    def _plan_registration(self, versions: list[Version]) -> None:
        """Plan to add the app, the platforms and the *versions* that the database lacks."""
        project = self._project
        platforms = {version.platform.partition("__")[0] for version in versions}  # no plan class
        self._plan_project_xml(platforms)
        entries: list[Entry] = [App(project.app), *map(Platform, platforms)]
        if not all(map(self._is_registered, entries)):
            self._steps.append(Register(["bin/xadd"], "adds the app", project, entries))
        revived = [version for version in versions if self._was_removed(version)]
        if revived:
            self._steps.append(ForgetRetiredVersions(project, list(map(VersionId.of, revived))))
        missing = [v for v in versions if v in revived or not self._is_registered(v)]
        if missing:
            command = ["bin/update_versions", "--noconfirm"]
            purpose = f"adds {', '.join(map(str, missing))}"
            self._steps.append(Register(command, purpose, project, missing))

    def _is_registered(self, entry: Entry) -> bool:
        if self._registered is None:
            return str(entry) in self._project.record.registered
        return is_registered(entry, self._registered)

    def _was_removed(self, version: Version) -> bool:
        """Return whether `--remove` has deleted the files of *version* and retired its row."""
        row = self._registered.versions.get(VersionId.of(version)) if self._registered else None
        return row is not None and row.is_deprecated and version not in self._installed

    def _plan_project_xml(self, platforms: set[str]) -> None:
        """Plan to add the app and the *platforms* to project.xml, which ``bin/xadd`` reads."""
        before, xml_root = self._project.read_xml(PROJECT_XML)
        listed_platforms = {element.value("name") for element in xml_root.find_all("platform")}
        additions = [platform_xml(name) for name in sorted(platforms - listed_platforms)]
        if all(app.value("name") != self._project.app for app in xml_root.find_all("app")):
            additions.append(app_xml(self._project.app))
        data = before
        for xml in additions:
            data, edit = insert_element(data, parse(data, PROJECT_XML), xml)
            self._project.record.edits.setdefault(PROJECT_XML, []).append(edit)
        self._files.plan_edit(PROJECT_XML, before, data)

    def _plan_retirements(self, versions: list[VersionContents]) -> None:
        """Plan to retire each version that lacks packages of newer ones for other platforms."""
        for outdated, missing in app_versions.find_outdated_versions(versions):
            modules = ", ".join(missing)
            reason = f"newer versions have {modules}: jobs that import it would fail there"
            self._steps.append(RetireVersions(self._project, [outdated.id], reason))


def _find_built_versions(directory: Path, app: str) -> dict[Version, Path]:
    """Return each built version with its path; *directory* is ``apps/`` or its parent."""
    candidates = (directory / "apps" / app, directory / app)
    app_directory = next(filter(Path.is_dir, candidates), None)
    if app_directory is None:
        raise ConfigurationError(
            f"{directory} has no apps/{app}; name the directory that `pyboinc build` wrote"
        )
    versions = versions_in(app_directory)
    if not versions:
        raise ConfigurationError(
            f"{app_directory} holds no app version (VERSION/PLATFORM/files); create one with "
            "`pyboinc build`"
        )
    return {version: app_directory / str(version) for version in versions}
