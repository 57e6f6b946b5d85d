"""Finds the installed packages that a program's jobs need, on each of a lab's platforms.

:mod:`pyboinc.lab.backend.package_sender` tells the lab about these packages, so that its computers
get the same versions as the user has.  Nothing is imported to find them.

A *package* here is an installed distribution, or a module that belongs to none, as after ``pip
install -e``.  RECORD is the file in which an installer lists the files of a distribution.

If an installer has not recorded its name, as with some of Debian's packages, a compiled package is
sent as it is to hosts of the same platform.  A dependency that only another platform needs comes in
the newest version that fits.
"""

from __future__ import annotations

import csv
import json
import mmap
import os
import re
import sys
import sysconfig
from base64 import urlsafe_b64encode
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256
from importlib.metadata import Distribution, distributions
from pathlib import Path
from platform import libc_ver, python_version
from typing import TYPE_CHECKING
from urllib.parse import urlsplit
from urllib.request import url2pathname

from pyboinc.shipping.analysis.imports import top_level_imports
from pyboinc.shipping.analysis.source_trees import SourceTree, is_compiled, locations_of
from pyboinc.shipping.app_versions.package_samples import sample_of
from pyboinc.shipping.app_versions.wheels import fingerprint, marker_environment, package_name
from pyboinc.slave.wheel_layout import PYTHON_SHEBANG, commands_in
from pyboinc.utils.introspection.user_code import is_users_file

if TYPE_CHECKING:
    from packaging.requirements import Requirement

_ALWAYS_AVAILABLE = frozenset(
    {"__main__", "pyboinc", "pyboinc_simulator", *sys.stdlib_module_names}
)
_GLIBC_SYMBOL_PATTERN = re.compile(rb"\0GLIBC_2\.([0-9]{1,2})[.\0]")
# What installers put in the place of "#!python": Python's path, or a shell script that runs it.
_SHEBANG_PATTERN = re.compile(rb"#!(/bin/sh\n'''exec' .*\n' '''|/\S*/python[^/\n]*)(?=\n)")
_THIS_PLATFORM_TAG = re.sub("[-.]", "_", sysconfig.get_platform())


@dataclass(eq=False)
class InstalledPackage:
    """A package that is installed on this computer.

    The keys of *files* are paths inside a wheel.  Each value is the file on disk, or its content.
    """

    name: str
    version: str
    files: dict[str, Path | bytes]
    #: the platform tags of the computers on which these files work
    tags: list[str]
    #: a hash of its RECORD, by which the lab recognizes the same package in a package index such as
    #: PyPI.  It is empty if the package was edited or did not come from an index; the lab then
    #: does not search an index for the package.
    fingerprint: str = ""
    #: set only if a package manager has compiled it; see :mod:`.package_samples`
    sample: dict[str, str] = field(default_factory=dict)
    requires: list[Requirement] = field(default_factory=list)
    #: the top-level modules that it needs, if its requirements do not declare them
    imports: set[str] = field(default_factory=set)
    #: the files of a source tree that are not sent, because they are hidden or may be secret
    withheld: list[str] = field(default_factory=list)
    #: the files that it has installed outside site-packages, such as scripts; like *files*
    outside_files: dict[str, Path] = field(default_factory=dict)

    @cached_property
    def modules(self) -> list[str]:
        names = {path.partition("/" if "/" in path else ".")[0] for path in self.files}
        return sorted(filter(str.isidentifier, names))


PackageNeeds = dict[InstalledPackage, dict[str, list[str]]]
"""For each package, the platforms that get it.  Each platform has a list of the package's
requirements that apply there but not here, and so are not installed on this computer."""


class InstalledPackages:
    """The packages that this process can import."""

    def __init__(self) -> None:
        self._packages: dict[str, InstalledPackage] = {}
        self._providers: dict[str, list[InstalledPackage]] = {}

    def is_missing(self, module: str) -> bool:
        return module not in sys.modules and not _locations_of(module)

    def can_send(self, module: str) -> bool:
        """Whether *module* and its dependencies are not tied to this computer, as conda's are.

        A lab may still find wheels for those that are, but only the lab can tell.
        """
        return all(package.tags for package in self.needed_on("x86_64-pc-linux-gnu", [module]))

    def needs(self, platforms: Iterable[str], modules: Collection[str]) -> PackageNeeds:
        """Like :meth:`needed_on`, for several *platforms*."""
        needs: PackageNeeds = {}
        for platform in platforms:
            for package, absent in self.needed_on(platform, modules).items():
                needs.setdefault(package, {})[platform] = absent
        return needs

    def needed_on(self, platform: str, modules: Iterable[str]) -> dict[InstalledPackage, list[str]]:
        """Return the packages that jobs need on *platform* in order to import *modules*.

        Each package is mapped to its requirements that apply on *platform* but not on this
        computer, and which are therefore not installed here.
        """
        environment = marker_environment(platform, python_version())
        needed: dict[InstalledPackage, list[str]] = {}
        # Each item is a package and one of its extras; "" stands for no extra.  The flag says
        # that only *platform* asks for that extra, so that its requirements are not installed.
        pending = [
            (package, "", False) for module in modules for package in self._providers_of(module)
        ]
        seen = set()
        while pending:
            item = pending.pop()
            package, extra, is_foreign_extra = item
            if item in seen:
                continue
            seen.add(item)
            absent = needed.setdefault(package, [])
            for imported in package.imports:
                pending += [(provider, "", False) for provider in self._providers_of(imported)]
            for requirement in package.requires:
                name = package_name(requirement.name)
                marker = requirement.marker
                if marker and not marker.evaluate({**environment, "extra": extra}):
                    continue
                local_extra = "" if is_foreign_extra else extra
                is_foreign = bool(marker and not marker.evaluate({"extra": local_extra}))
                extras = sorted(requirement.extras)
                if name in self.distributions:
                    pending += [(self.package(name), each, is_foreign) for each in ("", *extras)]
                elif is_foreign:
                    brackets = f"[{','.join(extras)}]" if extras else ""
                    text = f"{name}{brackets}{requirement.specifier}"
                    if text not in absent:
                        absent.append(text)
        return needed

    @cached_property
    def distributions(self) -> dict[str, Distribution]:
        """All but PyBOINC's own, by normalized name."""
        by_name: dict[str, Distribution] = {}
        for distribution in distributions():  # in the order of sys.path
            metadata = distribution.metadata
            # An interrupted pip may leave a distribution without these fields.
            if metadata and "Name" in metadata and "Version" in metadata:
                by_name.setdefault(package_name(metadata["Name"]), distribution)
        return {name: distribution for name, distribution in by_name.items() if name != "pyboinc"}

    @cached_property
    def records(self) -> dict[str, str]:
        """Each distribution's RECORD, with a newline in front so that every line follows one."""
        return {
            name: f"\n{_read_text(distribution, 'RECORD')}"
            for name, distribution in self.distributions.items()
        }

    def package(self, name: str) -> InstalledPackage:
        if name not in self._packages:
            self._packages[name] = _read_distribution(name, self.distributions[name])
        return self._packages[name]

    def _providers_of(self, module: str) -> list[InstalledPackage]:
        """Return the packages that provide a top-level *module*.

        There are several if it is a namespace package, such as ``google``.
        """
        if module not in self._providers:
            self._providers[module] = [
                package for path in _locations_of(module) for package in self._owners_of(path)
            ]
        return self._providers[module]

    def _owners_of(self, path: Path) -> list[InstalledPackage]:
        """Return the packages whose RECORD lists *path*.

        If there is none, the module at *path* counts as a package of its own.
        """
        from packaging.requirements import Requirement

        # How a line of RECORD begins if it lists this file, or a file in this directory.
        line = f"\n{path.name}{'/' if path.is_dir() else ','}"
        owners = [
            self.package(name)
            for name, record in self.records.items()
            if line in record and str(self.distributions[name].locate_file(path.name)) == str(path)
        ]
        if owners:
            return owners
        names = [
            name
            for name, distribution in self.distributions.items()
            if _seems_to_own_module(name, distribution, path)
        ]
        # The wheel that replaces a package manager's build has all of its modules.
        owners = [
            self.package(name)
            for name in names
            if self.package(name).sample and path in _modules_of(name, self.distributions[name])
        ]
        if owners:
            return owners
        package = _read_module(path)
        package.requires = list(map(Requirement, names))
        return [package]


def _locations_of(module: str) -> list[Path]:
    """Return the file or the directories of a top-level *module*, unless every job has it."""
    return [] if module in _ALWAYS_AVAILABLE else locations_of(module)


def _read_text(distribution: Distribution, name: str) -> str:
    return distribution.read_text(name) or ""


def _editable_source(distribution: Distribution) -> Path | None:
    origin = json.loads(_read_text(distribution, "direct_url.json") or "{}")  # PEP 610
    is_editable = origin.get("dir_info", {}).get("editable")
    return Path(url2pathname(urlsplit(origin["url"]).path)) if is_editable else None


def declared_modules(name: str, distribution: Distribution) -> set[str]:
    """Return the modules of the distribution *name* if its RECORD does not list them."""
    return set(_read_text(distribution, "top_level.txt").split() or [name.replace("-", "_")])


def _modules_of(name: str, distribution: Distribution) -> list[Path]:
    """Return the installed modules that a *distribution* without RECORD declares, beside it."""
    directory = Path(str(distribution.locate_file(""))).absolute()
    return [
        path
        for module in sorted(filter(str.isidentifier, declared_modules(name, distribution)))
        for path in _locations_of(module)
        if path.parent == directory and not is_users_file(str(path))
    ]


def _seems_to_own_module(name: str, distribution: Distribution, path: Path) -> bool:
    """Whether the module at *path* seems to belong to a *distribution* that doesn't list it."""
    if source := _editable_source(distribution):
        return path.resolve().is_relative_to(source.resolve())
    module = path.name.partition(".")[0]  # an extension module has several suffixes
    return not _read_text(distribution, "RECORD") and module in declared_modules(name, distribution)


def _read_distribution(name: str, distribution: Distribution) -> InstalledPackage:
    from packaging.requirements import InvalidRequirement, Requirement

    package = InstalledPackage(name, distribution.version, {}, ["any"])
    for text in distribution.requires or ():
        with suppress(InvalidRequirement):
            package.requires.append(Requirement(text))
    record = _read_text(distribution, "RECORD")
    # An editable distribution, or one without RECORD, does not list its modules.  Take only its
    # metadata; each of its modules becomes a separate package.
    if _editable_source(distribution) or not record:
        directory = f"{name.replace('-', '_')}-{package.version}.dist-info"
        metadata = _read_text(distribution, "METADATA") or _read_text(distribution, "PKG-INFO")
        package.files[f"{directory}/METADATA"] = metadata.encode()
        if entry_points := _read_text(distribution, "entry_points.txt"):
            package.files[f"{directory}/entry_points.txt"] = entry_points.encode()
        package.imports = declared_modules(name, distribution)
        # Package managers remove RECORD, so that pip can't uninstall their files.
        files: dict[str, Path] = {}
        for module in [] if record else _modules_of(name, distribution):
            files |= SourceTree.read(module).files
        if sample := _sample_if_compiled(files, distribution):
            package.files |= files
            package.tags = []
            package.sample = sample
        return package

    is_edited = False
    data_directory = f"{name.replace('-', '_')}-{package.version}.data"
    # Hosts make the scripts for entry points themselves.
    commands = {
        command for command, *_ in commands_in(_read_text(distribution, "entry_points.txt"))
    }
    root = Path(str(distribution.locate_file("")))
    for member, digest, size in filter(None, csv.reader(record.splitlines())):
        # direct_url.json belongs only to this installation.
        if member.endswith("/direct_url.json") or "/__pycache__/" in f"/{member}":
            continue
        path = root / member
        if not os.path.isfile(path):
            continue
        if not member.startswith(("../", "/")):
            package.files[member] = path
            is_edited |= member.endswith(".py") and not _matches_record(path, digest, size)
            continue
        below_prefix = re.sub(r"^(\.\./)+", "", member.removeprefix(sys.prefix)).lstrip("/")
        script = below_prefix.removeprefix("bin/")
        if script == below_prefix:
            package.outside_files[f"{data_directory}/data/{below_prefix}"] = path
        elif script not in commands:
            package.outside_files[f"{data_directory}/scripts/{script}"] = path
    wheel_info = _read_text(distribution, "WHEEL")
    tags = re.findall(r"^Tag: .*-(\S+)", wheel_info, re.MULTILINE)
    installer = _read_text(distribution, "INSTALLER").strip()
    is_from_wheel = installer not in ("conda", "debian", "rpm")
    package.tags = sorted({*".".join(tags).split(".")} - {"", "any"}) if is_from_wheel else []
    package.tags = package.tags or _tags_of(package.files, is_from_wheel)
    package.tags += _glibc_tags(package)
    if is_from_wheel and not is_edited and not _read_text(distribution, "direct_url.json"):
        package.fingerprint = fingerprint(record)
    # Debian and Arch name no installer.  No index accepts a wheel with a tag like linux_x86_64.
    is_systems = not installer and package.fingerprint and package.tags[0].startswith("linux_")
    # Hosts have the ordinary Python, which can't import what is built for a free-threaded one.
    is_free_threaded = package.fingerprint and re.search(r"-cp[0-9]+t-", wheel_info)
    if is_systems or is_free_threaded or not is_from_wheel:
        package.sample = _sample_if_compiled(package.files, distribution)
    return package


def _sample_if_compiled(
    files: Mapping[str, Path | bytes], distribution: Distribution
) -> dict[str, str]:
    """Return the sample of a package manager's package, unless its *files* work on any computer."""
    if not any(map(is_compiled, files)):
        return {}
    return sample_of(files, "".join(distribution.metadata.get_all("Summary") or ()))


def portable_script(content: bytes) -> bytes:
    """Return an installed script as it was in its wheel, without the path of this Python."""
    match = _SHEBANG_PATTERN.match(content)
    return PYTHON_SHEBANG + content[match.end() :] if match else content


def _glibc_tags(package: InstalledPackage) -> list[str]:
    """Return a tag with the glibc that *package* needs, if it was compiled on this computer.

    Such a package has a tag like linux_x86_64, which does not say.  Its binaries do: they name the
    version of each symbol that they use.
    """
    if len(package.tags) != 1 or not package.tags[0].startswith("linux_"):
        return []
    minors: set[int] = set()
    for name, path in package.files.items():
        if isinstance(path, Path) and is_compiled(name):
            with (
                suppress(OSError, ValueError),  # an empty file can't be mapped
                path.open("rb") as file,
                mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
            ):
                minors.update(map(int, _GLIBC_SYMBOL_PATTERN.findall(content)))
    # The package runs here, so a later version is only text.
    own = re.fullmatch(r"2\.([0-9]+).*", libc_ver()[1])
    minors = {minor for minor in minors if own and minor <= int(own[1])}
    return [f"manylinux_2_{max(minors)}{package.tags[0].removeprefix('linux')}"] if minors else []


def _matches_record(path: Path, digest: str, size: str) -> bool:
    """Whether a file has the *digest* and the *size* that its RECORD gives, if any."""
    if size not in ("", str(path.stat().st_size)):
        return False
    algorithm, _, expected = digest.partition("=")
    if algorithm != "sha256":
        return True
    actual = sha256(path.read_bytes()).digest()
    # The standard asks for Base64, but some build tools write hexadecimal digits.
    return expected.rstrip("=") in (urlsafe_b64encode(actual).decode().rstrip("="), actual.hex())


def _read_module(path: Path) -> InstalledPackage:
    """Return the package of a module's file or directory, which no installer has recorded."""
    files, withheld = SourceTree.read(path)
    is_user_code = is_users_file(str(path))
    package = InstalledPackage(
        path.name.partition(".")[0], "", {**files}, _tags_of(files, is_user_code)
    )
    package.tags += _glibc_tags(package)
    package.withheld = withheld
    if is_user_code:  # a source tree, which may not declare what it imports
        package.imports = {name for file in files.values() for name in top_level_imports(file)}
    return package


def _tags_of(paths: Iterable[str], is_self_contained: bool) -> list[str]:
    """Return the platform tags of the computers on which the files at *paths* work.

    Compiled files work on this platform at most, and on none unless they are self-contained:
    binaries from conda or from the system need libraries that other computers lack.
    """
    if not any(map(is_compiled, paths)):
        return ["any"]
    return [_THIS_PLATFORM_TAG] if is_self_contained else []
