"""Tests how ``pyboinc setup`` adds, replaces and retires app versions, and what doctor reports.

A *retired* version stays in the database, but is not sent to hosts.  The database stores version
1.0 as 100.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from boinc_project.project_directory import cached_key
from click.testing import Result
from runs.cli_apps import run_cli

from pyboinc.backends.boinc.project import Project
from pyboinc.server.scheduler.files import keys
from pyboinc.shipping.app_versions import (
    AppVersion,
    key_statement,
    slave_half,
    version_xml,
    write_version,
)
from pyboinc.shipping.archive import signing
from pyboinc.slave.archive import key_id

LINUX = "x86_64-pc-linux-gnu"
I686 = "i686-pc-linux-gnu"


class FreshProject:
    """A project before `pyboinc setup`, with a database and BOINC's key for signing files."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.stand_in = StandIn(path / "project", prepared=False)
        self.root = self.stand_in.root
        for name in ("private", "public"):
            (self.root / f"keys/code_sign_{name}").unlink()
        signer = keys.load_or_make_key(self.root / "keys/code_sign_private")
        (self.root / "keys/code_sign_public").write_text(signer.public)

    def key_file(self, name: str) -> Path:
        """Return a file with the PyBOINC public key called *name*."""
        path = self.path / name
        if not path.exists():
            path.write_text(cached_key(path.name))
        return path

    def build(
        self, key_name: str, version: str, *platforms: str, packages: tuple[str, ...] = ()
    ) -> Path:
        """Write app versions like `pyboinc build`, but without a Python; return their directory."""
        output = self.path / f"{key_name}-{version}"
        for platform in platforms or (LINUX,):
            app_version = AppVersion(
                "pyboinc", version, platform, self.key_file(key_name).read_text()
            )
            files = [f"{name}/__init__.pyc" for name in packages]
            text = version_xml(app_version, app_version.name, (), files, packages)
            program = key_statement(app_version.public_key).encode()
            write_version(app_version, output, {app_version.name: program, "version.xml": text})
        return output

    def run_setup(self, *flags: object) -> Result:
        """Run ``pyboinc setup`` for this project, without being asked for confirmation."""
        return run_cli("setup", self.root, "--yes", *flags)

    def active_versions(self) -> list[str]:
        """Return the versions that are not retired, as "NUMBER PLATFORM"."""
        rows = self.stand_in.select(
            "select v.version_num, p.name from app_version v join platform p on p.id=v.platformid "
            "where not v.deprecated order by v.version_num, p.name"
        )
        return [f"{number} {name}" for number, name in rows]


@pytest.fixture
def project(tmp_path: Path) -> Iterator[FreshProject]:
    mariadb.require()
    fresh_project = FreshProject(tmp_path)
    yield fresh_project
    fresh_project.stand_in.close()


def test_new_key_after_removal_requires_new_version(project: FreshProject) -> None:
    """An app version contains the public key, and its number is part of its files' names.

    Hosts cache files by name, so with the same number they would keep the old key, and refuse every
    slave.
    """
    first = project.build("old", "1.0")
    flags = ("--apps", first, "--public-key", project.key_file("old"))
    result = project.run_setup(*flags)
    assert result.exit_code == 0, result.output
    assert project.active_versions() == [f"100 {LINUX}"]
    download = project.root / f"download/pyboinc_1.0_{LINUX}"
    assert download.exists()

    assert project.run_setup("--remove").exit_code == 0
    assert (project.active_versions(), download.exists()) == ([], False)

    other = ("--apps", project.build("new", "1.0"), "--public-key", project.key_file("new"))
    result = project.run_setup(*other)
    assert result.exit_code == 2
    assert "would never download these" in result.stderr
    assert "pyboinc build --version 1.1 " in result.stderr
    assert result.stderr.count(f"--public-key {project.key_file('new')}") == 2
    assert not (project.root / "pyboinc").exists(), "nothing was done"
    other = ("--apps", project.build("new", "1.1"), "--public-key", project.key_file("new"))
    assert project.run_setup(*other).exit_code == 0
    assert project.active_versions() == [f"101 {LINUX}"]


def test_removed_versions_can_be_added_again(project: FreshProject) -> None:
    flags = ("--apps", project.build("key", "1.0"), "--public-key", project.key_file("key"))
    assert project.run_setup(*flags).exit_code == 0
    assert project.run_setup("--remove").exit_code == 0
    result = project.run_setup(*flags)
    assert result.exit_code == 0, result.output
    assert project.active_versions() == [f"100 {LINUX}"]
    assert (project.root / f"download/pyboinc_1.0_{LINUX}").exists()
    assert "There is nothing to do." in project.run_setup(*flags).output


def test_version_that_drops_packages_is_rejected(project: FreshProject) -> None:
    flags = ("--public-key", project.key_file("key"), "--apps")
    assert (
        project.run_setup(*flags, project.build("key", "1.0", packages=("numpy",))).exit_code == 0
    )
    without = project.build("key", "1.1")
    result = project.run_setup(*flags, without)
    assert result.exit_code == 2
    assert f"1.1/{LINUX} lacks numpy, which 1.0/{LINUX} has" in result.stderr
    assert "--version 1.1 --output versions-project-1.1 --with numpy" in result.stderr
    assert project.run_setup(*flags, without, "--force").exit_code == 0
    assert project.active_versions() == [f"100 {LINUX}", f"101 {LINUX}"]


def test_platforms_without_new_packages_are_retired(project: FreshProject) -> None:
    """Version 1.1 adds numpy, but not for i686, whose hosts would fail every job that needs it."""
    flags = ("--public-key", project.key_file("key"), "--apps")
    assert project.run_setup(*flags, project.build("key", "1.0", LINUX, I686)).exit_code == 0
    result = project.run_setup(*flags, project.build("key", "1.1", packages=("numpy",)))
    assert result.exit_code == 0, result.output
    assert f"retire 1.0/{I686}  (newer versions have numpy" in result.output
    assert project.active_versions() == [f"100 {LINUX}", f"101 {LINUX}"]
    assert "There is nothing to do." in project.run_setup().output


def run_doctor(project: FreshProject) -> str:
    return run_cli("doctor", project.path, "--project", project.root).output


def test_prune_deletes_replaced_versions_once_no_job_needs_them(project: FreshProject) -> None:
    flags = ("--public-key", project.key_file("key"), "--apps")
    assert project.run_setup(*flags, project.build("key", "1.0", LINUX, I686)).exit_code == 0
    assert project.run_setup(*flags, project.build("key", "1.1")).exit_code == 0
    assert "--prune" in run_doctor(project)
    project.stand_in.execute("insert ignore into workunit (appid) select id from app")
    assert "1 jobs of the app pyboinc are not finished" in project.run_setup("--prune").stderr
    project.stand_in.execute("delete from workunit")
    assert project.run_setup("--prune", "--remove").exit_code == 2

    assert project.run_setup("--prune").exit_code == 0

    assert project.active_versions() == [f"100 {I686}", f"101 {LINUX}"]
    assert project.stand_in.downloads() == {f"pyboinc_1.0_{I686}", f"pyboinc_1.1_{LINUX}"}
    assert not (project.root / f"apps/pyboinc/1.0/{LINUX}").exists()
    for flags in ((), ("--prune",)):
        assert "There is nothing to do." in project.run_setup(*flags).output


def test_doctor_names_versions_of_another_release(
    project: FreshProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    built = project.build("key", "1.0", packages=("numpy",))
    assert (
        project.run_setup("--public-key", project.key_file("key"), "--apps", built).exit_code == 0
    )
    assert "another PyBOINC release" not in run_doctor(project)
    monkeypatch.setattr(slave_half, "source_files", lambda: {"pyboinc/new.py": b""})
    output = run_doctor(project)
    assert f"app versions of another PyBOINC release: 1.0/{LINUX}" in output
    assert "--version 1.1 --output versions-project-1.1 --with numpy" in output


def test_doctor_reports_wrong_key_and_missing_packages(project: FreshProject) -> None:
    key_file = project.key_file("key")
    flags = ("--public-key", key_file, "--apps", project.build("key", "1.0", LINUX, I686))
    assert project.run_setup(*flags).exit_code == 0
    assert (
        f"OK    volunteers run what the key {key_id(key_file.read_text())} has signed"
        in run_doctor(project)
    )

    # Register batch 7 as a master would.  The last line lists the packages that it imports.
    (project.root / "pyboinc/batches/7").write_text("/job/new\n/job\nnumpy\n")
    assert re.search(
        "FAIL  batch 7 imports numpy, which no app version has\n"
        "        to add that: pyboinc build --version 1.1 .* --with numpy ",
        run_doctor(project),
    )
    main = project.root / f"apps/pyboinc/1.0/{LINUX}/pyboinc_1.0_{LINUX}"
    main.write_text("as after a second `pyboinc build`, of another key")
    assert f"FAIL  1.0/{LINUX}: built with another key" in run_doctor(project)


def test_new_key_retires_every_version_of_the_old_key(project: FreshProject) -> None:
    flags = ("--public-key", project.key_file("old"), "--apps")
    assert project.run_setup(*flags, project.build("old", "1.0", LINUX, I686)).exit_code == 0
    assert project.run_setup(*flags, project.build("old", "1.1", LINUX, I686)).exit_code == 0
    built = project.build("new", "2.0")
    # Mix in versions with the old key, as if the user had built them all into one directory.
    for old in (project.path / "old-1.1", project.build("old", "1.2")):
        shutil.copytree(old, built, dirs_exist_ok=True)
    flags = ("--public-key", project.key_file("new"), "--apps", built, "--force")
    assert project.run_setup(*flags).exit_code == 0
    assert "There is nothing to do." in project.run_setup(*flags).output
    assert project.active_versions() == [f"200 {LINUX}"]
    assert "another key" not in run_doctor(project)

    project.stand_in.execute("update app_version set deprecated=0")
    assert f"1.2/{LINUX}: replaced, but still active and trusting another key" in run_doctor(
        project
    )

    (project.root / f"apps/pyboinc/1.0/{LINUX}/version.xml").unlink()
    assert f"cannot tell which key 1.0/{LINUX} trusts" in run_doctor(project)


def test_doctor_advises_deleting_a_server_key_only_if_it_was_replaced(
    project: FreshProject,
) -> None:
    """The *server key* is a private key for signing slaves that is kept on the project's server."""
    server_key = Project(project.root, "pyboinc").server_key_file
    assert project.run_setup("--public-key", project.key_file("key")).exit_code == 0
    key = signing.generate()
    signing.save(key, server_key, "")
    assert "delete it: the project uses another key now" in run_doctor(project)

    (project.root / "pyboinc/public_key").write_text(signing.public_key(key))
    assert "move it to another computer" in run_doctor(project)


def test_advised_version_has_the_packages_of_the_versions_in_use(project: FreshProject) -> None:
    """Version 2.0 is retired, so hosts get 1.0.  Like 1.0, its successor must bundle numpy."""
    flags = (
        "--public-key",
        project.key_file("old"),
        "--apps",
        project.build("old", "1.0", packages=("numpy",)),
    )
    assert project.run_setup(*flags).exit_code == 0
    flags = (
        "--public-key",
        project.key_file("new"),
        "--apps",
        project.build("new", "2.0"),
        "--force",
    )
    assert project.run_setup(*flags).exit_code == 0
    project.stand_in.execute("update app_version set deprecated=(version_num=200)")

    assert re.search(
        "to replace them: pyboinc build --version 2.1 .* --with numpy ", run_doctor(project)
    )
    assert (
        project.run_setup("--apps", project.build("new", "2.1", packages=("numpy",))).exit_code == 0
    )
