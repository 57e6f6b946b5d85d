"""``pyboinc build``: builds the app versions that a BOINC server sends to volunteers.

An app version normally bundles its own Python.  A *small* one uses the volunteer's ``python3``.
"""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from pyboinc.app import signing, versions
from pyboinc.app.versions import python_form
from pyboinc.app.versions.runtimes import TARGETS, DownloadFailed
from pyboinc.app.versions.self_contained import Builder
from pyboinc.backends.boinc.project import setup_command
from pyboinc.cli.keygen import PUBLIC_KEY_FILE
from pyboinc.cli.options import echo
from pyboinc.errors import ConfigurationError
from pyboinc.log import say
from pyboinc.printed import shell_quote
from pyboinc.slave.archive import key_id
from pyboinc.typed.spelling import suggest_name

ALL_PLATFORMS = "all"

MIRROR_VARIABLE = "UV_PYTHON_INSTALL_MIRROR"
"""The variable that uv reads; users who can't reach GitHub may already have set it."""

_MIRROR_ADVICE = "name a mirror or a folder that has it (--mirror, or UV_PYTHON_INSTALL_MIRROR)"


@click.command(short_help="Build what volunteers' computers run.")
@click.option(
    "--public-key",
    "key_file",
    default=PUBLIC_KEY_FILE,
    show_default=True,
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=Path),
    help="The project's public key, from pyboinc keygen: nothing else is run.",
)
@click.option(
    "--platform",
    "platforms",
    multiple=True,
    metavar="PLATFORM",
    help="For this platform, by BOINC's name (windows_x86_64); may be repeated. Else for all.",
)
@click.option(
    "--with",
    "packages",
    multiple=True,
    metavar="PACKAGE",
    help="Put PACKAGE (numpy, numpy==2.2.0) into it, too; may be repeated.",
)
@click.option(
    "--self-contained",
    is_flag=True,
    help="Only versions that bring their own Python, as those for most platforms do anyway.",
)
@click.option(
    "--python3",
    "small",
    is_flag=True,
    help="Small versions that the volunteer's own python3 runs: Linux and macOS, no packages.",
)
@click.option(
    "--mirror",
    metavar="URL|DIR",
    default="",
    envvar=MIRROR_VARIABLE,
    help="Where to get CPython from, if not from python-build-standalone's releases at GitHub.",
)
@click.option("--app", default="pyboinc", show_default=True, help="The app's name in the project.")
@click.option("--version", default="1.0", show_default=True, help="Never the same twice.")
@click.option(
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    default=".",
    help="Where apps/ is made: the project's directory, or this one.",
)
def command(
    key_file: Path,
    platforms: Sequence[str],
    packages: Sequence[str],
    self_contained: bool,
    small: bool,
    mirror: str,
    app: str,
    version: str,
    output: Path,
) -> None:
    """Build app versions into apps/APP/VERSION/PLATFORM, for pyboinc setup.

    One for each platform, all on this computer: each with its own Python, which is fetched once.
    """
    if not key_file.exists():
        raise ConfigurationError(
            f"there is no public key {key_file}: make it with pyboinc keygen, or name the "
            "project's with --public-key FILE"
        )
    must_bundle_python = self_contained or bool(packages)
    if small and must_bundle_python:
        raise ConfigurationError(
            "--python3 versions are run by the volunteer's Python, with the packages that it has: "
            "leave out --python3, or --with and --self-contained"
        )
    public_key = signing.read_public_key(key_file)
    names = _platforms_to_build(platforms, small, must_bundle_python)
    app_versions = [versions.app_version(app, version, name, public_key) for name in names]
    download_error = None
    try:
        if not small:
            build(app_versions, output, packages, mirror)
    except DownloadFailed as error:
        if must_bundle_python or ALL_PLATFORMS in platforms or versions.WINDOWS in platforms:
            raise ConfigurationError(
                f"{error}: {_MIRROR_ADVICE}, or build small ones (--python3)"
            ) from None
        download_error = error
    if small or download_error:
        for app_version in app_versions:
            if app_version.platform != versions.WINDOWS:  # Windows has no python3
                _build_small(app_version, output)
    echo(f"They run what the key {key_id(public_key)} has signed, and nothing else.")
    setup = f"{setup_command(Path('PROJECT_DIR'), app)} --apps {shell_quote(output)}"
    echo(f"To add them to a project, on its server: {setup}")
    if download_error:
        say(
            f"{download_error}, so these are small versions for Linux and macOS, which the "
            "volunteers' own python3 runs; Windows has none. To bring Python along, "
            f"{_MIRROR_ADVICE}, and give the next --version"
        )


def build(
    app_versions: Sequence[versions.AppVersion], output: Path, packages: Sequence[str], mirror: str
) -> None:
    """Build *app_versions* under *output*, bundling Python wherever the platform has a build.

    If a download fails, :class:`DownloadFailed` is raised before anything is written.
    """
    with tempfile.TemporaryDirectory(prefix="pyboinc-build-") as scratch:
        builder = Builder(Path(scratch), packages, mirror)
        builder.fetch(version.platform for version in app_versions if version.platform in TARGETS)
        for app_version in app_versions:
            if app_version.platform in TARGETS:
                _write_and_list(app_version, output, *builder.build(app_version))
            else:
                _build_small(app_version, output)


def _build_small(app_version: versions.AppVersion, output: Path) -> None:
    files = python_form.build(app_version)
    _write_and_list(app_version, output, files, "run by the volunteer's python3")


def _write_and_list(
    app_version: versions.AppVersion, output: Path, files: Mapping[str, bytes], description: str
) -> None:
    """Write the *files* of an app version below *output*, and print their names and sizes."""
    is_new = versions.place(app_version, output, files)
    echo(f"{app_version.directory(output)} {description}{'' if is_new else ' (as it was)'}")
    for name, data in files.items():
        echo(f"  {len(data):>11,} {name}")


def _platforms_to_build(
    requested: Sequence[str], small: bool, must_bundle_python: bool
) -> list[str]:
    """Validate the *requested* platforms; default to all that support this kind of version."""
    if small:
        possible = [name for name in versions.PLATFORMS if name != versions.WINDOWS]
    elif must_bundle_python:
        possible = [name for name in versions.PLATFORMS if name in TARGETS]
    else:
        possible = list(versions.PLATFORMS)
    if not requested or ALL_PLATFORMS in requested:
        return possible
    for platform in requested:
        if platform not in versions.PLATFORMS:
            hint = suggest_name(platform, [*versions.PLATFORMS, ALL_PLATFORMS])
            raise ConfigurationError(f"there is no platform {platform}: {hint}")
        if platform not in possible and small:
            raise ConfigurationError(
                f"{platform} has no python3 that could run a small version: leave out --python3"
            )
        if platform not in possible:
            raise ConfigurationError(
                f"there is no Python for {platform} to bring along, only a small version for that "
                "of the volunteer (--python3)"
            )
    return list(dict.fromkeys(requested))
