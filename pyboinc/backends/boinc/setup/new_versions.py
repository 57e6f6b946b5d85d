"""Checks that app versions which were built can replace those that a project has."""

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

    With *force*, they are added in spite of some faults.
    """

    def __init__(self, project: OwnedProject, force: bool) -> None:
        self._project = project
        self._force = force
        self._registration = registration.read_registration_if_possible(project.login, project.app)
        self._built_folders: dict[Version, Path] = {}
        self.revived: list[Version] = []
        """Versions that were retired by `--remove`, and are added again."""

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
        """Raise if *version* refuses slaves that the project's key has signed."""
        folder = self._built_folders[version]
        trusted_key = app_versions.read_version(version, folder).key
        if trusted_key not in (None, key_id(project_key)) and not self._force:
            key_file = self._project.pyboinc_folder / "public_key"
            raise ConfigurationError(
                f"{folder} runs only what the key {trusted_key} has signed, and this project's key "
                f"is {key_id(project_key)}: build it anew with --public-key {key_file}"
            )

    def _check_files_unchanged(self, version: Version) -> None:
        """Raise if volunteers may have other files with the names that this *version* uses.

        If its files are the same, and `--remove` has retired it, add it to ``revived``.
        """
        registered = self._registration
        key = (version.number, version.platform)
        if registered is None or key not in registered.versions:
            return
        if registered.has_other_files(
            version, self._built_folders[version], self._project.read_code_sign_key()
        ):
            number = app_versions.next_version(number for number, _ in registered.versions)
            raise ConfigurationError(
                f"the project had {version} before, with other files, and volunteers who have them "
                "would never fetch these: build the next version, with "
                f"{shell_quote('pyboinc', 'build', '--version', number)} and the flags of the last "
                "time"
            )
        if key in registered.retired:
            self.revived.append(version)

    def _check_packages(self, version: Version) -> None:
        """Raise if *version* lacks packages that hosts of its platform have had until now."""
        new = app_versions.read_version(version, self._built_folders[version])
        current_versions = {current.platform: current for current in self._current_versions()}
        current = current_versions.get(version.platform)
        if current is None or current.modules is None or new.number < current.number:
            return
        missing = sorted(current.modules - (new.modules or frozenset()))
        if missing and not self._force:
            options = [word for name in missing for word in ("--with", name)]
            raise ConfigurationError(
                f"{version} lacks {', '.join(missing)}, which {current} has, and slaves that "
                "import that would fail on every computer; build it anew with "
                f"{shell_quote('pyboinc', 'build', *options, '--version', version.version)}, or "
                "add it all the same with --force"
            )

    def _current_versions(self) -> list[CurrentVersion]:
        """Return the version that each platform gets now."""
        folder = self._project.path(f"apps/{self._project.app}")
        registered = {(version.number, version.platform) for version in versions_in(folder)}
        if self._registration is not None:
            registered = {*self._registration.active}
        return app_versions.current_versions(registered, folder)

    def plan_retirements(self) -> Iterator[RetireVersions]:
        """Yield steps that retire versions which lack packages of newer ones."""
        if self._registration is None:
            return
        newest = {version.platform: version for version in self._current_versions()}
        for version, folder in sorted(self._built_folders.items()):
            current = newest.get(version.platform)
            if current is None or version.number >= current.number:
                newest[version.platform] = app_versions.read_version(version, folder)
        for outdated, missing in app_versions.find_outdated_versions([*newest.values()]):
            reason = (
                f"newer versions have {', '.join(missing)}: jobs that import it would fail there"
            )
            versions = {(outdated.number, outdated.platform)}
            yield RetireVersions(self._project.login, self._project.app, versions, reason)
