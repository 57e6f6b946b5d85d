"""Tests which programs a call reports that its host lacks."""

from __future__ import annotations

import subprocess
from pathlib import Path

from pool_slot import MANIFEST, write_archive
from slot_python import python

from pyboinc import codec
from pyboinc.slave.calls.call_report import CallReport
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.needed_programs import NeededPrograms, read_missing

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

def area(expression):
    return eval(expression)
"""

CALLS = {
    # The call: its result, the programs that were not found, and those that were merely absent.
    "shell('solver 2> /dev/null | cat')": ("", ["solver"], []),
    "shutil.which('solver')": (None, [], []),
    "os.system('cd data && nice pw.x') >> 8": (127, ["pw.x"], []),
    "shell('echo \"a$(solver 1)\" `mesher`')": ("a\n", ["mesher", "solver"], []),
    "subprocess.call(['env', 'solver'])": (127, ["solver"], []),
    "script('run', 'solver 2>&-') or subprocess.call(['./run'])": (127, ["solver"], []),
    "subprocess.call(['solver'])": (None, ["solver"], ["solver"]),
    "with_fallback()": ("fallback", [], ["solver"]),
    "with_fallback() / 0": (None, [], ["solver"]),
    "shell('echo starting solver; true || solver')": ("starting solver\n", [], []),
    "shell('command -v solver && solver')": ("", [], ["solver"]),
    "shell('solver || echo fallback')": ("fallback\n", [], ["solver"]),
    "shell('solver || exit 1', check=True)": (None, ["solver"], []),
    "shell('echo solver') and shutil.which('solver')": (None, [], []),
    "shell('true || solver') or with_fallback()": ("fallback", [], ["solver"]),
    "shell('x=${#HOME}; timeout 9 sh -ec \"solver a\"')": ("", ["solver"], []),
    "subprocess.call(['bash', '-o', 'pipefail', '-c', 'solver'])": (127, ["solver"], []),
    "subprocess.call(['bash', '-lc', 'solver'])": (127, [], ["solver"]),
    "shell('solver', env={'PATH': '/bin'})": ("", [], ["solver"]),
    "shell('/opt/none/solver')": ("", [], ["/opt/none/solver"]),
    "script('own/tool', 'echo own') or shell('PATH=$PATH:own tool')": ("own\n", [], []),
    "in_removed_directory()": ("here\n", [], []),
}


def run_job(slot: Path, programs: NeededPrograms) -> subprocess.CompletedProcess:
    write_archive(slot, SCRIPT, MANIFEST, programs.as_members())
    attachments = JobOptions(reports=True).as_attachments()
    job_input = bytes(16 * len(CALLS)), ([(call,) for call in CALLS], attachments)
    (slot / "in").write_bytes(codec.encode(job_input, "the calls", codec.Registry({})))
    return python(slot, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")


def test_call_reports_only_the_programs_that_it_has_tried_to_start(tmp_path: Path) -> None:
    ran = run_job(tmp_path, NeededPrograms(required=("sh",)))
    assert ran.returncode == 0, ran.stderr
    results, _, _, reports = codec.decode((tmp_path / "out").read_bytes(), codec.Registry({}))
    observed = {}
    for index, call in enumerate(CALLS):
        report = CallReport.decode(reports.get(index, b"{}"))
        observed[call] = results[index], list(report.not_found), list(report.absent)
    assert observed == CALLS
    assert "calls that raised: 1, first TypeError" in ran.stderr


def test_job_is_declined_once_its_shell_misses_a_listed_program(tmp_path: Path) -> None:
    ran = run_job(tmp_path, NeededPrograms(possible=("solver", "unused")))
    assert read_missing(ran.stderr) == ("solver",)


def test_job_runs_no_call_without_a_required_program(tmp_path: Path) -> None:
    ran = run_job(tmp_path, NeededPrograms(required=("sh", "solver", "/opt/none/mesher")))
    assert ran.returncode
    assert read_missing(ran.stderr) == ("/opt/none/mesher", "solver")
    assert not list(tmp_path.glob("files/**/fit.py"))
