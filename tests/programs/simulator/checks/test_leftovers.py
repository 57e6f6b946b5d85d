"""What a killed master or job has left is blamed if removing it helps, and ignored if harmless."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from pyboinc_simulator.probes.temporary_files import abandoned_files
from simulations.planted_bugs import make_program, simulate, write_program

CREATES_A_TABLE = """\
import sqlite3
database = sqlite3.connect("rows.db", isolation_level=None)
database.execute("create table row (value)")"""

MASTERS = {
    "directory": ('os.makedirs("out/week")', "out/week", "exist_ok=True"),
    "full directory": ('os.mkdir("out")\nopen("out/rows", "a").close()', "out", ""),
    "subprocess": (
        'subprocess.check_call("ln -s nowhere lock", shell=True)',
        "lock",
        "Remove lock with",
    ),
    "database": (CREATES_A_TABLE, "rows.db", "Remove rows.db with"),
    "guard": ('assert not os.path.exists("out")\nos.mkdir("out")', "out", ""),
}
"""The first lines of a master, the leftover to blame, and a part of the fix, if it has one."""

LOOP = """\
{}
for step in range(pyboinc_load_checkpoint() or 0, 3):
    {}
    pyboinc_save_checkpoint(step + 1)
output = {}"""

INSERTS_ROWS = LOOP.format(
    CREATES_A_TABLE,
    'database.execute("insert into row values (?)", (step,))',
    'database.execute("select count(*) from row").fetchone()',
)

READS_ITS_LOCK = """\
assert not os.path.exists(".lock"), open(".lock").read()
open(".lock", "w").write("1")
output = os.remove(".lock")"""

JOBS = {
    "table": (INSERTS_ROWS, "after checkpoint 2", "left: rows.db;", ""),
    "rows": (
        INSERTS_ROWS.replace("create table", "create table if not exists"),
        "before checkpoint 2",
        "outlasts the kill (it writes rows.db)",
        "put its files back",
    ),
    "lock": (READS_ITS_LOCK, "after hidden write 1", "left: .lock;", "when the job starts"),
    "frame": (
        LOOP.format("", 'open(f"frame{step}", "x")', "0"),
        "before checkpoint 2",
        "left: frame1;",
        "just before app_slave.py:7",
    ),
}
"""A slave, where it is killed, and parts of the cause and of the fix."""

POOL = """\
import os
from pyboinc import Pool
def work(number):
    os.makedirs("out", exist_ok=True)
    with open(f"out/{os.urandom(4).hex()}", "w") as file:
        file.write("result")
    os.replace(file.name, "out/result")
    return number
if __name__ == "__main__":
    with Pool() as pool:
        print(pool.map(work, [1]))
"""


def findings_of(tmp_path: Path, files: dict[str, str], check: str, scenario: str) -> Any:
    program = write_program(tmp_path, files)
    report = simulate(program, f"--select={check}", f"--scenario={scenario}")
    assert report["complete"]
    return report["findings"]


@pytest.mark.parametrize(
    ("undisturbed", "gone", "is_abandoned"),
    [
        ({"out/b": "a.py:1"}, {"out/b"}, True),
        ({"out": "a.py:1", "out/b": "a.py:1"}, {"out/b"}, True),
        ({"out/a.part": "a.py:1", "kept": "a.py:1"}, {"out/a.part"}, True),
        ({"out/b.part": "a.py:1"}, set(), False),
        ({"out/b": "a.py:1", "kept": "a.py:1"}, {"out/b"}, False),
        ({"out/b": "a.py:2"}, {"out/b"}, False),
    ],
)
def test_temporary_file_is_recognized_by_its_fate(
    undisturbed: dict[str, str], gone: set[str], is_abandoned: bool
) -> None:
    assert bool(abandoned_files({"out/a.part": "a.py:1"}, undisturbed, gone)) == is_abandoned


@pytest.mark.parametrize("name", MASTERS)
def test_leftover_of_a_master_is_blamed(tmp_path: Path, name: str) -> None:
    start, leftover, fix = MASTERS[name]
    files = make_program(before=f'import subprocess; open("harmless", "w").close()\n{start}')
    (finding,) = findings_of(tmp_path, files, "master-restart", "the master is killed at its end")
    assert f"changes to {leftover} are undone, the answer is right" in finding["cause"]
    assert fix in finding["fix"]
    assert bool(fix) == bool(finding["fix"])


@pytest.mark.parametrize("name", JOBS)
def test_leftover_of_a_job_is_blamed(tmp_path: Path, name: str) -> None:
    slave, kill, cause, fix = JOBS[name]
    scenario = f"job 0 is resumed {kill}"
    (finding,) = findings_of(tmp_path, make_program(slave), "checkpoint", scenario)
    assert cause in finding["cause"]
    assert fix in finding["fix"]
    assert bool(fix) == bool(finding["fix"])


def test_sample_does_not_claim_that_a_leftover_is_dispensable(tmp_path: Path) -> None:
    program = write_program(tmp_path, make_program(INSERTS_ROWS.replace("0, 3)", "0, 30)")))
    (finding,) = simulate(program, "--select=checkpoint", "--sample=1")["findings"]
    assert "its next checkpoints are right" in finding["cause"]
    assert finding["fix"] == ""


@pytest.mark.parametrize("counts_files", [False, True])
def test_returned_temporary_file_matters_only_if_the_answer_changes(
    tmp_path: Path, counts_files: bool
) -> None:
    end = '    print(len(os.listdir("out")))' if counts_files else ""
    files = {"app_master.py": POOL + end}
    findings = findings_of(tmp_path, files, "checkpoint", "job 0 is resumed after write 1")
    assert len(findings) == counts_files
    assert all("before it renames out/" in finding["cause"] for finding in findings)


def test_deliberate_stop_after_a_restart_passes_strict_without_a_fix(tmp_path: Path) -> None:
    guard = 'if os.path.exists("rates"): raise SystemExit("already sampled")'
    files = make_program(before=guard, end='print(results, file=open("rates", "w"))')
    report = simulate(write_program(tmp_path, files), "--select=master-restart", "--strict")
    (finding,) = report["findings"]
    line = files["app_master.py"].splitlines().index(guard) + 1
    assert (report["passed"], finding["fix"]) == (True, "")
    assert finding["location"] == f"app_master.py:{line}"


def test_stop_after_a_restart_has_duplicated_rows_is_an_error(tmp_path: Path) -> None:
    handler = 'print(output, file=open("rows.csv", "a"))'
    files = make_program(handler=handler, end='assert len(open("rows.csv").readlines()) == 1')
    (finding,) = findings_of(tmp_path, files, "master-restart", "the master is killed at its end")
    assert finding["severity"] == "error"
