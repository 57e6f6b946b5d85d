"""What a lab's computers download in order to run jobs: app versions, and each batch's code."""

from __future__ import annotations

from pathlib import Path

from pyboinc.app_versions import Version, versions_in
from pyboinc.backends.local.store import Store
from pyboinc.backends.served.catalogue import Catalogue, link_built_files
from pyboinc.backends.served.scheduler_reply import AppVersion

APP = "pyboinc"


class Software:
    """The files that all batches of the lab in *path* share.

    If the lab *is_private*, all of its computers are the one that it runs on.
    """

    def __init__(self, path: Path, store: Store, is_private: bool) -> None:
        self.keys = path / "keys"
        self._path = path
        self._store = store
        self._is_private = is_private
        self._offered: list[Version] | None = None
        self._catalogue = self._empty_catalogue()
        self.code_sign_key = self._catalogue.code_sign_key

    def _empty_catalogue(self) -> Catalogue:
        return Catalogue(self._path, None, self.keys, self._path / "downloads")

    def refresh(self) -> None:
        """Offer the newest app versions, which ``pyboinc lab DIR --with`` may have built."""
        versions = versions_in(self._path / "apps" / APP)
        if versions != self._offered:
            # Copies of all Pythons would take hundreds of megabytes.
            link_built_files(self._path, APP, self._path / "downloads")
            catalogue = self._empty_catalogue()
            catalogue.add_app_versions(APP, self._is_private, self._store)
            self._catalogue, self._offered = catalogue, versions

    def version_for(self, platforms: tuple[str, ...]) -> AppVersion | None:
        return self._catalogue.version_for(platforms)

    def find_file(self, name: str) -> Path | None:
        return self._catalogue.find_file(name)


class BatchCatalogue(Catalogue):
    """The downloads of the batch in *directory*: its own code, and the lab's *software*."""

    def __init__(self, directory: Path, software: Software) -> None:
        super().__init__(directory, None, software.keys)
        self._software = software

    def version_for(self, platforms: tuple[str, ...]) -> AppVersion | None:
        return self._software.version_for(platforms)

    def find_file(self, name: str) -> Path | None:
        return super().find_file(name) or self._software.find_file(name)
