"""Builds app versions that bundle their own Python and packages, for any target platform."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from pyboinc.app.versions import WINDOWS, AppVersion, unix, windows_exe
from pyboinc.app.versions.bytecode import add_pycache
from pyboinc.app.versions.manifest import version_xml
from pyboinc.app.versions.runtimes import Runtimes
from pyboinc.app.versions.wheels import Wheels


class Builder:
    """Builds app versions with the user's *packages* and a CPython, optionally from a *mirror*.

    *scratch* is an empty directory for temporary files.
    """

    def __init__(self, scratch: Path, packages: Sequence[str] = (), mirror: str = "") -> None:
        self._runtimes = Runtimes(mirror)
        self._wheels = Wheels(packages, scratch)

    def fetch(self, platforms: Iterable[str]) -> None:
        """Download Python and the packages for *platforms*."""
        pythons = {platform: self._runtimes.find_archive(platform) for platform in platforms}
        for archive in pythons.values():
            self._runtimes.fetch(archive)
        self._wheels.fetch(pythons)

    def build(self, version: AppVersion) -> tuple[dict[str, bytes], str]:
        """Return the files of *version* (name -> content), and a summary of what they bundle.

        :meth:`fetch` must have been called for its platform.
        """
        archive = self._runtimes.find_archive(version.platform)
        python = self._runtimes.read_files(archive)
        packages = self._wheels.packages(version.platform)
        modules = add_pycache(packages.files)
        if version.platform == WINDOWS:
            name = f"{version.name}.exe"
            program = windows_exe.build_exe(python, modules, version.public_key)
            files = {name: program, "version.xml": version_xml(version, name, (), modules)}
        else:
            files = unix.build(version, python, modules)
        contents = [f"Python {archive.version}"]
        contents += [f"{package} {number}" for package, number in packages.versions.items()]
        needs = f"; needs {packages.oldest_system} or newer" if packages.oldest_system else ""
        return files, f"with {', '.join(contents)}{needs}"
