"""Tests recovery from system call failures that strace injects, and the injection tool itself.

A point is one fault at one system call of one process.  A role is the kind of process, such as
master or keeper.  A point *strikes* if the run really reaches its call.  A `Trial` is a run with
the fault, followed by an ordinary run that must give the right answer; it is unrelated to a pool's
trials.  These tests try a random sample of points, and points that have exposed bugs.  ``make sweep
PARTS=syscalls`` tries all of them.
"""

from __future__ import annotations

import os
import random
import socket
import subprocess
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
from runs.masters import Run
from source import IMPORT_PATH
from sweep.stages import Point, Stage
from sweep.syscalls import Trial, check_message
from sweep.tracing import ROLES, STRACE, Call, Fault, Tracer

pytestmark = [
    pytest.mark.skipif(STRACE is None, reason="needs strace: apt-get install strace"),
]

SAMPLE_SIZE = 2
"""The number of random points that each test run tries."""

_stages: list[Stage] = []


@pytest.fixture
def stage(tmp_path_factory: pytest.TempPathFactory) -> Stage:
    """A traced, undisturbed first run that supplies the points.  It is cached in this process."""
    if not _stages:
        _stages.append(Stage("first", tmp_path_factory.mktemp("stage")))
    return _stages[0]


def test_syscall_faults_are_survived_or_reported(stage: Stage, seed: int) -> None:
    draw = random.Random(seed)
    for _ in range(SAMPLE_SIZE):
        point = draw.choice(stage.points_of(draw.choice(ROLES)))
        print(point)
        Trial(point, stage).run()


PAST_FINDINGS = {
    "a look that failed was told as a traceback": (
        "master",
        "newfstatat JOB JOB/.pyboinc | stat JOB/.pyboinc",
        "EIO, ever after",
    ),
    "a close that failed was fatal, and a traceback": (
        "master",
        "close JOB/.pyboinc",
        "EINTR, again and again",
    ),
    "a killed server left a half unpacked archive": (
        "server",
        "write JOB/.pyboinc/bundles/.unpacked.N.tmp",
        "SIGKILL",
    ),
    "a keeper whose disk fails made jobs fail": (
        "keeper",
        "close JOB/.pyboinc/local/slots/0/in",
        "EIO, ever after",
    ),
    "a command that could not be written to the server was waited for": (
        "master",
        "sendto socket:",
        "EIO",
    ),
    "a server that could not be waited for was a traceback": ("master", "wait4", "EIO"),
    "a lock that could not be looked at was taken again and again": (
        "master",
        "newfstatat JOB/.pyboinc/lock | fstat JOB/.pyboinc/lock",
        "EIO, ever after",
    ),
    "a fork server that could not fork was a traceback": (
        "fork server",
        "clone",
        "ENOSPC",
    ),
    "a fork server that could not list a program made jobs fail, which named no class": (
        "fork server",
        "getdents64 JOB/.pyboinc/bundles/DIGEST",
        "EINTR",
    ),
    "so did one whose every look failed": (
        "fork server",
        "newfstatat /proc/N/task",
        "EIO, ever after",
    ),
    "a server that could not open the null device printed a traceback": (
        "server",
        "openat JOB /dev/null",
        "EIO, ever after",
    ),
    "so did one that could not send its error": ("server", "sendto socket:", "EIO, ever after"),
}
"""For each bug that the sweep has found, the role, system call and fault that expose it.

In the descriptions, a *look* is a ``stat`` call.  In the calls, JOB is the job directory, N a
number and DIGEST a hash.  A bar separates the calls that different builds of Python make.
"""


@pytest.mark.parametrize(
    "finding",
    PAST_FINDINGS,
)
def test_past_findings_stay_fixed(stage: Stage, finding: str) -> None:
    role, call, kind = PAST_FINDINGS[finding]
    point = find_point(stage.points_of(role), call, kind)
    assert Trial(point, stage).run(), f"{point} did not strike"


def find_point(points: list[Point], call: str, kind: str) -> Point:
    """Return the first point whose call matches the glob *call* and whose fault is *kind*."""
    for point in points:
        matches = any(fnmatchcase(point.call, each) for each in call.split(" | "))
        if matches and point.kind == f"injection points: {kind}":
            return point
    raise AssertionError(f"no {kind} at {call}: {sorted({point.call for point in points})}")


# ---------------------------------------------------------------- the sweep itself


def test_syscall_names_are_stable_across_runs() -> None:
    text = 'AT_FDCWD</a/job>, "/a/job/.pyboinc/.run.json.17.tmp", O_WRONLY) = 5</a/job/x>'
    assert Call("openat", text, False).about("/a/job") == "openat JOB JOB/.pyboinc/.run.json.N.tmp"
    text = "7</a/job/.pyboinc/bundles/" + "0f" * 32 + '/.a.py.8.tmp>, "/tmp/a", 6) = 6'
    name = "write JOB/.pyboinc/bundles/DIGEST/.a.py.N.tmp"
    assert Call("write", text, False).about("/a/job") == name
    assert Call("read", '3<pipe:[1234]>, "x", 1) = 1', False).about("/a/job") == "read pipe:"
    assert Call("write", '1<pipe:[1234]>, "x", 1) = 1', False).standard
    assert not Call("write", '11<pipe:[1234]>, "x", 1) = 1', False).standard


@pytest.mark.parametrize(
    "greeting", [b"", b"keeper,1"], ids=["killed before it spoke", "not meant"]
)
def test_untraced_process_leaks_no_socket(greeting: bytes) -> None:
    """The tracer must close the connection of a process that it does not trace.

    Each process greets the tracer with its role.  This one says nothing, or has another role.
    """
    with Tracer("master") as tracer, socket.socket(socket.AF_UNIX) as process:
        process.connect("\0" + tracer.environ["PYBOINC_TEST_TRACER"])
        process.sendall(greeting)
        process.shutdown(socket.SHUT_WR)
        process.settimeout(20)
        assert process.recv(1) == b""
    assert not tracer.traced


def test_faults_are_translated_to_strace_options() -> None:
    assert Fault("master", "fsync", 3, "KILL").injection == "inject=fsync:signal=KILL:when=3"
    assert Fault("master", "read", 3, "EINTR", 10).injection == "inject=read:error=EINTR:when=3..12"
    assert Fault("server", "read", 3, "EIO", 0).injection == "inject=read:error=EIO:when=3+"


@pytest.mark.parametrize(
    ("run", "complaint"),
    [
        (Run("", "pyboinc: cannot write x: full; run the same command\n", 1), "exit code 1"),
        (Run("", "Traceback (most recent call last):\n...\nOSError: full\n", 2), "a traceback"),
        (Run("", "pyboinc 0.1  a new batch\n", 2), "no message"),
        (Run("", "pyboinc: cannot write x: full\n", 2), "no next step"),
        (Run("", "pyboinc: full; mend that\npyboinc: full; mend that\n", 2), "said twice"),
    ],
)
def test_unclear_error_message_fails_check(run: Run, complaint: str) -> None:
    with pytest.raises(AssertionError, match=complaint):
        check_message(run)


def test_missing_strace_is_reported(tmp_path: Path) -> None:
    run = subprocess.run(
        [sys.executable, "-m", "sweep", "syscalls"],
        env={"PATH": str(tmp_path), "PYTHONPATH": IMPORT_PATH},
        capture_output=True,
        text=True,
    )
    assert run.returncode == 1
    assert "apt-get install strace" in run.stderr


def test_command_tries_the_points_that_are_named() -> None:
    """The command forks its masters and their servers, unlike the other tests here."""
    run = subprocess.run(
        [sys.executable, "-m", "sweep", "syscalls", "--only", "first: EIO at fsync 3 of*"],
        env={**os.environ, "PYTHONPATH": IMPORT_PATH},
        capture_output=True,
        text=True,
    )
    assert run.returncode == 0, run
    assert "2 injection points: EIO," in run.stdout
