"""bin/pyboinc_assimilate: outputs go into new/, and nothing ends the daemon."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from project_directory import Assimilator

SHELLS = ["sh", *(["bash"] if shutil.which("bash") else [])]

NOBODY = 65534


@pytest.fixture(params=SHELLS)
def assimilator(tmp_path: Path, request: pytest.FixtureRequest) -> Assimilator:
    return Assimilator(tmp_path / "project", tmp_path / "job", request.param)


@pytest.fixture
def stand_in(tmp_path: Path) -> Callable[..., str]:
    """Put programs before the real ones; returns the PATH that finds them."""

    def make(**programs: str) -> str:
        workdir = tmp_path / "stand-ins"
        workdir.mkdir(exist_ok=True)
        for name, text in programs.items():
            (workdir / name).write_text(f"#!/bin/sh\n{text}\n")
            (workdir / name).chmod(0o755)
        return f"{workdir}:/usr/bin:/bin"

    return make


# What succeeded


@pytest.mark.parametrize("job", ["pyb_7_3", "pyb_7_3_1"])
def test_output_is_delivered_to_new_directory(assimilator: Assimilator, job: str) -> None:
    """Assimilation: one call puts the output into new/, by the name of its job, in any shell."""
    path = assimilator.uploaded(f"{job}_0_r123456_0", b"\x80\x04whatever.")
    done = assimilator.call(12, path)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert assimilator.delivered() == {"7_3.out": b"\x80\x04whatever."}
    (assimilator.daemon / path).unlink()  # the file deleter, seconds later
    assert assimilator.delivered() == {"7_3.out": b"\x80\x04whatever."}


def test_a_delivered_output_never_changes(assimilator: Assimilator) -> None:
    """Replay: BOINC's upload handler writes what a client sends twice into the same file."""
    path = assimilator.uploaded()
    assimilator.call(12, path)
    with open(assimilator.daemon / path, "r+b") as file:
        file.write(b"another")
    assert assimilator.delivered() == {"7_3.out": b"output"}


@pytest.mark.parametrize("umask", [0o002, 0o022, 0o077])
def test_delivered_output_is_readable_regardless_of_umask(
    assimilator: Assimilator, umask: int
) -> None:
    """Users: the web server's umask, and that of the daemons, are their owners' business."""
    path = assimilator.daemon / assimilator.uploaded()
    path.chmod(0o666 & ~umask | 0o440)
    words = [*assimilator.command, "12", path]
    subprocess.run(words, cwd=assimilator.daemon, umask=umask, check=True)
    assert (assimilator.new / "7_3.out").stat().st_mode & 0o440 == 0o440


def test_script_runs_via_shell_with_several_outputs(assimilator: Assimilator) -> None:
    """Assimilation: the bare form of --script, as system() runs it, with several outputs."""
    command = f"../bin/pyboinc_assimilate 12 {assimilator.uploaded()} ../upload/1a/other"
    assert subprocess.run(command, shell=True, cwd=assimilator.daemon).returncode == 0
    assert assimilator.delivered() == {"7_3.out": b"output"}


def test_project_is_located_from_script_path(assimilator: Assimilator) -> None:
    """Assimilation: the project is that of the script, wherever it is called from."""
    name = assimilator.uploaded().rpartition("/")[2]
    script = assimilator.project / "bin/pyboinc_assimilate"
    subprocess.run([script, "12", assimilator.upload / name], cwd="/", check=True)
    assert assimilator.delivered() == {"7_3.out": b"output"}


def test_repeated_call_is_idempotent(assimilator: Assimilator) -> None:
    """Idempotent: a daemon that died before it wrote down what it did calls again."""
    path = assimilator.uploaded()
    assert assimilator.call(12, path).returncode == 0
    again = assimilator.call(12, path)
    assert (again.returncode, again.stderr) == (0, "")
    assert assimilator.delivered() == {"7_3.out": b"output"}
    (assimilator.new / "7_3.out").rename(assimilator.new.parent / "old" / "7_3.out")
    again = assimilator.call(12, path)
    assert (again.returncode, again.stderr) == (0, "")
    assert assimilator.delivered() == {}


def test_first_output_of_job_is_not_overwritten(assimilator: Assimilator) -> None:
    """Replay: what a master may have read already is never another file under the same name."""
    assimilator.call(12, assimilator.uploaded())
    second = assimilator.call(13, assimilator.uploaded("pyb_7_3_1_0_r9_0", b"second"))
    assert second.returncode == 0
    assert "the first one stays" in second.stderr
    assert assimilator.delivered() == {"7_3.out": b"output"}


def test_late_output_of_replaced_slave_is_not_delivered(assimilator: Assimilator) -> None:
    """Changed slaves: a host's result of before comes late, and that of the new slave counts."""
    (assimilator.ours / "failed/7.replaced").write_text("pyb_7_33\npyb_7_3\n")
    late = assimilator.call(12, assimilator.uploaded("pyb_7_3_0_r123456_0", b"old"))
    assert (late.returncode, assimilator.delivered()) == (0, {})
    assert "its slave was changed" in late.stderr
    assimilator.call(13, assimilator.uploaded("pyb_7_3_1_0_r123456_0", b"new"))
    assert assimilator.delivered() == {"7_3.out": b"new"}


def test_symlink_among_outputs_is_not_followed(assimilator: Assimilator, tmp_path: Path) -> None:
    """Users: a job directory is another user's, whose links may lead to the project's own files."""
    (tmp_path / "config.xml").write_text("the project's")
    (assimilator.new / ".7_3.out.tmp").symlink_to(tmp_path / "config.xml")
    assimilator.call(12, assimilator.uploaded())
    assert (tmp_path / "config.xml").read_text() == "the project's"
    assert assimilator.delivered() == {"7_3.out": b"output"}


def test_repeated_call_is_idempotent_after_copy(assimilator: Assimilator) -> None:
    """Idempotent: also where the first call had to copy."""
    path = assimilator.uploaded()
    (assimilator.new / "7_3.out").write_bytes(b"output")
    again = assimilator.call(12, path)
    assert (again.returncode, again.stderr) == (0, "")


# What can not be put into new/


def gone(assimilator: Assimilator) -> None:
    shutil.rmtree(assimilator.new.parent)


def no_directory(assimilator: Assimilator) -> None:
    gone(assimilator)
    assimilator.new.parent.write_text("a file")


def a_directory_of_its_name(assimilator: Assimilator) -> None:
    (assimilator.new / "7_3.out").mkdir()


def relative(assimilator: Assimilator) -> None:
    (assimilator.ours / "batches/7").write_text("job/new\n")


def empty(assimilator: Assimilator) -> None:
    (assimilator.ours / "batches/7").write_text("")


def not_registered_at_all(assimilator: Assimilator) -> None:
    shutil.rmtree(assimilator.ours / "batches")


HARMS = [gone, no_directory, a_directory_of_its_name, relative, empty, not_registered_at_all]


@pytest.mark.parametrize("harm", HARMS)
def test_undeliverable_output_is_kept(
    assimilator: Assimilator, harm: Callable[[Assimilator], None]
) -> None:
    """Never ends the daemon: a job directory that takes nothing, and the output is not lost."""
    path = assimilator.uploaded()
    harm(assimilator)
    for _ in range(2):
        done = assimilator.call(12, path)
        assert done.returncode == 0
        assert assimilator.kept() == {"7/7_3.out": b"output"}
    assert (assimilator.ours / "kept/7").stat().st_mode & 0o7777 == 0o2775


def test_output_is_kept_if_new_directory_is_not_writable(assimilator: Assimilator) -> None:
    """Never ends the daemon: new/ without permission for the project's user."""
    path = assimilator.uploaded()
    assimilator.new.chmod(0o555)
    for directory in [assimilator.project, *assimilator.project.rglob("*")]:
        directory.chmod(0o777)
    done = as_nobody(assimilator, 12, path)
    assert done.returncode == 0, done.stderr
    assert "Permission denied" in done.stderr
    assert assimilator.kept() == {"7/7_3.out": b"output"}


def as_nobody(
    assimilator: Assimilator, *words: object, **environ: str
) -> subprocess.CompletedProcess[str]:
    """Run the script without the rights of root, for which no permission is missing."""
    command = [*assimilator.command, *map(str, words)]
    user: dict[str, Any] = {}
    if os.geteuid() == 0:
        open_the_way(assimilator.project)
        user = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
    return subprocess.run(
        command,
        cwd=assimilator.daemon,
        env={"PATH": "/usr/bin:/bin", **environ},
        capture_output=True,
        text=True,
        timeout=60,
        **user,
    )


def open_the_way(path: Path) -> None:
    """Let everybody through to *path*: pytest keeps the directories of its tests to itself."""
    for parent in path.parents:
        parent.chmod(parent.stat().st_mode | 0o011)


def test_output_is_kept_if_job_disk_is_full(
    assimilator: Assimilator, stand_in: Callable[..., str]
) -> None:
    """Never lost: a job directory on a full disk; what `cp` says of it is in the daemon's log."""
    full = (
        "case $* in */job/new/*) echo 'cp: No space left' >&2; exit 1 ;; esac; exec /bin/cp \"$@\""
    )
    done = assimilator.call(12, assimilator.uploaded(), PATH=stand_in(cp=full))
    assert done.returncode == 0
    assert done.stderr == (
        "cp: No space left\n"
        "pyboinc_assimilate: 7_3.out is kept in ../bin/../pyboinc/kept/7: "
        f"{assimilator.new} does not take it\n"
    )
    assert assimilator.kept() == {"7/7_3.out": b"output"}
    assert assimilator.delivered() == {}


@pytest.mark.parametrize("step", ["cp", "mv"])
@pytest.mark.parametrize("harm", ["exit 1", "kill -9 $PPID"])
def test_interrupted_copy_is_retried(
    assimilator: Assimilator, stand_in: Callable[..., str], step: str, harm: str
) -> None:
    """Never torn, never lost: where even kept/ takes nothing, the daemon ends and tries again."""
    path = assimilator.uploaded()
    done = assimilator.call(12, path, PATH=stand_in(**{step: harm}))
    assert done.returncode != 0
    assert "7_3.out" not in assimilator.delivered()
    assert "7/7_3.out" not in assimilator.kept()
    done = assimilator.call(12, path)
    assert done.returncode == 0
    assert assimilator.delivered() == {"7_3.out": b"output"}


def test_delivery_is_retried_if_kept_directory_is_unusable(assimilator: Assimilator) -> None:
    """Never lost: no directory can be made in kept/, so the output waits where it is."""
    path = assimilator.uploaded()
    gone(assimilator)
    shutil.rmtree(assimilator.ours / "kept")
    (assimilator.ours / "kept").write_text("no directory")
    done = assimilator.call(12, path)
    assert done.returncode == 1
    (assimilator.ours / "kept").unlink()
    assert assimilator.call(12, path).returncode == 0
    assert assimilator.kept() == {"7/7_3.out": b"output"}


@pytest.mark.parametrize("name", ["batches/7", "batches"])
def test_output_is_kept_if_registration_is_unreadable(assimilator: Assimilator, name: str) -> None:
    """Never lost: a master with a narrow umask wrote it, and the daemon is another user."""
    path = assimilator.uploaded()
    for directory in [assimilator.project, *assimilator.project.rglob("*")]:
        directory.chmod(0o777)
    (assimilator.ours / name).chmod(0)
    done = as_nobody(assimilator, 12, path)
    (assimilator.ours / name).chmod(0o700)
    assert done.returncode == 0, done.stderr
    assert "can not be read" in done.stderr
    assert assimilator.kept() == {"7/7_3.out": b"output"}


def test_only_first_line_of_registration_is_used(assimilator: Assimilator) -> None:
    """Assimilation: later lines are for others, and blanks in a path are part of it."""
    odd = assimilator.new.parent / " new "
    odd.mkdir()
    for text in (f"{odd}\n/somewhere/else\n", f"{odd}"):
        (assimilator.ours / "batches/7").write_text(text)
        assert assimilator.call(12, assimilator.uploaded()).stderr == ""
        assert (odd / "7_3.out").read_bytes() == b"output"
        (odd / "7_3.out").unlink()


# What is dropped, with a line


def test_output_of_unknown_batch_is_dropped(assimilator: Assimilator) -> None:
    """Never ends the daemon: a late result of a batch that is retired, and one that never was."""
    done = assimilator.call(12, assimilator.uploaded("pyb_8_3_0_r1_0"))
    assert done.returncode == 0
    assert done.stderr == (
        "pyboinc_assimilate: job 12: there is no batch 8 here (any more); nothing is done\n"
    )
    done = assimilator.call("--error", 2, "pyb_8_3", 12, 8)
    assert done.returncode == 0
    assert "job 12 (pyb_8_3): there is no batch 8 here" in done.stderr
    assert (assimilator.delivered(), assimilator.kept(), assimilator.failed()) == ({}, {}, {})


FOREIGN = [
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


@pytest.mark.parametrize("name", FOREIGN)
def test_output_with_foreign_name_is_ignored(assimilator: Assimilator, name: str) -> None:
    """Never ends the daemon: what is no output of ours is not for us."""
    done = assimilator.call(12, assimilator.uploaded(name))
    assert done.returncode == 0
    assert "is no output of a job of PyBOINC" in done.stderr
    assert (assimilator.delivered(), assimilator.kept(), assimilator.failed()) == ({}, {}, {})


def missing(path: Path) -> None:
    path.unlink()


def a_link(path: Path) -> None:
    path.rename(path.with_name("secret"))
    path.symlink_to("secret")


def a_pipe(path: Path) -> None:
    path.unlink()
    os.mkfifo(path)


@pytest.mark.parametrize("harm", [missing, a_link, a_pipe])
def test_missing_output_file_is_reported(
    assimilator: Assimilator, harm: Callable[[Path], None]
) -> None:
    """Nothing hidden: a line says which job succeeded and has no output that can be taken."""
    path = assimilator.uploaded()
    harm(assimilator.daemon / path)
    done = assimilator.call(12, path)
    assert done.returncode == 0
    assert "is not there or can not be read" in done.stderr
    assert assimilator.failed() == {"7": "pyb_7_3 12 0\n"}
    assert assimilator.delivered() == {}


def test_unreadable_output_is_reported(assimilator: Assimilator) -> None:
    """Nothing hidden: mode 600 of another user; it will not be better when it is tried again."""
    path = assimilator.uploaded()
    for directory in [assimilator.project, assimilator.new, *assimilator.project.rglob("*")]:
        directory.chmod(0o777)
    (assimilator.daemon / path).chmod(0o000)
    done = as_nobody(assimilator, 12, path)
    assert done.returncode == 0, done.stderr
    assert assimilator.failed() == {"7": "pyb_7_3 12 0\n"}


def test_success_without_output_is_reported(assimilator: Assimilator) -> None:
    """Nothing hidden: a template with an optional output names no file, and so no batch."""
    done = assimilator.call(12)
    assert (done.returncode, done.stderr) == (0, "pyboinc_assimilate: job 12 has no output\n")


def test_empty_output_is_delivered(assimilator: Assimilator) -> None:
    """Never opened: what is in the file is for the master's loader to judge."""
    assimilator.call(12, assimilator.uploaded(data=b""))
    assert assimilator.delivered() == {"7_3.out": b""}


# What failed


def test_error_call_appends_line_to_failed_directory(assimilator: Assimilator) -> None:
    """Failures: a line is appended to failed/; an old server's call names no batch to tell."""
    for words in (
        ("--error", 2, "pyb_7_3", 12, 7),
        ("--error", 16, "pyb_7_4_1", 13, 7),
        ("--error", 8, 14),
        ("--error", 8, "hostile name; rm -rf /", 15, 7),
    ):
        done = assimilator.call(*words)
        assert (done.returncode, done.stderr) == (0, "")
    assert assimilator.failed() == {"7": "pyb_7_3 12 2\npyb_7_4_1 13 16\n- 15 8\n"}


def test_unwritable_failure_line_is_reported(assimilator: Assimilator) -> None:
    """Never ends the daemon: what failed is in the database too."""
    shutil.rmtree(assimilator.ours / "failed")
    done = assimilator.call("--error", 2, "pyb_7_3", 12, 7)
    assert done.returncode == 0
    assert "job 12 (pyb_7_3): no line in" in done.stderr


@pytest.mark.parametrize(
    "words",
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
    assimilator: Assimilator, words: tuple[object, ...]
) -> None:
    """Never ends the daemon: nor is it ended by a server that calls in a way not known yet."""
    done = assimilator.call(*words)
    assert done.returncode == 0
    assert done.stderr.startswith("pyboinc_assimilate: no call that is known: ")
    assert assimilator.failed() == {}


# Hostile words


def everything(workdir: Path) -> list[str]:
    return sorted(str(path.relative_to(workdir)) for path in workdir.rglob("*"))


HOSTILE = st.one_of(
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
    words=st.lists(HOSTILE, max_size=4),
    error=st.booleans(),
    number=st.sampled_from(["12", ""]),
)
def test_malicious_arguments_create_no_files(
    tmp_path_factory: pytest.TempPathFactory,
    words: list[str],
    error: bool,
    number: str,
) -> None:
    """Hostile names: no file comes to be that should not, and the daemon continues."""
    workdir = tmp_path_factory.mktemp("hostile")
    assimilator = Assimilator(workdir / "project", workdir / "job")
    before = everything(workdir)
    arguments = ["--error", "2", *words] if error else [*filter(None, [number]), *words]
    done = assimilator.call(*arguments)
    assert done.returncode == 0
    assert {path for path in everything(workdir) if "pyboinc/failed/" not in path} == set(before)
    assert {*assimilator.failed()} <= {"7"}
