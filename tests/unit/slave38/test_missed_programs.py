"""Tests which programs a call reports that its host lacks."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from job_hosts.slot_python import python
from pools.pool_slot import MANIFEST, write_archive

from pyboinc import codec, process_events
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers import commands, missed_programs
from pyboinc.slave.calls.observers.hashed_names import hash_of_name
from pyboinc.slave.calls.observers.program_uses import ProgramFindings
from pyboinc.slave.calls.observers.shell_text import command_words, shell_text_of
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.needed_programs import NeededPrograms, read_missing

needs_sh = pytest.mark.skipif(sys.platform == "win32", reason="its commands are for sh")

SCRIPT = """
import os, shutil, subprocess
from pathlib import Path

def shell(command, **options):
    return subprocess.run(command, shell=True, capture_output=True, text=True, **options).stdout

def script(path, text):
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text("#!/bin/sh\\n" + text)
    Path(path).chmod(0o755)

def with_fallback():
    try:
        subprocess.run(["solver"])
    except OSError:
        return "fallback"

def in_removed_directory():
    home = os.getcwd()
    os.mkdir("gone")
    os.chdir("gone")
    os.rmdir(home + "/gone")
    printed = shell("echo here")
    os.chdir(home)
    return printed

def in_fork(command):
    if os.fork() == 0:
        shell(command)
        os._exit(0)
    os.wait()

def area(expression):
    return eval(expression)
"""


def without_data(name: str) -> tuple[list[str], list[str]]:
    """Only Linux shows that the streams of a program are those of its job."""
    return ([], [name]) if sys.platform == "linux" else ([name], [])


CALLS = {
    # The call: its result, the programs that were not found, and those that were merely absent.
    "shell('solver 2> /dev/null | cat')": ("", ["solver"], []),
    "shutil.which('solver')": (None, [], []),
    "os.system('cd data && nice pw.x') >> 8": (127, *without_data("pw.x")),
    "os.system('solver -L > /dev/null 2>&1') == 0": (False, *without_data("solver")),
    "os.system('solver > a.out') >> 8": (127, ["solver"], []),
    "os.system('solver < a.out') >> 8": (127, ["solver"], []),
    "os.system('solver --mesh=a.out') >> 8": (127, ["solver"], []),
    "os.system('solver') and shell('solver')": ("", ["solver"], []),
    "os.system('solver') / 0": (None, ["solver"], []),
    "shell('echo \"a$(solver 1)\" `mesher`')": ("a\n", ["mesher", "solver"], []),
    "subprocess.call(['env', 'solver'])": (127, *without_data("solver")),
    "script('run', 'solver 2>&-') or subprocess.call(['./run'])": (127, ["solver"], []),
    "subprocess.call(['solver'])": (None, ["solver"], ["solver"]),
    "with_fallback()": ("fallback", [], ["solver"]),
    "with_fallback() / 0": (None, [], ["solver"]),
    "shell('echo starting solver; true || solver')": ("starting solver\n", [], []),
    "shell('command -v solver && solver')": ("", [], ["solver"]),
    "shell('solver || echo fallback')": ("fallback\n", [], ["solver"]),
    "shell('solver || exit 1')": ("", ["solver"], []),
    "shell('export A=1; for a in 1; do which solver; done')": ("", [], []),
    "in_fork('solver')": (None, ["solver"], []),
    "shell('solver || ls none', check=True)": (None, ["solver"], []),
    "shell('echo solver') and shutil.which('solver')": (None, [], []),
    "shell('true || solver') or with_fallback()": ("fallback", [], ["solver"]),
    "shell('x=${#HOME}; timeout 9 sh -ec \"solver a\"')": ("", ["solver"], []),
    "subprocess.call(['bash', '-o', 'pipefail', '-c', 'solver'])": (127, *without_data("solver")),
    "subprocess.call(['bash', '-lc', 'solver'])": (127, [], ["solver"]),
    "shell('solver', env={'PATH': '/bin'})": ("", [], ["solver"]),
    "shell('/opt/none/solver')": ("", [], ["/opt/none/solver"]),
    "script('own/tool', 'echo own') or shell('PATH=$PATH:own tool')": ("own\n", [], []),
    "subprocess.call(['solver'], executable='true')": (0, [], []),
    "in_removed_directory()": ("here\n", [], []),
}


def run_job(
    slot: Path, programs: NeededPrograms, calls=CALLS, reports=True
) -> subprocess.CompletedProcess:
    write_archive(
        slot, SCRIPT, {**MANIFEST, "local_files": hash_of_name("solver")}, programs.as_members()
    )
    attachments = JobOptions(reports=reports).as_attachments()
    job_input = bytes(16 * len(calls)), ([(call,) for call in calls], attachments)
    (slot / "in").write_bytes(codec.encode(job_input, "the calls", codec.Registry({})))
    return python(slot, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")


@needs_sh
def test_call_reports_only_the_programs_that_it_has_tried_to_start(tmp_path: Path) -> None:
    ran = run_job(tmp_path, NeededPrograms(required=("sh",)))
    assert ran.returncode == 0, ran.stderr
    results, _, _, reports = codec.decode((tmp_path / "out").read_bytes(), codec.Registry({}))
    observed = {}
    for index, call in enumerate(CALLS):
        report = CallReport.decode(reports.get(index, b"{}"))
        assert "solver" not in report.looked_for
        observed[call] = results[index], list(report.missing_programs), list(report.absent_programs)
    assert observed == CALLS
    assert "calls that raised: 1, first TypeError" in ran.stderr


def test_shell_of_any_system_does_not_miss_a_program_quietly(tmp_path: Path) -> None:
    run_job(tmp_path, NeededPrograms(), ["shell('solver a.in')"])
    *_, reports = codec.decode((tmp_path / "out").read_bytes(), codec.Registry({}))
    report = CallReport.decode(reports[0])
    assert [*report.missing_programs, *report.absent_programs] == ["solver"]


@needs_sh
def test_job_is_declined_once_its_shell_misses_a_listed_program(tmp_path: Path) -> None:
    ran = run_job(tmp_path, NeededPrograms(possible=("solver", "unused")))
    assert read_missing(ran.stderr) == ("solver",)


@pytest.mark.skipif(sys.platform != "linux", reason="the shim needs /proc")
@pytest.mark.parametrize("reports", [True, False], ids=["alone", "quorum"])
def test_probe_declines_a_job_only_if_no_warning_is_possible(tmp_path: Path, reports) -> None:
    ran = run_job(tmp_path, NeededPrograms(possible=("solver",)), ["os.system('solver')"], reports)
    assert (ran.returncode == 0) is reports


def test_long_job_leaves_it_to_the_pool_to_require_a_program(monkeypatch) -> None:
    programs = missed_programs.MissedPrograms("/slot", "/slot/files", ["solver"], JobOptions())
    programs.findings = ProgramFindings(missed=frozenset({"solver"}))
    assert programs._reasons_to_decline() == ["solver"]
    monkeypatch.setattr(missed_programs, "_MAX_DECLINE_SECONDS", -1)
    assert programs._reasons_to_decline() == []


def test_command_for_the_shell_of_windows_is_unwrapped(monkeypatch) -> None:
    monkeypatch.setattr(commands, "os", SimpleNamespace(**{**vars(os), "name": "nt"}))
    line = r'C:\Windows\cmd.exe /c "echo a | solver"'
    start = process_events.decode("subprocess.Popen", (None, line, None, None))
    command = commands.ParsedCommand.of(start)
    assert list(command_words(shell_text_of(command))) == ["solver"]


def test_job_runs_no_call_without_a_required_program(tmp_path: Path) -> None:
    ran = run_job(tmp_path, NeededPrograms(required=(sys.executable, "solver", "/opt/none/mesher")))
    assert ran.returncode
    assert read_missing(ran.stderr) == ("/opt/none/mesher", "solver")
    assert not list(tmp_path.glob("files/**/fit.py"))
