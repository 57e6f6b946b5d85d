"""Tests that the large files and output files of earlier releases' jobs work with today's code.

A release is identified by its commit, and ``Released`` unpacks one of its job directories.  The
programs are in ``tests/support/released/programs``:

* "files" is a master whose jobs read large files and return files.
* "pool_on_hosts" and "pool_large_files" are pools of a served project, whose calls run as on
  hosts.  Each line that they print has a number, and random texts from a call's file and its
  result.  A call that is repeated therefore prints another line.

A *slot* is the directory in which a host runs a job.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from released.released_data import WITH_FILES, unpack
from released.released_directory import Released
from released.slots import fill_slot

from pyboinc import load_results
from pyboinc.codec.output_files import split

pytestmark = pytest.mark.parametrize("commit", WITH_FILES)

COLOURS = ("red", "green", "blue")
FILES = [
    {f"plots/{number}.txt": COLOURS[number % 3], "table.csv": f"{number**2},7"}
    for number in range(8)
]
"""What each job of the master returns."""

POOL_NUMBERS = {
    "pool_on_hosts": [100, 203, 106, 209, 112, 215, 118, 221, -100, -203, -118, -221],
    "pool_large_files": [7, 14, 21, 28, 35, 42],
}


def lines_of(run: subprocess.CompletedProcess[str]) -> list[str]:
    assert run.returncode == 0, run.stderr
    return run.stdout.splitlines()


def numbers_in(lines: list[str]) -> list[int]:
    return [int(line.split()[0]) for line in lines]


def stored_files(directory: Path) -> list[dict[str, str]]:
    return [
        {name: path.read_text() for name, path in result.files.items()}
        for result in load_results(directory)
    ]


def files_in(output: bytes) -> dict[str, str]:
    """Return the files in a slave's *output*.  A pool packs its files in a way of its own."""
    return {name: bytes(content).decode() for name, content in split(output)[1].items()}


def output_in(slot: Path, *program: object) -> bytes:
    """Run the job in *slot* with the host's Python *program*, and return its output."""
    command = [sys.executable, *map(str, program)]
    run = subprocess.run(command, cwd=slot, capture_output=True, text=True, check=False)
    assert (run.returncode, run.stderr) == (0, "")
    return (slot / "out").read_bytes()


def output_of_released_app_version(commit: str, job_directory: Path) -> bytes:
    """Sign the last job in *job_directory*, and run it with the app version of a release."""
    volunteers = unpack(commit, "volunteers", job_directory.parent)
    fill_slot(job_directory, volunteers / "pyboinc_private_key.pem", volunteers / "slot")
    (app_version,) = volunteers.rglob("pyboinc_*_python3")
    return output_in(volunteers / "slot", app_version)


# ---------------------------------------------------------------- a master


def test_finished_batch_keeps_its_output_files(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "files", tmp_path)
    assert stored_files(released.path) == FILES
    shutil.rmtree(released.path / ".pyboinc/outputs")  # only copies; the outputs have the files
    assert lines_of(released.run()) == released.printed().splitlines()
    assert released.new_runs() == []
    measured = json.loads(released.cli("status", "--json").stdout)["measurements"]
    assert measured["cpu_seconds"]["instances"] == len(FILES)


def test_changed_file_makes_jobs_that_released_hosts_can_run(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "files", tmp_path)
    (released.path / "scans/1.txt").write_text("grey")
    assert lines_of(released.run()) == released.printed().replace("green", "grey").splitlines()
    assert sorted(released.new_runs()) == ["1", "4", "7"]
    output = output_of_released_app_version(commit, released.path)
    assert files_in(output) == FILES[7] | {"plots/7.txt": "grey"}


def test_killed_batch_with_files_resumes(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "files_killed", tmp_path)
    missing = len(FILES) - released.outcomes()
    assert numbers_in(lines_of(released.run())) == list(range(len(FILES)))
    assert 0 < len(released.new_runs()) <= missing
    assert stored_files(released.path) == FILES


# ---------------------------------------------------------------- a pool


def test_results_of_a_finished_pool_load(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "pool_on_hosts", tmp_path)
    results = list(load_results(released.path))
    assert len(results) == len(POOL_NUMBERS["pool_on_hosts"])
    assert results[0].output[0] == "samples/0.txt"
    assert {result.run for result in results} == {None}


def test_finished_pool_restores_returned_files(commit: str, tmp_path: Path) -> None:
    """The pool's first call ran locally, so its file ``samples/0.txt`` was not returned."""
    released = Released(commit, "pool_on_hosts", tmp_path)
    for name in ("samples/1.txt", "samples/4.txt", "summary_7.csv"):
        (released.path / name).unlink()
    assert lines_of(released.run_pool()) == released.printed().splitlines()


def test_changed_file_makes_pool_calls_that_released_hosts_can_run(
    commit: str, tmp_path: Path
) -> None:
    released = Released(commit, "pool_on_hosts", tmp_path)
    earlier = (released.path / "samples/3.txt").read_text()
    (released.path / "tables/1.txt").write_text("300")
    lines = lines_of(released.run_pool("--reuse=trust", trusts=False))
    assert numbers_in(lines) == [100, 303, 106, 309, 112, 315, 118, 321, -100, -303, -118, -321]
    # The release has noted which files hosts returned, so they are not taken for the user's.
    assert (released.path / ".pyboinc/replaced/previous/samples/3.txt").read_text() == earlier
    assert b"-321 " in output_of_released_app_version(commit, released.path)


@pytest.mark.parametrize("pool", POOL_NUMBERS)
def test_killed_pool_on_hosts_resumes(commit: str, pool: str, tmp_path: Path) -> None:
    released = Released(commit, f"{pool}_killed", tmp_path)
    earlier = released.printed().splitlines()
    lines = lines_of(released.run_pool())
    assert numbers_in(lines) == POOL_NUMBERS[pool]
    assert lines[: len(earlier)] == earlier


# ---------------------------------------------------------------- hosts


def test_host_runs_released_jobs_with_files(commit: str, tmp_path: Path) -> None:
    slots = unpack(commit, "slots", tmp_path)
    assert b'{"format": "pyboinc-slave 2"' in (slots / "files/slave.zip").read_bytes()
    key = unpack(commit, "volunteers", tmp_path) / "pyboinc_public_key"
    host = ("-m", "pyboinc.slave.volunteer", "--public-key", key)
    assert files_in(output_in(slots / "files", *host)) == FILES[7]
    assert b"-221 " in output_in(slots / "pool_on_hosts", *host)
