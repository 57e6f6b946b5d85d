"""Tests that ``pyboinc doctor --project`` reports each problem of a BOINC project with its fix.

The project is a fake directory tree, built by the test helper ``make_project``.  Its config.xml
names a database called "none", with the password "open sesame".  A *fault* is a finding that must
be fixed.  The checks that need a database or a web server are stubbed out or disabled.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from boinc_project.project_directory import (
    DAEMONS,
    boinc_host_name,
    cached_key,
    copy_contents,
    make_project,
    put_program,
    snapshot_tree,
    start_project,
)
from runs.cli_apps import run_cli

from pyboinc.backends.boinc.batch_registration import BatchRegistration
from pyboinc.backends.boinc.checks.permissions import Barrier, User
from pyboinc.backends.boinc.configuration.app_versions import VersionId, VersionRow
from pyboinc.backends.boinc.setup import registration
from pyboinc.backends.boinc.setup.registration import AppRegistration
from pyboinc.cli.doctor import (
    permission_checks,
    privacy_checks,
    project_checks,
    web_checks,
    work_checks,
)
from pyboinc.cli.doctor.findings import DoctorFinding, DoctorStatus
from pyboinc.cli.doctor.project_checks import InspectedProject

pytestmark = pytest.mark.linux  # a BOINC project runs on Linux; its daemons are found in /proc

# What the database says about an app that is registered and has one version.
REGISTERED_APP = AppRegistration(
    True, frozenset({"linux"}), {VersionId(100, "linux"): VersionRow(False, "")}
)


PYBOINC_DAEMONS = ("pyboinc_validator", "pyboinc_assimilator", "pyboinc_policy")


class Crontab:
    """Stands in for the result of running `crontab -l`."""

    stdout = "*/5 * * * * cd /x && bin/start --cron\n"


PROGRAMS = (
    *DAEMONS,
    *PYBOINC_DAEMONS,
    "sample_trivial_validator",
    "script_validator",
    "script_assimilator",
)


@pytest.fixture
def daemon_pid() -> Iterator[int]:
    """The id of a running process whose command line contains the name of every daemon."""
    with subprocess.Popen(["sh", "-c", "read end", *PROGRAMS], stdin=subprocess.PIPE) as process:
        yield process.pid


@pytest.fixture(scope="module")
def template_project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project on which ``pyboinc setup`` has run.  Each test gets a copy of it."""
    workdir = tmp_path_factory.mktemp("example")
    root = start_project(make_project(workdir / "project"))
    (workdir / "key.pub").write_text(cached_key("first"))
    put_program(root / "bin/start", "#!/usr/bin/env sh\n")
    assert run_cli("setup", root, "--yes", "--public-key", workdir / "key.pub").exit_code == 0
    return root


@pytest.fixture
def project(
    template_project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, daemon_pid: int
) -> Path:
    """A healthy project: it is set up, and its daemons appear to be running."""
    root = tmp_path / "project"
    copy_contents(snapshot_tree(template_project), root, {str(template_project): str(root)})
    for name in (*DAEMONS, *PYBOINC_DAEMONS):
        pid_file(root, name).write_text(f"{daemon_pid}\n")
    monkeypatch.setattr(registration, "read_registration", lambda login, app: REGISTERED_APP)
    monkeypatch.setattr(project_checks, "check_account", lambda _: iter(()))
    checks = tuple(check for check in project_checks.CHECKS if check.__name__ != "check_account")
    monkeypatch.setattr(project_checks, "CHECKS", checks)
    monkeypatch.setattr(work_checks, "CHECKS", ())
    monkeypatch.setattr(web_checks, "CHECKS", ())
    monkeypatch.setattr(privacy_checks, "CHECKS", ())
    # Fake the crontab, so that the tests don't depend on this computer's.
    run = subprocess.run
    monkeypatch.setattr(
        subprocess,
        "run",
        lambda words, **options: Crontab if words[0] == "crontab" else run(words, **options),
    )
    return root


def pid_file(root: Path, name: str) -> Path:
    return root / f"pid_{boinc_host_name()}" / f"{name}.pid"


def run_checks(root: Path) -> list[DoctorFinding]:
    """Return the findings of the enabled checks for the project in *root*."""
    inspected = InspectedProject(root, "pyboinc")
    checks = project_checks.CHECKS + work_checks.CHECKS + permission_checks.CHECKS
    return [finding for check in checks for finding in check(inspected)]


def faults(findings: list[DoctorFinding]) -> list[DoctorFinding]:
    return [finding for finding in findings if finding.status is DoctorStatus.FAULT]


def test_healthy_project_passes(project: Path, tmp_path: Path) -> None:
    unchecked = run_cli("doctor", tmp_path, "--project", project)
    assert unchecked.exit_code == 0
    assert "?     the scheduler has not written a log yet" in unchecked.stdout
    assert unchecked.stdout.endswith("No problem was found, but 1 thing could not be checked.\n")
    (project / f"log_{boinc_host_name()}/scheduler.log").touch()
    result = run_cli("doctor", tmp_path, "--project", project)
    shown = result.stdout.splitlines()
    assert result.exit_code == 0, result.stdout
    assert shown[-1] == "All is well."
    assert all(line.startswith(("OK    ", "note  ", "        ")) for line in shown[:-1])
    for line in (
        f"OK    the project {project}, for the app pyboinc",
        "OK    sh is on PATH: for bin/start",
        "OK    daemons running: 6 of 6",
        "OK    pyboinc setup has nothing left to do",
        "OK    the database none lets nobody in",
        "OK    app versions: 1.0 linux",
        "OK    bin/start --cron is in your crontab",
        "note  no app version is for Windows, which most volunteers have",
        "note  BOINC's private key code_sign_private is stored on this server",
    ):
        assert line in shown
    assert "open sesame" not in result.stdout


@pytest.mark.parametrize("words", [["doctor", "--project"], ["setup"]])
def test_inaccessible_project_suggests_chmod(
    tmp_path: Path, words: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    project = make_project(tmp_path / "project")
    access = os.access
    read = Path.read_bytes

    def read_bytes(path: Path) -> bytes:
        if path.parent == project:
            raise PermissionError(13, "Permission denied", path)
        return read(path)

    monkeypatch.setattr(
        os, "access", lambda path, mode: Path(path) != project and access(path, mode)
    )
    monkeypatch.setattr(Path, "read_bytes", read_bytes)
    result = run_cli(*words, project)
    assert result.exit_code == 2
    assert f"chmod go+x {project}" in result.output


def test_advice_hides_the_password_in_backups_too(project: Path) -> None:
    inspected = InspectedProject(project, "pyboinc")
    (backup,) = project.glob("config.xml.before-pyboinc-*")
    (project / "config.xml").chmod(0o640)
    (note,) = permission_checks.check_password(inspected)
    assert backup.name in note.text

    (project / "config.xml").chmod(0o644)
    (note,) = permission_checks.check_password(inspected)
    os.system(note.remedy.partition(": ")[2])
    assert [path.stat().st_mode & 0o004 for path in project.glob("config.xml*")] == [0, 0]
    assert list(permission_checks.check_password(inspected)) == []


def test_missing_or_broken_config_xml_is_reported(tmp_path: Path) -> None:
    result = run_cli("doctor", "--project", tmp_path)
    assert result.exit_code == 2
    assert "is not a BOINC project: it has no config.xml" in result.stdout
    assert result.stdout.endswith("1 problem to fix.\n")
    assert "has no config.xml" in run_cli("doctor", "--project", tmp_path / "none").stdout
    (tmp_path / "config.xml").write_text("<boinc>")
    assert "config.xml can not be read" in run_cli("doctor", "--project", tmp_path).stdout


# Each function below damages a project, or returns a function that does.
def replacing(name: str, old: str, new: str) -> Callable[[Path], None]:
    """Return a function that replaces *old* with *new* in a project's file *name*."""

    def damage(root: Path) -> None:
        text = (root / name).read_text()
        assert old in text
        (root / name).write_text(text.replace(old, new))

    return damage


def removing(name: str) -> Callable[[Path], None]:
    def damage(root: Path) -> None:
        path = root / name.format(host=boinc_host_name())
        shutil.rmtree(path) if path.is_dir() else path.unlink()

    return damage


def setting_mode(name: str, number: int) -> Callable[[Path], None]:
    def damage(root: Path) -> None:
        (root / name).mkdir(exist_ok=True)
        (root / name).chmod(number)

    return damage


def creating(name: str) -> Callable[[Path], None]:
    return lambda root: (root / name).touch()


def crash_assimilator(root: Path) -> None:
    # No process has this ID: it is above Linux's maximum.
    pid_file(root, "pyboinc_assimilator").write_text(f"{2**22 + 1}\n")
    log = root / f"log_{boinc_host_name()}" / "pyboinc_assimilator.log"
    log.write_text("begun\nhandler error 256; exiting\n\n")


def break_shebang(root: Path) -> None:
    put_program(root / "bin/start", "#!/usr/bin/env python-that-is-not-there\n")


def break_validator_interpreter(root: Path) -> None:
    path = root / "bin/pyboinc_validate"
    path.write_text(re.sub("^python=.*", "python='/no where/python'", path.read_text(), flags=re.M))


SETUP = "pyboinc setup"
replacing_in_config = partial(replacing, "config.xml")
replacing_in_template = partial(replacing, "templates/pyboinc_out")

NEEDS = "not as PyBOINC needs it: "
# Each case has a function that damages the project, and parts of the expected text and remedy.
PROBLEMS = [
    (
        replacing_in_config("<one_result_per_host_per_wu>1</one_result_per_host_per_wu>", ""),
        "config.xml",
        SETUP,
    ),
    (break_shebang, "python-that-is-not-there is not on PATH: for bin/start", "install it"),
    (
        replacing_in_config("<cmd>feeder -d 3 --purge_stale 1</cmd>", "<cmd>x</cmd>"),
        "no feeder in config.xml",
        "",
    ),
    (replacing_in_config(" --purge_stale 1", ""), f"{NEEDS}config.xml", SETUP),
    (replacing_in_config("script_assimilator -d", "x -d"), f"{NEEDS}config.xml", SETUP),
    (replacing_in_config("--script pyboinc_a", "--script a"), "cannot prepare", "remove it"),
    (removing("pid_{host}/feeder.pid"), "not running: feeder", "no log yet"),
    (
        crash_assimilator,
        "not running: script_assimilator --app pyboinc",
        "ends with: handler error 256;",
    ),
    (
        replacing_in_config("<cmd>antique_file_deleter -d 2</cmd>", "<cmd>db_purge -d 2</cmd>"),
        "db_purge -d 2 may purge jobs",
        "add --batch to its <cmd>",
    ),
    (
        replacing_in_config(
            "<cmd>file_deleter -d 3 </cmd>",
            "<cmd>file_deleter</cmd></daemon><daemon><cmd>db_purge --min_age_days 1</cmd>",
        ),
        "db_purge --min_age_days 1 may purge",
        "--min_age_days 60",
    ),
    (creating("stop_daemons"), "stop_daemons is there: its daemons end", "bin/start"),
    (creating("stop_sched"), "stop_sched is there: volunteers get no jobs", "bin/start"),
    (removing("bin/pyboinc_assimilate"), f"{NEEDS}bin/pyboinc_assimilate", SETUP),
    (replacing("bin/pyboinc_assimilate", "kept", "lost"), f"{NEEDS}bin/pyboinc_assimilate", SETUP),
    (break_validator_interpreter, f"{NEEDS}bin/pyboinc_validate", SETUP),
    (removing("templates/pyboinc_out"), f"{NEEDS}templates/pyboinc_out", SETUP),
    (replacing_in_template("<OUTFILE_0/>", "<OUTFILE_0 />"), "cannot prepare", "--force"),
    (
        lambda root: (root / "keys/code_sign_private").chmod(0o640),
        f"{NEEDS}keys/code_sign_private",
        SETUP,
    ),
    (removing("keys/code_sign_public"), "keys/code_sign_public", "make_project"),
    (removing("pyboinc/public_key"), "no public key of PyBOINC", "pyboinc keygen"),
    (replacing("pyboinc/public_key", "pyboinc", "other"), "cannot be used", "PyBOINC public key"),
    (removing("pyboinc/kept"), f"{NEEDS}pyboinc/kept", SETUP),
    (setting_mode("pyboinc/batches", 0o755), f"{NEEDS}pyboinc/batches", SETUP),
    (setting_mode("upload", 0o705), f"{NEEDS}upload", SETUP),
    (setting_mode(f"log_{boinc_host_name()}", 0o705), f"{NEEDS}log_", SETUP),
]


@pytest.mark.parametrize(
    ("damage", "text", "remedy"), PROBLEMS, ids=[text for _, text, _ in PROBLEMS]
)
def test_each_problem_is_reported_with_its_fix(
    project: Path, damage: Callable[[Path], None], text: str, remedy: str
) -> None:
    damage(project)
    findings = faults(run_checks(project))
    assert [finding for finding in findings if text in finding.text and remedy in finding.remedy], (
        findings
    )
    assert len(findings) <= 3, findings


def test_copied_or_moved_project_is_reported(project: Path, tmp_path: Path) -> None:
    """config.xml contains absolute paths, which still point to the original project.

    The daemons there would know nothing of a batch in the copy, and would drop its outputs.
    """
    other = tmp_path / "other"
    shutil.copytree(project, other)
    (copied,) = [
        finding for finding in faults(run_checks(other)) if "belongs to the project" in finding.text
    ]
    assert str(project) in copied.text and f"replace {project} with {other}" in copied.remedy
    copy = run_cli("setup", other, "--yes")
    assert (copy.exit_code, copy.stderr) == (2, f"pyboinc: {copied.text}; {copied.remedy}\n")

    shutil.rmtree(project)
    (moved,) = [finding for finding in faults(run_checks(other)) if "is gone" in finding.text]
    assert f"replace {project} with {other}" in moved.remedy
    (other / "config.xml").write_text(
        (other / "config.xml").read_text().replace(str(project), str(other))
    )
    assert faults(run_checks(other)) == []


def test_symlinked_project_is_not_mistaken_for_copy(project: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(project)
    assert faults(run_checks(tmp_path / "link")) == []


def test_disabled_daemon_is_reported_as_note(project: Path) -> None:
    replacing("config.xml", "<output>pyboinc_v", "<disabled>1</disabled><output>pyboinc_v")(project)
    pid_file(project, "pyboinc_validator").unlink()
    findings = run_checks(project)
    assert faults(findings) == []
    assert [
        finding
        for finding in findings
        if finding.status is DoctorStatus.NOTE and "is disabled in config.xml" in finding.text
    ]
    assert [finding for finding in findings if finding.text == "daemons running: 5 of 5"]


def test_db_purge_of_finished_or_old_rows_is_accepted(project: Path) -> None:
    replacing_in_config("antique_file_deleter -d 2", "db_purge -d 2 --batch")(project)
    replacing_in_config(
        "<cmd>db_dump -d 2", "<disabled>0</disabled><cmd>db_purge --min_age_days 90"
    )(project)
    assert faults(run_checks(project)) == []


def test_invalid_pid_file_means_daemon_is_not_running(project: Path) -> None:
    """The last case is a file from before a reboot, whose id now belongs to another process."""
    for text in ("", "x", "99999999999999999999", str(os.getpid())):
        pid_file(project, "feeder").write_text(text)
        assert "not running: feeder" in [finding.text for finding in faults(run_checks(project))]


def test_what_only_the_owner_can_see_is_unchecked_for_others(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: project.stat().st_uid + 1)
    inspected = InspectedProject(project, "pyboinc")
    findings = [*project_checks.check_setup(inspected), *permission_checks.check_cron(inspected)]
    assert [finding.status for finding in findings] == [DoctorStatus.UNCHECKED] * 2


def test_unreadable_pid_files_leave_daemon_state_unknown(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a strict umask, `bin/start` creates the directory so that only its owner can enter."""
    pid_directory = project / f"pid_{boinc_host_name()}"
    read = Path.read_text
    access = os.access

    def read_text(path: Path, *arguments: Any, **keywords: Any) -> str:
        if path.parent == pid_directory:
            raise PermissionError(path)
        return read(path, *arguments, **keywords)

    monkeypatch.setattr(Path, "read_text", read_text)
    monkeypatch.setattr(
        os, "access", lambda path, mode: path != pid_directory and access(path, mode)
    )
    findings = run_checks(project)
    assert faults(findings) == []
    assert [
        finding
        for finding in findings
        if finding.text == "cannot tell whether the daemons are running"
    ]


@pytest.mark.parametrize(
    ("app_registration", "text"),
    [
        (REGISTERED_APP._replace(has_app=False), "bin/xadd  (adds the app)"),
        (REGISTERED_APP._replace(versions={}), "app versions: none"),
    ],
)
def test_unregistered_app_is_reported(
    project: Path, monkeypatch: pytest.MonkeyPatch, app_registration: AppRegistration, text: str
) -> None:
    monkeypatch.setattr(registration, "read_registration", lambda login, app: app_registration)
    (finding,) = faults(run_checks(project))
    assert text in finding.text
    assert "pyboinc setup" in finding.remedy


def test_database_error_is_reported_without_password(
    tmp_path: Path, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Remove the fixture's stubs, so that the check really tries to reach the database.
    monkeypatch.undo()
    (finding,) = project_checks.check_database(InspectedProject(project, "pyboinc"))
    assert (finding.status, finding.text) == (
        DoctorStatus.FAULT,
        "the database none cannot be queried",
    )
    assert "open sesame" not in finding.remedy


# Users


def test_permission_check_uses_first_matching_class(tmp_path: Path) -> None:
    """As in the kernel, only the first applicable bits count: owner, group, or others."""
    path = tmp_path / "x"
    path.mkdir()
    path.chmod(0o750)
    status = path.stat()
    member = User(4001, frozenset({status.st_gid}))
    stranger = User(4002, frozenset())
    assert member.command_to_grant(path, "rx") is None
    assert member.command_to_grant(path, "rwx") == f"chmod g+w {path}"
    assert stranger.command_to_grant(path, "x") == f"chmod o+x {path}"
    assert User(0, frozenset()).command_to_grant(path, "rwx") is None
    if status.st_uid:
        assert User(status.st_uid, frozenset()).command_to_grant(path, "rwx") is None
    path.chmod(0o705)
    closed, command = member.find_barrier(path / "deeper") or (None, "")
    assert command == f"chmod g+x {closed}"
    assert stranger.name == "4002"


def test_user_outside_project_group_gets_only_that_finding(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(permission_checks, "current_user", lambda: User(4001, frozenset()))
    result = run_cli("doctor", "--project", project)
    assert result.exit_code == 2
    _, user, remedy, end = result.stdout.splitlines()
    assert user.startswith("FAIL  4001 cannot use this project of ")
    assert "usermod -a -G" in remedy
    assert end == "1 problem to fix."


def test_web_server_user_is_observed_from_the_scheduler_log(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The web server's user is taken to be the log's owner, and must not read the private key."""

    def statuses() -> list[DoctorStatus]:
        findings = permission_checks.check_web_server(InspectedProject(project, "pyboinc"))
        return [finding.status for finding in findings]

    assert statuses() == [DoctorStatus.UNCHECKED]
    (project / f"log_{boinc_host_name()}/scheduler.log").touch()
    assert statuses() == [DoctorStatus.OK]
    (project / "keys/pyboinc_server_key.pem").touch(0o600)
    assert statuses() == [DoctorStatus.OK, DoctorStatus.FAULT]
    web_server = User(4001, frozenset({os.getegid()}))
    monkeypatch.setattr(permission_checks, "find_user", lambda number: web_server)
    assert statuses() == [DoctorStatus.OK]


def test_daemon_access_to_job_directory_is_checked(
    project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The assimilator must be able to write to new/, and the validator to read app_types.py."""
    job = tmp_path / "job"
    (job / "new").mkdir(parents=True)
    (job / "app_types.py").write_text("")
    group = os.getegid()
    daemon = User(4001, frozenset({group}))
    monkeypatch.setattr(permission_checks, "find_user", lambda number: daemon)
    monkeypatch.setattr(User, "find_barrier", lambda self, path: None)
    inspected = InspectedProject(project, "pyboinc")
    (job / "new").chmod(0o755)
    (job / "app_types.py").chmod(0o600)
    first, second = permission_checks.check_job_directory(inspected, job)
    assert first.status is second.status is DoctorStatus.FAULT
    assert "chmod 2775" in first.remedy
    assert re.search(r"chmod [go]\+r ", second.remedy)
    os.chown(job / "new", -1, group)
    (job / "new").chmod(0o2775)
    (job / "app_types.py").chmod(0o644)
    findings = permission_checks.check_job_directory(inspected, job)
    assert [finding.status for finding in findings] == [DoctorStatus.OK] * 2
    monkeypatch.setattr(User, "find_barrier", lambda self, path: Barrier(tmp_path, "chmod it"))
    (barred,) = permission_checks.check_job_directory(inspected, job)
    assert barred.remedy == "chmod it"
    result = run_cli("doctor", job, "--project", project)
    assert f"cannot pass {tmp_path}" in result.stdout


def test_types_that_validator_cannot_import_are_reported(project: Path, tmp_path: Path) -> None:
    assert run_cli("setup", project, "--yes", "--validator", "script").exit_code == 0
    (tmp_path / "new").mkdir()
    inspected = InspectedProject(project, "pyboinc")
    for text, good in (("class A: x = 1\n", True), ("import no_such\nclass A: x = 1\n", False)):
        (tmp_path / "app_types.py").write_text(text)
        *_, last = permission_checks.check_job_directory(inspected, tmp_path)
        assert (last.status is DoctorStatus.OK) is good
        assert ("no_such" in last.remedy) is not good


def test_uncollected_outputs_are_reported_as_note(project: Path) -> None:
    (project / "pyboinc/kept/7").mkdir()
    (project / "pyboinc/kept/7/7_0.out").touch()
    findings = run_checks(project)
    assert faults(findings) == []
    assert [finding for finding in findings if finding.text.startswith("1 outputs are kept in")]


def test_registration_infers_job_directory_from_new_directory(tmp_path: Path) -> None:
    """A batch's file in the project names its ``new/``, and optionally its job directory."""
    directory = tmp_path / "jobs"
    for text in (f"{directory}/new\n", f"{tmp_path}/elsewhere\n{directory}\n"):
        assert BatchRegistration.from_bytes(text.encode()).job_directory == directory
