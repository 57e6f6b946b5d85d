"""Tests the script bin/pyboinc_assimilate, which delivers outputs to a job directory's new/.

BOINC's assimilator daemon calls it with a workunit's ID and the paths of its outputs, or with
``--error MASK NAME ID BATCH`` for a failed job.  The daemon exits if the script fails, which would
stop all batches.  So the script must exit with 0 unless an output would be lost.  An output that it
can't deliver is *kept* in the project's ``pyboinc/kept/``.

An output's name is ``pyb_BATCH_JOB[_REISSUE]_INSTANCE_rRANDOM_FILE``.  REISSUE counts how often the
job was created again as a new workunit.  A batch's *registration* is the file
``pyboinc/batches/BATCH``, which holds the path of its new/.  For a failed job, the script appends
the line "NAME ID MASK" to ``pyboinc/failed/BATCH``, where MASK is BOINC's error mask.  Most tests
use job 3 of batch 7, whose workunit has the ID 12.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from boinc_project.project_directory import Assimilator
from hypothesis import given, settings
from hypothesis import strategies as st

SHELLS = ["sh", *(["bash"] if shutil.which("bash") else [])]

NOBODY_UID = 65534


@pytest.fixture(params=SHELLS)
def assimilator(tmp_path: Path, request: pytest.FixtureRequest) -> Assimilator:
    return Assimilator(tmp_path / "project", tmp_path / "job", request.param)


@pytest.fixture
def fake_programs(tmp_path: Path) -> Callable[..., str]:
    """Returns a function that installs fake programs, and returns a PATH that prefers them."""

    def install(**programs: str) -> str:
        workdir = tmp_path / "stand-ins"
        workdir.mkdir(exist_ok=True)
        for name, text in programs.items():
            (workdir / name).write_text(f"#!/bin/sh\n{text}\n")
            (workdir / name).chmod(0o755)
        return f"{workdir}:/usr/bin:/bin"

    return install


# Jobs that succeeded.


@pytest.mark.parametrize("job", ["pyb_7_3", "pyb_7_3_1"])
def test_output_is_delivered_to_new_directory(assimilator: Assimilator, job: str) -> None:
    path = assimilator.upload_output(f"{job}_0_r123456_0", b"\x80\x04whatever.")
    process = assimilator.call(12, path)
    assert (process.returncode, process.stdout, process.stderr) == (0, "", "")
    assert assimilator.delivered_files() == {"7_3.out": b"\x80\x04whatever."}
    (assimilator.daemon_directory / path).unlink()  # BOINC's file deleter does this seconds later
    assert assimilator.delivered_files() == {"7_3.out": b"\x80\x04whatever."}


def test_a_delivered_output_never_changes(assimilator: Assimilator) -> None:
    """If a client uploads an output twice, BOINC overwrites the uploaded file in place."""
    path = assimilator.upload_output()
    assimilator.call(12, path)
    with open(assimilator.daemon_directory / path, "r+b") as file:
        file.write(b"another")
    assert assimilator.delivered_files() == {"7_3.out": b"output"}


@pytest.mark.parametrize("umask", [0o002, 0o022, 0o077])
def test_delivered_output_is_readable_regardless_of_umask(
    assimilator: Assimilator, umask: int
) -> None:
    path = assimilator.daemon_directory / assimilator.upload_output()
    path.chmod(0o666 & ~umask | 0o440)
    command = [*assimilator.command, "12", path]
    subprocess.run(command, cwd=assimilator.daemon_directory, umask=umask, check=True)
    assert (assimilator.new / "7_3.out").stat().st_mode & 0o440 == 0o440


def test_script_runs_via_shell_with_several_outputs(assimilator: Assimilator) -> None:
    """The daemon runs the script with system(), which goes through a shell."""
    command = f"../bin/pyboinc_assimilate 12 {assimilator.upload_output()} ../upload/1a/other"
    assert subprocess.run(command, shell=True, cwd=assimilator.daemon_directory).returncode == 0
    assert assimilator.delivered_files() == {"7_3.out": b"output"}


def test_project_is_located_from_script_path(assimilator: Assimilator) -> None:
    name = assimilator.upload_output().rpartition("/")[2]
    script = assimilator.project / "bin/pyboinc_assimilate"
    subprocess.run([script, "12", assimilator.upload / name], cwd="/", check=True)
    assert assimilator.delivered_files() == {"7_3.out": b"output"}


def test_repeated_call_is_idempotent(assimilator: Assimilator) -> None:
    """The daemon repeats a call if it died before it recorded the first one."""
    path = assimilator.upload_output()
    assert assimilator.call(12, path).returncode == 0
    again = assimilator.call(12, path)
    assert (again.returncode, again.stderr) == (0, "")
    assert assimilator.delivered_files() == {"7_3.out": b"output"}
    (assimilator.new / "7_3.out").rename(assimilator.new.parent / "old" / "7_3.out")
    again = assimilator.call(12, path)
    assert (again.returncode, again.stderr) == (0, "")
    assert assimilator.delivered_files() == {}


def test_first_output_of_job_is_not_overwritten(assimilator: Assimilator) -> None:
    """The master may already have read the first output, and must see the same one on replay."""
    assimilator.call(12, assimilator.upload_output())
    second = assimilator.call(13, assimilator.upload_output("pyb_7_3_1_0_r9_0", b"second"))
    assert second.returncode == 0
    assert "the first one stays" in second.stderr
    assert assimilator.delivered_files() == {"7_3.out": b"output"}


def test_late_output_of_replaced_slave_is_not_delivered(assimilator: Assimilator) -> None:
    """The master lists the workunits with outdated code in ``failed/7.replaced``."""
    (assimilator.pyboinc_folder / "failed/7.replaced").write_text("pyb_7_33\npyb_7_3\n")
    late = assimilator.call(12, assimilator.upload_output("pyb_7_3_0_r123456_0", b"old"))
    assert (late.returncode, assimilator.delivered_files()) == (0, {})
    assert "its slave was changed" in late.stderr
    assimilator.call(13, assimilator.upload_output("pyb_7_3_1_0_r123456_0", b"new"))
    assert assimilator.delivered_files() == {"7_3.out": b"new"}


def test_symlink_among_outputs_is_not_followed(assimilator: Assimilator, tmp_path: Path) -> None:
    """A job directory belongs to another user, whose links could point to the project's files."""
    (tmp_path / "config.xml").write_text("the project's")
    (assimilator.new / ".7_3.out.tmp").symlink_to(tmp_path / "config.xml")
    assimilator.call(12, assimilator.upload_output())
    assert (tmp_path / "config.xml").read_text() == "the project's"
    assert assimilator.delivered_files() == {"7_3.out": b"output"}


def test_repeated_call_is_idempotent_after_copy(assimilator: Assimilator) -> None:
    """The output is in new/ already, as if an earlier call had died just after delivering it."""
    path = assimilator.upload_output()
    (assimilator.new / "7_3.out").write_bytes(b"output")
    again = assimilator.call(12, path)
    assert (again.returncode, again.stderr) == (0, "")


# Outputs that can not be delivered to new/.


def remove_job_directory(assimilator: Assimilator) -> None:
    shutil.rmtree(assimilator.new.parent)


def replace_job_directory_with_file(assimilator: Assimilator) -> None:
    remove_job_directory(assimilator)
    assimilator.new.parent.write_text("a file")


def block_output_name_with_directory(assimilator: Assimilator) -> None:
    (assimilator.new / "7_3.out").mkdir()


def register_relative_path(assimilator: Assimilator) -> None:
    (assimilator.pyboinc_folder / "batches/7").write_text("job/new\n")


def empty_the_registration(assimilator: Assimilator) -> None:
    (assimilator.pyboinc_folder / "batches/7").write_text("")


def remove_all_registrations(assimilator: Assimilator) -> None:
    shutil.rmtree(assimilator.pyboinc_folder / "batches")


DELIVERY_OBSTACLES = [
    remove_job_directory,
    replace_job_directory_with_file,
    block_output_name_with_directory,
    register_relative_path,
    empty_the_registration,
    remove_all_registrations,
]


@pytest.mark.parametrize("damage", DELIVERY_OBSTACLES)
def test_undeliverable_output_is_kept(
    assimilator: Assimilator, damage: Callable[[Assimilator], None]
) -> None:
    path = assimilator.upload_output()
    damage(assimilator)
    for _ in range(2):
        process = assimilator.call(12, path)
        assert process.returncode == 0
        assert assimilator.kept_files() == {"7/7_3.out": b"output"}
    assert (assimilator.pyboinc_folder / "kept/7").stat().st_mode & 0o7777 == 0o2775


def test_output_is_kept_if_new_directory_is_not_writable(assimilator: Assimilator) -> None:
    path = assimilator.upload_output()
    assimilator.new.chmod(0o555)
    for directory in [assimilator.project, *assimilator.project.rglob("*")]:
        directory.chmod(0o777)
    process = run_unprivileged(assimilator, 12, path)
    assert process.returncode == 0, process.stderr
    assert "Permission denied" in process.stderr
    assert assimilator.kept_files() == {"7/7_3.out": b"output"}


def run_unprivileged(
    assimilator: Assimilator, *arguments: object, **environ: str
) -> subprocess.CompletedProcess[str]:
    """Run the script as a user other than root, so that file permissions apply."""
    command = [*assimilator.command, *map(str, arguments)]
    user: dict[str, Any] = {}
    if os.geteuid() == 0:
        make_parents_searchable(assimilator.project)
        user = {"user": NOBODY_UID, "group": NOBODY_UID, "extra_groups": []}
    return subprocess.run(
        command,
        cwd=assimilator.daemon_directory,
        env={"PATH": "/usr/bin:/bin", **environ},
        capture_output=True,
        text=True,
        timeout=60,
        **user,
    )


def make_parents_searchable(path: Path) -> None:
    """Let all users reach *path*; pytest makes its temporary directories private."""
    for parent in path.parents:
        parent.chmod(parent.stat().st_mode | 0o011)


def test_output_is_kept_if_job_disk_is_full(
    assimilator: Assimilator, fake_programs: Callable[..., str]
) -> None:
    full = (
        "case $* in */job/new/*) echo 'cp: No space left' >&2; exit 1 ;; esac; exec /bin/cp \"$@\""
    )
    process = assimilator.call(12, assimilator.upload_output(), PATH=fake_programs(cp=full))
    assert process.returncode == 0
    assert process.stderr == (
        "cp: No space left\n"
        "pyboinc_assimilate: 7_3.out is kept in ../bin/../pyboinc/kept/7: "
        f"{assimilator.new} does not take it\n"
    )
    assert assimilator.kept_files() == {"7/7_3.out": b"output"}
    assert assimilator.delivered_files() == {}


@pytest.mark.parametrize("step", ["cp", "mv"])
@pytest.mark.parametrize("damage", ["exit 1", "kill -9 $PPID"])
def test_interrupted_copy_is_retried(
    assimilator: Assimilator, fake_programs: Callable[..., str], step: str, damage: str
) -> None:
    """If the output can't even be kept, the script fails, so that the daemon tries again later."""
    path = assimilator.upload_output()
    process = assimilator.call(12, path, PATH=fake_programs(**{step: damage}))
    assert process.returncode != 0
    assert "7_3.out" not in assimilator.delivered_files()
    assert "7/7_3.out" not in assimilator.kept_files()
    process = assimilator.call(12, path)
    assert process.returncode == 0
    assert assimilator.delivered_files() == {"7_3.out": b"output"}


def test_delivery_is_retried_if_kept_directory_is_unusable(assimilator: Assimilator) -> None:
    path = assimilator.upload_output()
    remove_job_directory(assimilator)
    shutil.rmtree(assimilator.pyboinc_folder / "kept")
    (assimilator.pyboinc_folder / "kept").write_text("no directory")
    process = assimilator.call(12, path)
    assert process.returncode == 1
    (assimilator.pyboinc_folder / "kept").unlink()
    assert assimilator.call(12, path).returncode == 0
    assert assimilator.kept_files() == {"7/7_3.out": b"output"}


@pytest.mark.parametrize("name", ["batches/7", "batches"])
def test_output_is_kept_if_registration_is_unreadable(assimilator: Assimilator, name: str) -> None:
    """This happens if a master with a strict umask wrote it, and the daemon is another user."""
    path = assimilator.upload_output()
    for directory in [assimilator.project, *assimilator.project.rglob("*")]:
        directory.chmod(0o777)
    (assimilator.pyboinc_folder / name).chmod(0)
    process = run_unprivileged(assimilator, 12, path)
    (assimilator.pyboinc_folder / name).chmod(0o700)
    assert process.returncode == 0, process.stderr
    assert "can not be read" in process.stderr
    assert assimilator.kept_files() == {"7/7_3.out": b"output"}


def test_only_first_line_of_registration_is_used(assimilator: Assimilator) -> None:
    path_with_spaces = assimilator.new.parent / " new "
    path_with_spaces.mkdir()
    for text in (f"{path_with_spaces}\n/somewhere/else\n", f"{path_with_spaces}"):
        (assimilator.pyboinc_folder / "batches/7").write_text(text)
        assert assimilator.call(12, assimilator.upload_output()).stderr == ""
        assert (path_with_spaces / "7_3.out").read_bytes() == b"output"
        (path_with_spaces / "7_3.out").unlink()


# Outputs that are dropped, with a message in the log.


def test_output_of_unknown_batch_is_dropped(assimilator: Assimilator) -> None:
    process = assimilator.call(12, assimilator.upload_output("pyb_8_3_0_r1_0"))
    assert process.returncode == 0
    assert process.stderr == (
        "pyboinc_assimilate: job 12: there is no batch 8 here (any more); nothing is done\n"
    )
    process = assimilator.call("--error", 2, "pyb_8_3", 12, 8)
    assert process.returncode == 0
    assert "job 12 (pyb_8_3): there is no batch 8 here" in process.stderr
    assert (
        assimilator.delivered_files(),
        assimilator.kept_files(),
        assimilator.failure_logs(),
    ) == ({}, {}, {})


NON_PYBOINC_OUTPUT_NAMES = [
    "example_12_0_r1_0",
    "pyb_7_3_0_r1",
    "pyb_7_3_0_1_2_r1_0",
    "pyb__3_0_r1_0",
    "pyb_7__0_r1_0",
    "pyb_7_3x_0_r1_0",
    "pyb_7_3_x_r1_0",
    "pyb_7_3_0_0_rx_0",
    "pyb_.._3_0_r1_0",
    "pyb_7_3_0_r_0",
    "pyb_7777777777777777777777_3_0_r1_0",
    "PYB_7_3_0_r1_0",
]


@pytest.mark.parametrize("name", NON_PYBOINC_OUTPUT_NAMES)
def test_output_with_foreign_name_is_ignored(assimilator: Assimilator, name: str) -> None:
    process = assimilator.call(12, assimilator.upload_output(name))
    assert process.returncode == 0
    assert "is no output of a job of PyBOINC" in process.stderr
    assert (
        assimilator.delivered_files(),
        assimilator.kept_files(),
        assimilator.failure_logs(),
    ) == ({}, {}, {})


def delete_file(path: Path) -> None:
    path.unlink()


def replace_with_symlink(path: Path) -> None:
    path.rename(path.with_name("secret"))
    path.symlink_to("secret")


def replace_with_fifo(path: Path) -> None:
    path.unlink()
    os.mkfifo(path)


@pytest.mark.parametrize("damage", [delete_file, replace_with_symlink, replace_with_fifo])
def test_missing_output_file_is_reported(
    assimilator: Assimilator, damage: Callable[[Path], None]
) -> None:
    path = assimilator.upload_output()
    damage(assimilator.daemon_directory / path)
    process = assimilator.call(12, path)
    assert process.returncode == 0
    assert "is not there or can not be read" in process.stderr
    assert assimilator.failure_logs() == {"7": "pyb_7_3 12 0\n"}
    assert assimilator.delivered_files() == {}


def test_unreadable_output_is_reported(assimilator: Assimilator) -> None:
    path = assimilator.upload_output()
    for directory in [assimilator.project, assimilator.new, *assimilator.project.rglob("*")]:
        directory.chmod(0o777)
    (assimilator.daemon_directory / path).chmod(0o000)
    process = run_unprivileged(assimilator, 12, path)
    assert process.returncode == 0, process.stderr
    assert assimilator.failure_logs() == {"7": "pyb_7_3 12 0\n"}


def test_success_without_output_is_reported(assimilator: Assimilator) -> None:
    """If an optional output is missing, the daemon passes no path, so the batch is unknown."""
    process = assimilator.call(12)
    assert (process.returncode, process.stderr) == (0, "pyboinc_assimilate: job 12 has no output\n")


def test_empty_output_is_delivered(assimilator: Assimilator) -> None:
    assimilator.call(12, assimilator.upload_output(data=b""))
    assert assimilator.delivered_files() == {"7_3.out": b""}


# Jobs that failed.


def test_error_call_appends_line_to_failed_directory(assimilator: Assimilator) -> None:
    """The third call has the form that old servers use.  It names no batch, so it logs nothing."""
    for arguments in (
        ("--error", 2, "pyb_7_3", 12, 7),
        ("--error", 16, "pyb_7_4_1", 13, 7),
        ("--error", 8, 14),
        ("--error", 8, "hostile name; rm -rf /", 15, 7),
    ):
        process = assimilator.call(*arguments)
        assert (process.returncode, process.stderr) == (0, "")
    assert assimilator.failure_logs() == {"7": "pyb_7_3 12 2\npyb_7_4_1 13 16\n- 15 8\n"}


def test_unwritable_failure_line_is_reported(assimilator: Assimilator) -> None:
    """The script still succeeds, because the master also finds the failure in the database."""
    shutil.rmtree(assimilator.pyboinc_folder / "failed")
    process = assimilator.call("--error", 2, "pyb_7_3", 12, 7)
    assert process.returncode == 0
    assert "job 12 (pyb_7_3): no line in" in process.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        (),
        ("",),
        ("--error",),
        ("--error", 2),
        ("--error", "x", "pyb_7_3", 12, 7),
        ("--error", 2, "pyb_7_3", 12, "../../x"),
        ("--error", 2, "pyb_7_3", "../x", 7),
        ("--help",),
        ("wu_id", "files"),
    ],
)
def test_unknown_call_form_is_reported_and_ignored(
    assimilator: Assimilator, arguments: tuple[object, ...]
) -> None:
    process = assimilator.call(*arguments)
    assert process.returncode == 0
    assert process.stderr.startswith("pyboinc_assimilate: no call that is known: ")
    assert assimilator.failure_logs() == {}


# Malicious arguments.


def list_tree(workdir: Path) -> list[str]:
    return sorted(str(path.relative_to(workdir)) for path in workdir.rglob("*"))


HOSTILE_ARGUMENTS = st.one_of(
    st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=40),
    st.sampled_from(
        [
            "$(touch owned)",
            "`touch owned`",
            "'; touch owned; '",
            "../../../owned",
            "*",
            "-f",
            "--target-directory=..",
            "pyb_7_3_0_r1_0\nowned",
            "~",
            "pyb_7_$(touch owned)_0_r1_0",
            "%s%n",
            "\\c",
        ]
    ),
)


@settings(max_examples=40)
@given(
    words=st.lists(HOSTILE_ARGUMENTS, max_size=4),
    error=st.booleans(),
    number=st.sampled_from(["12", ""]),
)
def test_malicious_arguments_create_no_files(
    tmp_path_factory: pytest.TempPathFactory,
    words: list[str],
    error: bool,
    number: str,
) -> None:
    workdir = tmp_path_factory.mktemp("hostile")
    assimilator = Assimilator(workdir / "project", workdir / "job")
    before = list_tree(workdir)
    arguments = ["--error", "2", *words] if error else [*filter(None, [number]), *words]
    process = assimilator.call(*arguments)
    assert process.returncode == 0
    assert {path for path in list_tree(workdir) if "pyboinc/failed/" not in path} == set(before)
    assert {*assimilator.failure_logs()} <= {"7"}
