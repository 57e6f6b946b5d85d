"""Lists all the installed distributions, and chooses those that a lab sends besides required ones.

A library may load a package that it does not declare, as pandas loads openpyxl.  So hosts get every
distribution, except these:

* a large one, unless this process has imported it;
* one of the user's own, such as an editable one;
* one that the lab can't fetch, unless it is small and this process has imported it.

A pool's call that imports such a one is sent again, with its module among the *requested* ones.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

from pyboinc.analysis.source_trees import SourceTree, locations_of
from pyboinc.app_versions.installed_packages import (
    InstalledPackage,
    InstalledPackages,
    PackageNeeds,
    declared_modules,
)
from pyboinc.introspection.user_code import is_users_file
from pyboinc.slave.stamps import Stamp

LARGE_PACKAGE_BYTES = 200_000_000

_MODULE_PATTERN = re.compile(r"^(\w+)[/.](?:[^,]*\.)?(?:py|so|pyd),", re.MULTILINE)
_SIZE_PATTERN = re.compile(r",([0-9]+)$", re.MULTILINE)


class ListedDistribution(NamedTuple):
    """What is known of a distribution without reading its files."""

    name: str
    version: str
    modules: list[str]
    entry_points: str
    size: int
    is_own: bool


def list_distributions() -> list[ListedDistribution]:
    """Return the installed distributions.  They are listed again after each installation."""
    is_site = re.compile(r".*(site|dist)-packages").fullmatch
    path = tuple((each, Stamp.of(each) if is_site(each) else None) for each in map(str, sys.path))
    return _list_distributions(path)


@lru_cache(maxsize=1)
def _list_distributions(_path: object) -> list[ListedDistribution]:
    installed = InstalledPackages()
    listed = []
    for name, distribution in sorted(installed.distributions.items()):
        with suppress(OSError, ValueError):  # a damaged one must not stop the run
            record = installed.records[name]
            # Conda's packages name the directory in which they were built.
            is_from_conda = (distribution.read_text("INSTALLER") or "").strip() == "conda"
            is_own = bool(distribution.read_text("direct_url.json")) and not is_from_conda
            recorded = set(_MODULE_PATTERN.findall(record))
            modules = {module for module in recorded if not module.startswith("__")}
            if is_own or not record.strip():
                modules |= set(filter(locations_of, declared_modules(name, distribution)))
            entry_points = distribution.read_text("entry_points.txt") or ""
            size = sum(map(int, _SIZE_PATTERN.findall(record)))
            names = sorted(filter(str.isidentifier, modules - sys.stdlib_module_names))
            listed.append(
                ListedDistribution(name, distribution.version, names, entry_points, size, is_own)
            )
    return listed


def state_of_module(module: str) -> str:
    """Return a digest that changes whenever the files of an installed top-level *module* do."""
    trees = map(SourceTree.read, locations_of(module))
    stamps = [(name, Stamp.of(str(path))) for tree in trees for name, path in tree.files.items()]
    return sha256(repr(stamps).encode()).hexdigest()


class Environment:
    """The packages among the *installed* ones that hosts of the *platforms* may do without."""

    def __init__(self, installed: InstalledPackages, platforms: Collection[str]) -> None:
        self._installed = installed
        self._platforms = platforms
        self._needs: dict[frozenset[str], PackageNeeds] = {}

    def in_use(self, requested: Iterable[str]) -> PackageNeeds:
        """Return the packages that this process has imported, and those of *requested* modules."""
        public = (name for each in list_distributions() if not each.is_own for name in each.modules)
        return self._needs_of({*filter(_is_imported_library, public), *requested})

    def worth_uploading(self, requested: Iterable[str]) -> set[InstalledPackage]:
        """Return those in use that are packed here if the lab can't fetch them."""
        large = {each.name for each in list_distributions() if each.size > LARGE_PACKAGE_BYTES}
        small = {package for package in self.in_use(()) if package.name not in large}
        return small.union(self._needs_of(requested))

    def _needs_of(self, modules: Iterable[str]) -> PackageNeeds:
        names = frozenset(modules)
        if names not in self._needs:
            self._needs[names] = _sendable(self._installed.needs(self._platforms, sorted(names)))
        return self._needs[names]

    def others(self) -> PackageNeeds:
        """Return the packages that are sent although nothing has imported them."""
        needs: PackageNeeds = {}
        for each in list_distributions():
            if not each.is_own and each.size <= LARGE_PACKAGE_BYTES:
                with suppress(OSError, ValueError, KeyError):  # it is damaged, or has just come
                    package = self._installed.package(each.name)
                    if package.fingerprint or package.sample:
                        needs[package] = {platform: [] for platform in self._platforms}
        return _sendable(needs)


def _is_imported_library(name: str) -> bool:
    """A module of the user's may have the name of an installed one, such as ``tests``."""
    return name in sys.modules and not any(is_users_file(str(path)) for path in locations_of(name))


def _sendable(needs: PackageNeeds) -> PackageNeeds:
    """Leave out backports such as ``pathlib``, which on a host would replace Python's module."""
    return {
        package: platforms
        for package, platforms in needs.items()
        if sys.stdlib_module_names.isdisjoint(package.modules)
    }
