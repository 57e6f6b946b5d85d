"""Tests the warnings that a master prints if hosts with different systems will run its jobs.

Some file names are invalid on Windows.  Floating-point results may also differ between systems in
the last bit, so that the outputs of a quorum may not agree.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from boinc_project.place import private_key
from boinc_project.quorum_harness import harness
from runs.masters import Workdir
from servers.contract import BoincHarness
from servers.served_masters import install_keys, serve, stop

from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.master.calls import CallRegistrar
from pyboinc.master.reporting.notes import invalid_on_windows, notes_on_hosts
from pyboinc.shipping import app_versions as versions
from pyboinc.shipping.app_versions import version_xml
from pyboinc.shipping.archive import signing

__all__ = ["harness"]  # a fixture

WINDOWS = "windows_x86_64"
LINUX = "x86_64-pc-linux-gnu"


def test_file_names_invalid_on_windows_are_detected() -> None:
    names = ["at 12:30.csv", "Nul.txt", "console.txt", "data/Power.csv", "data/power.csv"]
    expected = ["'at 12:30.csv'", "'Nul.txt'", "'data/power.csv' beside 'data/Power.csv'"]
    assert list(invalid_on_windows(names)) == expected


def add_app_versions(workdir: Workdir, *platforms: str) -> None:
    """Add an app version for each platform to *workdir*; they trust the key in key.pem."""
    install_keys(workdir / ".pyboinc/local")
    key = private_key()
    signing.save(key, workdir / "key.pem")
    for platform in platforms:
        version = versions.AppVersion("pyboinc", "1.0", platform, signing.public_key(key))
        files = {version.name: b"", "version.xml": version_xml(version, version.name)}
        versions.write_version(version, workdir.path, files)


def create_workdir(path: Path, types: str = "") -> Workdir:
    """Create a job directory with one job, whose slave needs a file that Windows can't store.

    The file is aux.csv: Windows reserves the name AUX for a device.  *types* is ``app_types.py``.
    """
    program = (
        "from pyboinc import *\ntotal = []\n"
        "pyboinc_master(lambda: pyboinc_call('app_slave.py', 7), total.append)\nprint(total)\n"
    )
    slave = (
        "from pyboinc import *\nopen('aux.csv')\npyboinc_return_output(pyboinc_get_input() ** 2)"
    )
    files = {"app_slave.py": slave, "aux.csv": "", "app_types.py": types, "app_master.py": program}
    return Workdir(path, files)


SERVER_FLAGS = ("--workers=2", "--hosts=2", "--signing-key=key.pem")
FILE_NAME_WARNING = "called 'aux.csv'"
QUORUM_WARNING = "all come from hosts with one system (Linux or Windows)"


@pytest.mark.parametrize(
    ("platforms", "types", "expected"),
    [
        ([WINDOWS, LINUX], "", [FILE_NAME_WARNING, QUORUM_WARNING]),
        (
            [WINDOWS, LINUX],
            "from pyboinc import close_to\ncompare = close_to()",
            [FILE_NAME_WARNING],
        ),
        ([LINUX, "aarch64-unknown-linux-gnu"], "", []),
    ],
)
def test_master_warns_of_mixed_hosts_before_first_job(
    tmp_path: Path, platforms: list[str], types: str, expected: list[str]
) -> None:
    workdir = create_workdir(tmp_path / "job", types)
    add_app_versions(workdir, *platforms)
    run = workdir.run("--serve=127.0.0.1:0", *SERVER_FLAGS, "--quorum=2")
    assert run.stdout == "[49]\n"
    notes = [line for line in run.stderr.splitlines() if "Windows" in line]
    assert [text in line for text, line in zip(expected, notes, strict=True)] == [True] * len(
        expected
    )
    # The warnings come before the job is reported as handled ("1 of 1").
    assert run.stderr.rindex("Windows" if expected else "new batch") < run.stderr.index("1 of 1")


def test_platform_warning_appears_only_for_served_project(tmp_path: Path) -> None:
    workdir = create_workdir(tmp_path / "job")
    add_app_versions(workdir, WINDOWS, LINUX)
    plain_command = (sys.executable, "app_master.py")
    assert "Windows" not in workdir.run("--workers=1", command=plain_command).stderr
    server, _ = serve(workdir, *SERVER_FLAGS)
    assert FILE_NAME_WARNING in workdir.run("--fresh", command=plain_command).stderr
    stop(server)


def test_mixed_platform_quorum_warning_suggests_two_fixes(tmp_path: Path) -> None:
    """By default, a BOINC project may send the instances of one job to different platforms."""

    class Project:
        may_mix_platforms = True

        def platforms(self) -> tuple[list[str], bool]:
            return [WINDOWS, LINUX], self.may_mix_platforms

    project = Project()
    directory = JobDirectory(tmp_path)
    calls = CallRegistrar(directory, ())
    # The last argument is the quorum.
    (line,) = notes_on_hosts(project, calls, directory, 2)  # type: ignore[arg-type]
    assert "close_to() to app_types.py, or let the project send all instances" in line
    assert list(notes_on_hosts(project, calls, directory, 1)) == []  # type: ignore[arg-type]


def test_project_reports_platforms_and_whether_they_mix(harness: BoincHarness) -> None:
    """With BOINC's ``homogeneous_app_version``, all instances of a job get the same version."""
    project = harness.project
    project.set_up(validator="script")
    harness.call(1)
    harness.open()
    for number, (name, deprecated) in enumerate([(WINDOWS, 0), (LINUX, 0), ("old", 1)], 70):
        project.execute("insert into platform values (%s, %s)", number, name)
        project.execute(
            "insert into app_version (appid, version_num, platformid, deprecated, plan_class) "
            "values (1, 100, %s, %s, '')",
            number,
            deprecated,
        )
    platforms, may_mix_platforms = harness.backend.platforms()  # type: ignore[attr-defined]
    assert (sorted(platforms), may_mix_platforms) == ([WINDOWS, LINUX], True)
    project.execute("update app set homogeneous_app_version=1")
    assert harness.backend.platforms()[1] is False  # type: ignore[attr-defined]
