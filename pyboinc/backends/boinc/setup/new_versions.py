"""Checks that newly built app versions can safely replace a project's current ones.

An app version is the runtime for one platform.  It bundles third-party packages, and the public key
with which it verifies slaves (the user's code for a job).
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from pyboinc.app.versions import Version, versions_in
from pyboinc.backends.boinc import app_versions
from pyboinc.backends.boinc.app_versions import CurrentVersion
from pyboinc.backends.boinc.setup import registration
from pyboinc.backends.boinc.setup.database_steps import RetireVersions
from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.errors import ConfigurationError
from pyboinc.printed import shell_quote
from pyboinc.slave.archive import key_id


class NewVersions:
    """The app versions that `pyboinc setup` adds to a project.

    *force* permits a version that trusts a different key or lacks some packages.
    """

    def __init__(self, project: OwnedProject, force: bool) -> None:
        self._project = project
        self._force = force
        self._registration = registration.read_registration_if_possible(project.login, project.app)
        self._built_folders: dict[Version, Path] = {}
        self.revived: list[Version] = []
        """Versions that `--remove` retired and that are now being added again."""

    def add(self, version: Version, folder: Path, is_installed: bool, key: str | None) -> None:
        """Add a version that was built into *folder*; raise if hosts could not use it.

        *key* is the project's public key, if it has one.
        """
        self._built_folders[version] = folder
        if key:
            self._check_key(version, key)
        if not is_installed:
            self._check_files_unchanged(version)
            self._check_packages(version)

    def _check_key(self, version: Version, project_key: str) -> None:
        """Raise if *version* would reject slaves signed with the project's key."""
        folder = self._built_folders[version]
        trusted_key = app_versions.read_version(version, folder).key
        if trusted_key not in (None, key_id(project_key)) and not self._force:
            key_file = self._project.pyboinc_folder / "public_key"
            raise ConfigurationError(
                f"{folder} runs only what the key {trusted_key} has signed, and this project's key "
                f"is {key_id(project_key)}: build it anew with --public-key {key_file}"
            )

    def _check_files_unchanged(self, version: Version) -> None:
        """Raise if *version* was registered earlier with different files, which hosts may cache.

        If the files are identical and the version is retired, add it to ``revived``.
        """
        registered = self._registration
        version_id = (version.number, version.platform)
        if registered is None or version_id not in registered.versions:
            return
        code_sign_key = self._project.read_code_sign_key()
        if registered.files_differ(version, self._built_folders[version], code_sign_key):
            number = app_versions.next_version(number for number, _ in registered.versions)
            raise ConfigurationError(
                f"the project had {version} before, with other files, and volunteers who have them "
                "would never fetch these: build the next version, with "
                f"{shell_quote('pyboinc', 'build', '--version', number)} and the flags of the last "
                "time"
            )
        if version_id in registered.retired:
            self.revived.append(version)

    def _check_packages(self, version: Version) -> None:
        """Raise if *version* drops packages that the current version for its platform provides."""
        new = app_versions.read_version(version, self._built_folders[version])
        current_versions = {current.platform: current for current in self._current_versions()}
        current = current_versions.get(version.platform)
        if current is None or current.modules is None or new.number < current.number:
            return
        missing = sorted(current.modules - (new.modules or frozenset()))
        if missing and not self._force:
            command = app_versions.build_command(missing, version.version)
            raise ConfigurationError(
                f"{version} lacks {', '.join(missing)}, which {current} has, and slaves that "
                f"import that would fail on every computer; build it anew with {command}, or "
                "add it all the same with --force"
            )

    def _current_versions(self) -> list[CurrentVersion]:
        """Return each platform's current version, from the database or else from the files."""
        folder = self._project.path(f"apps/{self._project.app}")
        if self._registration is not None:
            return app_versions.current_versions(self._registration.active, folder)
        installed = {(version.number, version.platform) for version in versions_in(folder)}
        return app_versions.current_versions(installed, folder)

    def plan_retirements(self) -> Iterator[RetireVersions]:
        """Yield a step to retire each version that lacks packages found in newer versions."""
        if self._registration is None:
            return
        newest = {version.platform: version for version in self._current_versions()}
        for version, folder in sorted(self._built_folders.items()):
            current = newest.get(version.platform)
            if current is None or version.number >= current.number:
                newest[version.platform] = app_versions.read_version(version, folder)
        for outdated, missing in app_versions.find_outdated_versions(newest.values()):
            reason = (
                f"newer versions have {', '.join(missing)}: jobs that import it would fail there"
            )
            versions = {(outdated.number, outdated.platform)}
            yield RetireVersions(self._project.login, self._project.app, versions, reason)
