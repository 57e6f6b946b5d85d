"""Follows the commands that the messages of real runs suggest (the *advice*), exactly as printed.

The quick tests are in ``test_next_command.py``.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import stat
import sys
from pathlib import Path

import pytest
from runs.cli_apps import stored_command
from runs.masters import Run, Workdir

from pyboinc.master.reporting.next_command import (
    UNKNOWN_COMMAND,
)

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

seen = []

def make_calls():
    for number in range(7):
        pyboinc_call("app_slave.py", number, max_errors=1)

pyboinc_master(make_calls, seen.append)
print(*sorted(seen))
"""

SLAVE_READING_TABLE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input()
if number {which}:
    open(" ".join(["my", "table"])).close()
pyboinc_return_output(number)
"""
"""A slave that opens "my table" if its input meets the condition *which*.

It computes the file's name, so that PyBOINC does not find the file and send it automatically.
"""


def run_command(workdir: Workdir, command: str) -> tuple[int, str]:
    """Run *command* as it was printed; return its exit code, and its stdout and stderr."""
    name, *words = shlex.split(command)
    program = {"python": [sys.executable], "pyboinc": [sys.executable, "-m", "pyboinc"]}[name]
    run = workdir.run(command=[*program, *words])
    return run.code, run.stdout + run.stderr


def test_advice_fixes_file_missing_in_some_jobs(tmp_path: Path) -> None:
    slave = SLAVE_READING_TABLE.format(which="> 4")
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": MASTER})
    (workdir / "my table").touch()
    output = run_command(workdir, "python app_master.py")[1]
    advice = re.search(r"first: (.*)\nand then: (.*)", output)
    assert advice, output
    assert advice[2] == "python app_master.py --include 'my table' --trust-old-results"
    assert advice[0] in run_command(workdir, "pyboinc errors")[1]
    assert f"Now run: {advice[2]}\n" in run_command(workdir, advice[1])[1]
    code, output = run_command(workdir, advice[2])
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output


def test_advice_includes_path_of_program_in_other_directory(tmp_path: Path) -> None:
    slave = SLAVE_READING_TABLE.format(which="> 4")
    program = f"import os\nos.chdir(os.path.dirname(__file__))\n{MASTER}"
    folder = Workdir(tmp_path / "my job", {"app_slave.py": slave, "app_master.py": program})
    (folder / "my table").touch()
    parent = Workdir(tmp_path)
    output = run_command(parent, "python 'my job/app_master.py'")[1]
    advice = re.search(r"replay: +(.*)\n\n.*first: (.*)\nand then: (.*)", output)
    assert advice, output
    assert re.fullmatch(r"pyboinc replay [56] 'my job'", advice[1])
    commands = f"first: {advice[2]}\nand then: {advice[3]}\n"
    assert commands in run_command(parent, "pyboinc errors 'my job'")[1]
    assert "No such file" in run_command(parent, advice[1])[1]
    assert f"Now run: {advice[3]}\n" in run_command(parent, advice[2])[1]
    code, output = run_command(parent, advice[3])
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output


def test_advice_fixes_file_missing_in_all_jobs(tmp_path: Path) -> None:
    """The advice has one command if the master stopped early, and two if all jobs had failed."""
    slave = SLAVE_READING_TABLE.format(which=">= 0")
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": MASTER})
    (workdir / "my table").touch()
    output = run_command(workdir, "python app_master.py")[1]
    commands = re.findall(r"(?:first|then): (.*)", output)
    assert commands and commands[-1].startswith("python app_master.py --include 'my table'"), output
    for command in commands:
        code, output = run_command(workdir, command)
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output
    # A change to the file must count as a change to the slave, although the file was missing from
    # the archive with which the batch began.
    (workdir / "my table").write_text("other data")
    code, output = run_command(workdir, "python app_master.py")
    assert (code, "my table changed" in output) == (4, True), output


def test_advice_after_slave_fix_reruns_failed_jobs(tmp_path: Path) -> None:
    slave = SLAVE_READING_TABLE.format(which="> 4")
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": MASTER})
    assert run_command(workdir, "python app_master.py")[0] == 1
    (workdir / "app_slave.py").write_text(slave.replace("> 4", "> 9"))
    code, output = run_command(workdir, "python app_master.py")
    assert (code, "redo 2 failed jobs with the changed slave" in output) == (4, True)
    command = re.search(r"pyboinc rerun.*", output)
    next_command = (
        re.search(r"Now run: (.*?)(  |\n)", run_command(workdir, command[0])[1])
        if command
        else None
    )
    assert next_command, output
    code, output = run_command(workdir, next_command[1])
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output


def test_advice_for_new_batch_keeps_files_and_limits(tmp_path: Path) -> None:
    slave = SLAVE_READING_TABLE.format(which=">= 0")
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": MASTER})
    (workdir / "my table").touch()
    assert run_command(workdir, "python app_master.py --memory 2GB --include 'my table'")[0] == 0
    (workdir / "app_slave.py").write_text(slave + "print()\n")
    code, output = run_command(workdir, "python app_master.py")
    command = re.search(r"python .* --fresh", output)
    assert code == 4 and command, output
    assert command[0] == ("python app_master.py --memory 2000000000 --include 'my table' --fresh")
    code, output = run_command(workdir, command[0])
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output


@pytest.mark.parametrize(
    ("imports", "command"),
    [
        ("", "pyboinc run job/app_master.py"),
        ("from . import app_types", "python -m job.app_master"),
    ],
    ids=["of the design document", "in a package"],
)
def test_advice_runs_program_that_cannot_be_run_as_script(
    tmp_path: Path, imports: str, command: str
) -> None:
    """``python job/app_master.py`` would fail for these programs, so it must not be suggested.

    The first uses PyBOINC's functions without importing them, as the programs in BOINC's design
    document do.  The second has a relative import.
    """
    master = MASTER if imports else MASTER.partition("\n\n")[2]
    slave = SLAVE_READING_TABLE.format(which="> 4")
    Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": f"{imports}\n{master}"})
    parent = Workdir(tmp_path)
    assert run_command(parent, command)[0] == 1
    (tmp_path / "job" / "app_slave.py").write_text(slave.replace("> 4", "> 9"))
    code, output = run_command(parent, command)
    assert (code, "  pyboinc run job/app_master.py --fresh\n" in output) == (4, True), output
    output = run_command(parent, "pyboinc rerun --failed job")[1]
    next_command = re.search(r"Now run: (.*?)(  |\n)", output)
    assert next_command, output
    code, output = run_command(parent, next_command[1])
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output


EARLIER_FLAGS = "--memory 2000000000 --max-output 100000000 --include 'my table'"


@pytest.mark.parametrize("case", ["a copy", "other calls"])
def test_every_fresh_start_advice_keeps_earlier_settings(tmp_path: Path, case: str) -> None:
    slave = SLAVE_READING_TABLE.format(which=">= 0")
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": MASTER})
    (workdir / "my table").touch()
    assert run_command(workdir, f"python app_master.py {EARLIER_FLAGS}")[0] == 0
    if case == "a copy":
        shutil.copytree(workdir.path, tmp_path / "copy")
        workdir.path.rename(tmp_path / "moved")
        workdir = Workdir(tmp_path / "copy", {})
    else:
        (workdir / "app_master.py").write_text(MASTER.replace("range(7)", "range(10, 17)"))
    code, output = run_command(workdir, "python app_master.py")
    assert code == 4 and f"  python app_master.py {EARLIER_FLAGS} --fresh\n" in output, output


PROGRAMS_WITH_OTHER_DIRECTORY = {
    "master": """
from pyboinc import pyboinc_call, pyboinc_master
pyboinc_master(lambda: pyboinc_call("app_slave.py", 1), print, directory="run")
""",
    "executor": """
from pyboinc import Executor
with Executor(directory="run") as pool:
    print(pool.submit(abs, -1).result())
""",
}


@pytest.mark.parametrize("kind", PROGRAMS_WITH_OTHER_DIRECTORY)
def test_advice_locates_program_outside_job_directory(tmp_path: Path, kind: str) -> None:
    parent = Workdir(tmp_path / "first", {"study.py": PROGRAMS_WITH_OTHER_DIRECTORY[kind]})
    slave = SLAVE_READING_TABLE.format(which="> 4")
    run = Workdir(parent / "run", {"app_slave.py": slave})
    assert run_command(parent, "python study.py")[0] == 0
    if kind == "master":
        (run / "app_slave.py").write_text(slave + "print()\n")
        assert (
            "  python study.py --trust-old-results\n" in run_command(parent, "python study.py")[1]
        )
        (run / "app_slave.py").write_text(slave)
    parent = Workdir(parent.path.rename(tmp_path / "second"), {})
    run = Workdir(parent / "run", {})
    assert "Now run: python study.py\n" in run_command(parent, "pyboinc rerun 0 run")[1]
    assert "to resume:    (cd .. && python study.py)\n" in run_command(run, "pyboinc status")[1]
    if kind == "master":
        # The advice must also be right if the run record does not name the program.
        record = run / ".pyboinc" / "run.json"
        record.write_text(json.dumps({**json.loads(record.read_text()), "program": ""}))
        assert "to resume:    python study.py\n" in run_command(parent, "pyboinc status run")[1]


def test_advice_names_keyword_for_limit_set_in_program(tmp_path: Path) -> None:
    """A keyword in the program overrides the flag, so suggesting the flag would not help."""
    master = MASTER.replace("seen.append)", 'seen.append, memory="100MB")').replace("(7)", "(1)")
    slave = SLAVE_READING_TABLE.format(which="< 0") + "data = bytearray(400_000_000)\n"
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": master})
    output = (
        run_command(workdir, "python app_master.py")[1] + run_command(workdir, "pyboinc errors")[1]
    )
    assert re.search(r'memory limit 100 MB reached.*; give memory="\w+" in the program\n', output)
    assert "--memory" not in output


WITH_ARGUMENTS = {
    "master": """
import sys
from pyboinc import pyboinc_call, pyboinc_master
number = int(open(sys.argv[1]).read())
pyboinc_master(lambda: [pyboinc_call("app_slave.py", n) for n in range(number)], lambda _: None)
print(ascii(sys.argv[1:]))
""",
    "executor": """
import sys
from pyboinc import Executor
def half(number):
    return number / 2
if __name__ == "__main__":
    with Executor(1) as pool:
        pool.submit(half, int(open(sys.argv[1]).read())).result()
    print(ascii(sys.argv[1:]))
""",
}

ARGUMENTS = ["number", "--password=it's swordfish", "", "$HOME *\n\udcff", "--", "--fresh"]


def run_in_shell(workdir: Workdir, command: str) -> Run:
    """Run *command* in a real shell, in which ``python`` is this Python."""
    script = f'python() {{ {shlex.quote(sys.executable)} "$@"; }}\n{command}'
    return workdir.run(command=["bash", "-c", script])


def run_from_parent_directory(tmp_path: Path, kind: str) -> tuple[Workdir, Workdir]:
    """Run a program with :data:`ARGUMENTS`; return the working directory and the job directory."""
    files = {
        "app_master.py": WITH_ARGUMENTS[kind],
        "app_slave.py": SLAVE_READING_TABLE.format(which="< 0"),
    }
    parent = Workdir(tmp_path / "my work", {"number": "3"})
    job = Workdir(tmp_path / "my work/job", files)
    run = parent.run(command=[sys.executable, "job/app_master.py", *ARGUMENTS])
    assert run.code == 0, run.stderr
    return parent, job


@pytest.mark.parametrize("kind", WITH_ARGUMENTS)
def test_copied_command_repeats_arguments_and_directory(tmp_path: Path, kind: str) -> None:
    """A suggested command can be pasted into a shell in any directory.

    It repeats the program's arguments.  These may contain a password, so they must be stored only
    in files that other users can't read.
    """
    parent, job = run_from_parent_directory(tmp_path, kind)
    if kind == "master":  # the command then needs a flag, which must precede "--"
        (job / "app_slave.py").write_text(SLAVE_READING_TABLE.format(which="< -1"))
    elsewhere = Workdir(tmp_path)
    command = re.search("Now run: (.*)", run_command(elsewhere, "pyboinc rerun 0 'my work/job'")[1])
    assert command
    assert command[1] in run_command(elsewhere, "pyboinc status 'my work/job'")[1]
    if kind == "master":
        refused = parent.run(command=[sys.executable, "job/app_master.py", *ARGUMENTS])
        assert (refused.code, "swordfish" in refused.stderr) == (4, True)
        assert "--trust-old-results -- --fresh" in command[1]
    else:
        assert run_command(elsewhere, "pyboinc replay 0 'my work/job'")[0] == 0

    run = run_in_shell(elsewhere, command[1])

    assert (run.code, run.stdout) == (0, f"{ARGUMENTS!a}\n"), run.stderr
    files = [path for path in job.path.rglob("*") if path.is_file()]
    modes = {path.name: path.stat().st_mode for path in files if b"swordfish" in path.read_bytes()}
    assert {name: stat.S_IMODE(mode) for name, mode in modes.items()} == {
        "invocation": 0o600,
        "record.json": 0o600,
    }


@pytest.mark.parametrize("kind", WITH_ARGUMENTS)
def test_no_command_is_printed_without_its_arguments(tmp_path: Path, kind: str) -> None:
    """If the file with the program's arguments is unusable, no incomplete command is suggested.

    The program's next run writes the file again.
    """
    parent, job = run_from_parent_directory(tmp_path, kind)
    command = stored_command(job)
    file = job / ".pyboinc/invocation"
    file.chmod(0)
    assert stored_command(job) == UNKNOWN_COMMAND
    file.unlink()
    assert stored_command(job) == UNKNOWN_COMMAND
    if kind == "executor":
        code, output = run_command(job, "pyboinc replay 0")
        assert (code, "run it once more as usual" in output) == (2, True), output
    for text in "{", json.dumps({"arguments": ARGUMENTS, "directory": "removed"}):
        file.write_text(text)
        assert stored_command(job) == UNKNOWN_COMMAND
    assert parent.run(command=[sys.executable, "job/app_master.py", *ARGUMENTS]).code == 0
    assert stored_command(job) == command


def test_advice_includes_a_file_with_a_comma(tmp_path: Path) -> None:
    slave = SLAVE_READING_TABLE.format(which="> 5").replace('"my"', '"Oslo,"')
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": MASTER})
    (workdir / "Oslo, table").touch()
    output = run_command(workdir, "python app_master.py")[1]
    assert "or --include 'Oslo\\, table')" in output
    for command in re.findall(r"(?:first|then): (.*)", output):
        code, output = run_command(workdir, command)
    assert (code, "0 1 2 3 4 5 6\n" in output) == (0, True), output
    (workdir / "pyboinc.toml").write_text('include = ["Oslo, table"]')
    code, output = run_command(
        workdir, "pyboinc simulate app_master.py --hosts 5 --select baseline"
    )
    assert (code, "without faults: exit code 0" in output) == (0, True), output
