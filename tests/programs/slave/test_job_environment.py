"""Tests that a job finds the same Python and temporary directory, whatever has started it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from job_hosts.computers import HEAD, NOTHING, Computer, pack
from pools.served_pools import run
from pyboinc_simulator.probes.launcher import ProbedJob
from pyboinc_simulator.probes.probe import Probe
from released.released_data import unpack
from released.slots import fill_slot
from runs.masters import Workdir

from pyboinc import codec
from pyboinc.slave import job_environment
from pyboinc.worker import processes

CHECK = """
import os, subprocess, sys, tempfile

def check():
    for name in "python", "python3":
        shown = subprocess.getoutput(name + " -c 'import sys, tzdata; print(sys.prefix)'")
        assert shown == sys.prefix, shown
    directory = os.path.realpath(tempfile.gettempdir())
    assert os.path.dirname(directory) == os.path.realpath(os.environ["PYBOINC_SLOT"]), directory
    assert (os.listdir(directory), os.stat(directory).st_mode & 0o777) == ([], 0o700)
    assert subprocess.getoutput('echo 1 > "$TMPDIR/scratch.csv"') == ""
    assert os.listdir(directory) == ["scratch.csv"]
"""
BARE = {"PATH": "/usr/bin:/bin"}


def on_emulator(directory: Path, program: str, **options: str) -> Any:
    with closing(Computer(directory, **options)) as computer:
        computer.answer(program)
        output = computer.answer(program)  # in a slot that has been used
        assert computer.stderr() == ""
        return output


def in_probe(directory: Path, program: str) -> Any:
    archive = pack(directory / "job.zip", {"app_slave.py": HEAD + program})
    environment = processes.slave_environment()
    job = ProbedJob(str(archive), "app_slave.py", codec.encode(7), 1000, "", environment)
    result = job.run(Probe(), directory)
    assert result.stderr == ""
    return codec.decode(result.output, NOTHING)


def on_host(slot: Path, program: str) -> Any:
    slot.mkdir(exist_ok=True)
    pack(slot / "job.zip", {"app_slave.py": HEAD + program})
    (slot / "in").write_bytes(codec.encode(7))
    command = [sys.executable, "-m", "pyboinc.slave.runner", "job.zip", "app_slave.py"]
    ended = subprocess.run(command, cwd=slot, env=os.environ | BARE, capture_output=True)
    assert (ended.returncode, ended.stderr) == (0, b"")
    return codec.decode((slot / "out").read_bytes(), NOTHING)


@pytest.mark.parametrize(
    "start", [on_emulator, partial(on_emulator, isolation="spawn"), in_probe, on_host]
)
def test_job_has_its_python_and_a_temporary_directory(
    start: Callable[[Path, str], Any], tmp_path: Path
) -> None:
    assert start(tmp_path, CHECK + "check()\npyboinc_return_output(1)") == 1


@pytest.mark.parametrize("damage", ["echo > python", "chmod 0 python", "cp python sort"])
def test_job_does_not_spoil_the_commands_of_the_next(damage: str, tmp_path: Path) -> None:
    command = f"cd ../{job_environment.COMMANDS_DIRECTORY} && {damage}"
    with closing(Computer(tmp_path)) as computer:
        assert computer.answer(f"import os\npyboinc_return_output(os.system({command!r}))") == 0
        sorts = "check()\npyboinc_return_output(subprocess.getoutput('echo 1 | sort'))"
        assert computer.answer(CHECK + sorts) == "1"


COUNTS_STARTS = """
import multiprocessing.connection, os
multiprocessing.connection.Listener(family="AF_UNIX").close()
with open(os.environ["TMPDIR"] + "/starts", "a") as file:
    file.write("x")
    pyboinc_return_output([os.environ["TMPDIR"], file.tell()])
"""


def test_deep_slot_has_the_same_short_path_after_a_restart(tmp_path: Path) -> None:
    slot = tmp_path / ("deep" * 30)
    path, _ = on_host(slot, COUNTS_STARTS)
    assert not os.path.lexists(path)
    assert on_host(slot, COUNTS_STARTS) == [path, 2]


def test_server_cannot_predict_the_temporary_directory(tmp_path: Path) -> None:
    first, second = (on_host(tmp_path / slot, COUNTS_STARTS)[0] for slot in "01")
    assert Path(first).name != Path(second).name


@pytest.mark.parametrize("slot", ["plain", "it's $odd", "no:path"])
def test_python_is_found_in_any_slot(slot: str, tmp_path: Path) -> None:
    python = tmp_path / "Ann's $bin/python3"
    python.parent.mkdir()
    python.write_text('#!/bin/sh\necho "$1"')
    python.chmod(0o755)
    (tmp_path / slot).mkdir()
    with patch.dict(os.environ), patch("sys.executable", str(python)), patch("tempfile.tempdir"):
        job_environment.set_up(str(tmp_path / slot), str(tmp_path))
        assert subprocess.check_output(["python3", "a b"]) == b"a b\n"


POOL = """
from pyboinc import Pool

def work():
    os.environ["PATH"], os.environ["TMPDIR"]  # so the user's values are sent
    check()
    return "checked"

if __name__ == "__main__":
    with Pool() as pool:
        print(pool.apply(work))
"""


def test_call_has_them_despite_sent_variables_and_an_old_app_version(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"fit.py": CHECK + POOL})
    (tmp_path / "temporary").mkdir()
    assert run(workdir, "fit.py", TMPDIR=str(tmp_path / "temporary"), **BARE).stdout == "checked\n"
    assert list(workdir.path.glob("[!.]*/**/scratch.csv")) == []

    volunteers = unpack("30e4dc61", "volunteers", tmp_path)
    slot = tmp_path / "slot"
    fill_slot(workdir.path, volunteers / "pyboinc_private_key.pem", slot)
    command = [sys.executable, *volunteers.rglob("pyboinc_*_python3")]
    ended = subprocess.run(command, cwd=slot, env=BARE, capture_output=True)
    assert (ended.returncode, ended.stderr) == (0, b"")
    assert b"checked" in (slot / "out").read_bytes()
