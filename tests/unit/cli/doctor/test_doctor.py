"""Tests the checks that ``pyboinc doctor`` makes of this computer and of a job directory.

A *finding* is one item of the doctor's report; its status is OK, a note or a fault.  The doctor's
*trial* runs a sample program on the emulator.
"""

from __future__ import annotations

import errno
import resource
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest
from runs.cli_apps import make_app, run_cli

from pyboinc.cli.doctor import local_checks
from pyboinc.cli.doctor.findings import DoctorFinding, DoctorStatus
from pyboinc.config.table import count_cores
from pyboinc.jobs.jobdir import locks
from pyboinc.system import storage
from pyboinc.utils.filesystem import disk


def faults(findings: Iterable[DoctorFinding]) -> list[DoctorFinding]:
    return [finding for finding in findings if finding.status is DoctorStatus.FAULT]


def notes(findings: Iterable[DoctorFinding]) -> list[DoctorFinding]:
    return [finding for finding in findings if finding.status is DoctorStatus.NOTE]


def test_doctor_lists_problems_with_fixes(tmp_path: Path) -> None:
    make_app(tmp_path, slave="import no_such_package, app_types\n")
    (tmp_path / "pyboinc.toml").write_text("quorum = 0\n")
    result = run_cli("doctor", "--no-trial", tmp_path)
    assert result.exit_code == 2
    assert "FAIL  the settings cannot be used\n        quorum in" in result.stdout
    assert "1 problem to fix." in result.stdout
    assert "trial" not in result.stdout.replace(sys.prefix, "").replace(str(tmp_path), "")


def test_low_ulimits_are_reported_with_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda which: (10, 4096))
    files, processes = faults(local_checks.check_limits())
    assert files.text == f"10 open files, {count_cores()} cores"
    assert files.remedy.startswith("allow at least 256: ulimit -n 256")
    assert f"ulimit -u {64 + 8 * count_cores()}" in processes.remedy
    unlimited = (resource.RLIM_INFINITY, resource.RLIM_INFINITY)
    monkeypatch.setattr(resource, "getrlimit", lambda which: unlimited)
    assert [finding.text.partition(",")[0] for finding in local_checks.check_limits()] == [
        "no limit on open files",
        "no limit on processes",
    ]


# The disk


def test_doctor_checks_writing_and_locking(tmp_path: Path) -> None:
    findings = list(local_checks.check_storage(tmp_path))
    assert faults(findings) == []
    assert any(finding.text == "locks hold (flock)" for finding in findings)
    assert list(tmp_path.iterdir()) == []


def test_full_disk_is_error_and_shared_disk_is_note(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = type(shutil.disk_usage(tmp_path))(100, 99, 1)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    monkeypatch.setattr(storage, "file_system_of", lambda path: "nfs4")
    findings = list(local_checks.check_storage(tmp_path))
    assert [finding.text for finding in faults(findings)] == ["0.0 GB free"]
    remarks = " ".join(finding.text for finding in notes(findings))
    assert "a network file system (nfs4)" in remarks


def test_unwritable_directory_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(**_: object) -> None:
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr(local_checks.tempfile, "NamedTemporaryFile", refuse)
    (finding,) = faults(local_checks.check_storage(tmp_path))
    assert finding.text == "nothing can be written here"
    assert "the file system is read-only" in finding.remedy


def test_full_disk_error_while_locking_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path) -> int:
        raise disk.job_directory_error("lock", path, OSError(errno.ENOSPC, "No space left"))

    monkeypatch.setattr(locks, "take_lock", refuse)
    (finding,) = faults(local_checks.check_storage(tmp_path))
    assert finding.text == "nothing can be written here"
    assert "the disk is full" in finding.remedy
    assert list(tmp_path.iterdir()) == []


def test_ineffective_locks_are_reported_as_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without working locks, two masters could run in one job directory."""
    monkeypatch.setattr(locks, "lock_holder", lambda path: None)
    (finding,) = faults(local_checks.check_storage(tmp_path))
    assert finding.text == "locks do not hold (flock)"
    assert "local disk" in finding.remedy


MOUNTS = b"""\
rootfs / ext4 rw 0 0
server:/home /home nfs4 rw 0 0
server:/big /home/ann/my\\040data cifs rw 0 0
 /caf\xc3\xa9\\011\r\\134040 tmpfs rw 0 0
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/home/ann/x", "nfs4"),
        ("/etc", "ext4"),
        ("/home/ann/my data/x", "cifs"),
        ("/", "ext4"),
        ("/café\t\r\\040/x", "tmpfs"),
    ],
)
def test_file_system_type_comes_from_innermost_mount(
    path: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "mounts", lambda: storage.parse_linux_mounts(MOUNTS))
    assert storage.file_system_of(Path(path)) == kind
    monkeypatch.setattr(storage, "mounts", list)
    assert storage.file_system_of(Path(path)) == "unknown"


def test_last_mount_on_directory_takes_precedence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage, "mounts", lambda: [("/data", "tmpfs"), ("/data", "nfs4")])
    assert storage.file_system_of(Path("/data/job")) == "nfs4"
