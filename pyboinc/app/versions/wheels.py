"""Uses pip to download the wheels that are bundled for volunteers, for each BOINC platform.

Every platform gets the same version of a package, because hosts with different versions may compute
different results.  The locally installed version is preferred.  pip verifies the downloads against
the digests in the package index.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.metadata import distributions, packages_distributions
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.versions.runtimes import PYTHON_HERE, Archive
from pyboinc.errors import ConfigurationError


def _manylinux_tags(machine: str) -> list[str]:
    tags = [f"manylinux_2_{minor}_{machine}" for minor in range(17, 40)]
    return [tags[0], f"manylinux2014_{machine}", *tags[1:]]


_MACOS_VERSIONS = ("10_15", "11_0", "12_0", "13_0", "14_0")

_TAGS = {
    "windows_x86_64": ["win_amd64"],
    "x86_64-pc-linux-gnu": _manylinux_tags("x86_64"),
    "aarch64-unknown-linux-gnu": _manylinux_tags("aarch64"),
    "arm64-apple-darwin": [f"macosx_{version}_arm64" for version in _MACOS_VERSIONS[1:]],
    "x86_64-apple-darwin": [f"macosx_{version}_x86_64" for version in _MACOS_VERSIONS],
}
"""The tags of wheels that run on each platform, from the oldest system to the newest.

A wheel with the first tag runs wherever the platform's Python does.
"""

_SYSTEMS = {
    "windows_x86_64": ("nt", "win32", "Windows", "AMD64"),
    "x86_64-pc-linux-gnu": ("posix", "linux", "Linux", "x86_64"),
    "aarch64-unknown-linux-gnu": ("posix", "linux", "Linux", "aarch64"),
    "arm64-apple-darwin": ("posix", "darwin", "Darwin", "arm64"),
    "x86_64-apple-darwin": ("posix", "darwin", "Darwin", "x86_64"),
}
"""``os.name``, ``sys.platform``, ``platform.system()`` and ``platform.machine()``, by platform."""

# pip can select wheels for another platform, but it always evaluates dependency markers, such as
# "colorama; sys_platform == 'win32'", for the local one.  No option changes that, so this script
# patches pip's marker environment before running pip.
_PIP_SCRIPT = """\
import json, sys
from pip._vendor.packaging import markers
target = json.loads(sys.argv.pop(1))
markers.default_environment = lambda: dict(target)
from pip._internal.cli.main import main
sys.exit(main())
"""

_WHEEL_NAME_PATTERN = re.compile(
    r"([^-]+)-([^-+]+)(?:\+[^-]+)?(?:-[0-9][^-]*)?-[^-]+-[^-]+-([^-]+)\.whl"
)
"""Captures the name, version and platform tags in a wheel's file name."""

_VERSION_PATTERN = re.compile(r"[0-9]+(\.[0-9]+)*((a|b|rc|\.post|\.dev)[0-9]+)*", re.ASCII)
_REQUIREMENT_PATTERN = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]*)\s*(.*)", re.ASCII)

_BUILD_SUFFIXES = (".a", ".c", ".h", ".hpp", ".lib", ".pxd", ".pyx")
"""Suffixes of build-time files, which are dropped.  Any other file may be read at run time: astropy
imports its tests, and scikit-image reads its ``.pyi`` files."""


class _WheelName(NamedTuple):
    name: str
    version: str
    tags: str


@dataclass(frozen=True, slots=True)
class Packages:
    """The packages for one platform: the version of each distribution, and all files."""

    versions: Mapping[str, str]
    #: path in site-packages -> content
    files: Mapping[str, bytes]
    #: the oldest system that they all run on, such as "glibc 2.17"; empty for Windows
    oldest_system: str


class Wheels:
    """Fetches the packages *names*, and those that they need, for every platform.

    The wheels are kept in the folder *scratch*.
    """

    def __init__(self, names: Sequence[str], scratch: Path) -> None:
        self._requirements = [_requirement(name) for name in names]
        #: the newest version of each distribution that is allowed on any platform
        self._max_versions = _installed_versions()
        self._scratch = scratch

    def fetch(self, pythons: Mapping[str, Archive]) -> None:
        """Fetch the packages for each platform, in the same versions for all.

        If a platform only has an older version of a package, that version becomes the upper bound,
        and the other platforms are fetched again until all agree.
        """
        fetched: dict[str, dict[str, str]] = {}
        pending = list(pythons) if self._requirements else []
        while pending:
            for platform in pending:
                error = self._download(platform, pythons[platform])
                if error and not fetched:  # the installed versions may predate all suitable wheels
                    self._max_versions.clear()
                    error = self._download(platform, pythons[platform])
                if error:
                    raise ConfigurationError(self._no_wheels_message(platform, error, fetched))
                fetched[platform] = {
                    wheel.name: wheel.version for wheel in self._parse_names(platform)
                }
                self._max_versions |= fetched[platform]
            pending = [
                platform
                for platform, versions in fetched.items()
                if any(self._max_versions[name] != version for name, version in versions.items())
            ]

    def _no_wheels_message(self, platform: str, error: str, others: Mapping[str, object]) -> str:
        """Return the error message for packages that have no wheels for *platform*."""
        if others:
            error = f"none as old as those for {', '.join(others)}"
        return (
            f"--with {' '.join(self._requirements)}: pip finds no wheels for {platform} and Python "
            f"{PYTHON_HERE}: {error}. Name another version (--with numpy==2.2.0), or with "
            "--platform only those that have them"
        )

    def packages(self, platform: str) -> Packages:
        """Return the unpacked packages that :meth:`fetch` downloaded for *platform*."""
        names = self._parse_names(platform)
        return Packages(
            {wheel.name: wheel.version for wheel in names},
            {path: data for wheel in self._wheels(platform) for path, data in _unpacked(wheel)},
            _oldest_system(platform, [wheel.tags for wheel in names]),
        )

    def _wheels(self, platform: str) -> list[Path]:
        return sorted((self._scratch / platform).glob("*.whl"))

    def _parse_names(self, platform: str) -> list[_WheelName]:
        matches = [_WHEEL_NAME_PATTERN.fullmatch(wheel.name) for wheel in self._wheels(platform)]
        return [_WheelName(*match.groups()) for match in matches if match]

    def _download(self, platform: str, python: Archive) -> str | None:
        """Download the wheels for *platform*; return pip's error message, or None on success."""
        folder = self._scratch / platform
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        constraints = folder / "constraints.txt"
        lines = [f"{name}<={version}\n" for name, version in self._max_versions.items()]
        constraints.write_text("".join(lines))
        command = ["download", *self._requirements, "--dest", str(folder)]
        command += ["--constraint", str(constraints)]
        command += ["--only-binary=:all:", "--retries=2", "--quiet", "--disable-pip-version-check"]
        command += ["--implementation", "cp", "--python-version", python.version]
        command += [word for tag in _TAGS[platform] for word in ("--platform", tag)]
        markers = json.dumps(_marker_environment(platform, python))
        command = [sys.executable, "-P", "-c", _PIP_SCRIPT, markers, *command]
        process = subprocess.run(
            command, capture_output=True, text=True, errors="replace", check=False
        )
        if process.returncode == 0:
            return None
        lines = process.stderr.strip().splitlines() or ["pip failed"]
        if "connection broken by" in process.stderr:
            raise ConfigurationError(
                f"--with {' '.join(self._requirements)}: the package index can not be reached; "
                "check the network and pip's settings"
            )
        return next((line for line in lines if line.startswith("ERROR: ")), lines[-1])


def _requirement(name: str) -> str:
    """Return the pip requirement for *name*, translating an import name to its distribution."""
    match = _REQUIREMENT_PATTERN.fullmatch(name.strip())
    if match is None:
        raise ConfigurationError(f"--with {name}: a package's name is expected, as in --with numpy")
    package, rest = match.groups()
    return packages_distributions().get(package, [package])[0] + rest


def _installed_versions() -> dict[str, str]:
    """Return the locally installed versions, which the user's code was tested with."""
    # An interrupted pip leaves behind distributions that have no version.
    versions = {package.name: package.version or "" for package in distributions()}
    public = {name: version.partition("+")[0] for name, version in versions.items()}  # no "+cpu"
    return {name: number for name, number in public.items() if _VERSION_PATTERN.fullmatch(number)}


def _marker_environment(platform: str, python: Archive) -> dict[str, str]:
    """Return the values of the dependency markers (PEP 508) for *platform*."""
    os_name, sys_platform, system, machine = _SYSTEMS[platform]
    return {
        "implementation_name": "cpython",
        "implementation_version": python.version,
        "os_name": os_name,
        "platform_machine": machine,
        "platform_python_implementation": "CPython",
        "platform_release": "",
        "platform_system": system,
        "platform_version": "",
        "python_full_version": python.version,
        "python_version": PYTHON_HERE,
        "sys_platform": sys_platform,
    }


def _unpacked(wheel: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the site-packages path and content of each file in *wheel* that a job may need."""
    with zipfile.ZipFile(wheel) as files:
        for member in files.namelist():
            # NAME.data holds files for other locations, such as scripts; keep only its libraries.
            path = re.sub(r"^[^/]+\.data/(purelib|platlib)/", "", member)
            is_library = not path.partition("/")[0].endswith(".data")
            if is_library and not path.endswith(("/", *_BUILD_SUFFIXES)):
                yield path, files.read(member)


def _oldest_system(platform: str, wheel_tags: Iterable[str]) -> str:
    """Return the oldest system that can run all wheels, given the platform tags of each."""
    tags_by_age = _TAGS[platform]
    required_index = 0
    for tags in wheel_tags:
        indexes = [tags_by_age.index(tag) for tag in tags.split(".") if tag in tags_by_age]
        required_index = max(required_index, min(indexes, default=0))
    required_tag = tags_by_age[required_index].replace("manylinux2014", "manylinux_2_17")
    if required_tag.startswith("win"):
        return ""
    system, major, minor, *_ = required_tag.split("_")
    name = "glibc" if system == "manylinux" else "macOS"
    return f"{name} {major}.{minor}".removesuffix(".0")
