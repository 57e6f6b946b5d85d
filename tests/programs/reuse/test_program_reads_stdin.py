"""Tests that standard input affects a master's recorded calls only if the program reads it.

The program prints "called" whenever its ``make_calls`` runs, instead of being skipped.
"""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from runs.masters import PROGRAM as COMMAND
from runs.masters import Workdir, mark_as_interrupted

PROGRAM = """
import os, sys
{early}
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    print("called")
    for number in (1, int({read})):
        pyboinc_call("app_slave.py", Input(number))

seen = []
pyboinc_master(make_calls, lambda output: seen.append(output.value))
print(max(seen))
"""

# Shell commands, with placeholders for the number to pass and for the program.
FROM_FILE = "echo {} > .given; {} < .given"
FROM_PIPE = "echo {} | {}"


def workdir_that_reads(path: Path, read: str, early: str = "") -> Workdir:
    """Return a program that prints the square of the number that the expression *read* returns.

    The statement *early* runs before the program imports PyBOINC.
    """
    return Workdir(path, {"app_master.py": PROGRAM.format(read=read, early=early)})


def run_in_shell(workdir: Workdir, line: str, number: int) -> str:
    """Run the program with the shell command *line*, which passes *number*; return its output.

    An earlier run counts as interrupted.
    """
    if (workdir / ".pyboinc").exists():
        mark_as_interrupted(workdir.path)
    ran = workdir.run(command=("sh", "-c", line.format(number, shlex.join(COMMAND))))
    assert ran.code == 0, ran.stderr
    return " ".join(ran.stdout.split())


@pytest.mark.parametrize("read", ["input()", "open('/dev/stdin').read()", "os.read(0, 9)"])
def test_redirected_file_is_read_again(tmp_path: Path, read: str) -> None:
    workdir = workdir_that_reads(tmp_path, read)
    runs = [run_in_shell(workdir, FROM_FILE, number) for number in (5, 5, 6)]
    assert runs == ["called 25", "called 25", "called 36"]


@pytest.mark.parametrize(
    "read",
    [
        "os.read(0, 9)",
        "input()",
        "sys.stdin.read()",
        "open(0).read()",
    ],
)
def test_piped_input_reruns_calls(tmp_path: Path, read: str) -> None:
    workdir = workdir_that_reads(tmp_path, read)
    assert [run_in_shell(workdir, FROM_PIPE, number) for number in (5, 6)] == [
        "called 25",
        "called 36",
    ]


def test_pipe_named_by_argument_reruns_calls(tmp_path: Path) -> None:
    """The shell passes such a path for ``<(echo 5)``."""
    workdir = workdir_that_reads(tmp_path, "open(sys.argv[-1]).read()")
    line = "echo {} | {} /dev/fd/7 7<&0 < /dev/null"
    assert [run_in_shell(workdir, line, number) for number in (5, 6)] == ["called 25", "called 36"]


def test_pipe_read_before_import_reruns_calls(tmp_path: Path) -> None:
    """The read itself is not observed, but the source shows that there may be one."""
    workdir = workdir_that_reads(tmp_path, "given", early="given = sys.stdin.read()")
    assert [run_in_shell(workdir, FROM_PIPE, number) for number in (5, 6)] == [
        "called 25",
        "called 36",
    ]


def test_unread_stdin_is_ignored(tmp_path: Path) -> None:
    workdir = workdir_that_reads(tmp_path, "3 + sys.stdin.isatty()")
    runs = [run_in_shell(workdir, *run) for run in ((FROM_FILE, 5), (FROM_FILE, 6), (FROM_PIPE, 7))]
    assert runs == ["called 9", "9", "9"]
