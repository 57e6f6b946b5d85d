"""Tests handlers and failure messages with real master programs, and the master's own faults.

Many tests run a program twice.  The second run passes the stored results to the handlers again.  It
must warn if a handler thereby adds them to a file or database a second time.  A *crash point* is a
step before which the master calls a hook, so that a fault can be injected there.
"""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path

import pytest
from fakes import scripted
from fakes.scripted import Project
from runs.masters import Workdir

from pyboinc import Failure, JobsFailed, pyboinc_call
from pyboinc.config.faults import FaultKind, FaultPlan
from pyboinc.errors import JobDirectoryError
from pyboinc.master import master_faults
from pyboinc.utils.filesystem import disk

PROGRAM = """
from app_types import Input
from pyboinc import JobsFailed, pyboinc_call, pyboinc_master

def make_calls():
    for number in range(5):
        pyboinc_call("app_slave.py", Input(number), max_errors=1)

"""

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

def solve(number):
    if number in (1, 3):
        raise ArithmeticError(f"no root of {number}")
    return number ** 2

pyboinc_return_output(Output(solve(pyboinc_get_input().number)))
"""


def make_workdir(path: Path, rest: str) -> Workdir:
    """Create a master that makes five calls, two of which fail, and ends with the code *rest*."""
    return Workdir(path / "job", {"app_master.py": PROGRAM + rest, "app_slave.py": SLAVE})


def test_handler_receives_job_details(tmp_path: Path) -> None:
    workdir = make_workdir(
        tmp_path,
        """
def handle_result(output, job):
    assert job.input == Input(job.index)
    assert job.name.endswith(f"_{job.index}")
    assert job.host.startswith("host-")
    assert 0 < job.sent <= job.received
    good = job.attempts[-1]
    assert (good.outcome, good.host) == ("success", job.host)
    assert good.python and good.platform and good.elapsed >= 0
    print(job.index, output.value)

pyboinc_master(make_calls, handle_result, lambda failure: None)
""",
    )
    # With this seed an injected fault hits an instance, but each job tolerates one error.
    run = workdir.run("--failure-rate=0.3", "--seed=267")
    assert run.code == 0, run
    lines = [line for line in run.stdout.splitlines() if line[0] in "024"]
    assert {"0 0", "2 4", "4 16"} == set(lines)


def test_handle_error_receives_failure_and_program_succeeds(tmp_path: Path) -> None:
    workdir = make_workdir(
        tmp_path,
        """
def handle_error(failure):
    print(failure.index, failure.reason, len(failure.attempts), failure.cause, failure.replay)
    assert failure.host == failure.attempts[-1].host
    assert "app_slave.py" in failure.stderr

results = []
pyboinc_master(make_calls, results.append, handle_error)
print(sorted(output.value for output in results))
""",
    )
    for _ in range(2):
        run = workdir.run()
        assert run.code == 0, run
        assert sorted(run.stdout.splitlines()) == [
            "1 too many errors 2 ArithmeticError: no root of 1 pyboinc replay 1",
            "3 too many errors 2 ArithmeticError: no root of 3 pyboinc replay 3",
            "[0, 4, 16]",
        ]
    workdir.check()


def test_jobs_failed_lists_causes_hosts_and_next_command(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, "pyboinc_master(make_calls, lambda output: None)\n")
    run = workdir.run()
    assert (run.code, run.stdout) == (1, ""), run
    text = run.stderr[run.stderr.index("pyboinc: 2 of 5 jobs") :]
    assert text.startswith("pyboinc: 2 of 5 jobs can not be done; the other results were handled.")
    assert re.search(r"2 x ArithmeticError: no root of \d\n", text)
    assert re.search(r"  also: +ArithmeticError: no root of \d\n", text)
    assert text.count("ArithmeticError: no root of") == 3, "the first one with its traceback"
    assert 'File "app_slave.py", line 7, in solve' in text
    assert "slave_runner" not in text
    assert re.search(r"jobs: +1, 3", text)
    assert "this computer" in text and "Python 3." in text
    assert "pyboinc replay 1" in text
    assert "Fix the cause, then: pyboinc rerun --failed" in text


APPENDS_TO_FILE = """
def handle_result(output):
    for name in ("results.csv", "log.txt"):
        with open(name, "a") as file:
            print(output.value, file=file)

pyboinc_master(make_calls, handle_result, lambda failure: None)
print(len(open("results.csv").readlines()))
"""

KEEPS_FILE_OPEN = """
with open("results.csv", "a") as file:
    handle_result = lambda output: print(output.value, file=file)
    pyboinc_master(make_calls, handle_result, lambda failure: None)
print(len(open("results.csv").readlines()))
"""


@pytest.mark.parametrize(
    ("program", "lines"),
    [
        pytest.param(APPENDS_TO_FILE, 6, id="goes on"),
        pytest.param(KEEPS_FILE_OPEN, 6, id="holds it open"),
        pytest.param(
            'print("x", file=open("results.csv", "w"))' + APPENDS_TO_FILE, 4, id="with a head"
        ),
        pytest.param(KEEPS_FILE_OPEN.replace('"a"', '"w"'), 3, id="holds a new one open"),
    ],
)
def test_duplicate_results_in_appended_file_are_reported(
    tmp_path: Path, program: str, lines: int
) -> None:
    workdir = make_workdir(tmp_path, program)
    assert "twice" not in workdir.run().stderr
    again = workdir.run()
    assert (again.code, again.stdout) == (0, f"{lines}\n"), again
    assert ("results.csv may now hold results twice" in again.stderr) == (lines == 6)
    assert "log.txt" not in again.stderr


def test_duplicate_results_warning_lists_only_some_files(tmp_path: Path) -> None:
    handler = (
        "def handle_result(_):\n    [print(n, file=open(f'{n}.csv', 'a')) for n in range(9)]\n"
    )
    workdir = make_workdir(tmp_path, f"{handler}pyboinc_master(make_calls, handle_result, print)\n")
    assert "twice" not in workdir.run().stderr
    warnings = [line for line in workdir.run().stderr.splitlines() if "hold results twice" in line]
    assert [".csv may now" in line for line in warnings] == [True, True, True, False], warnings


UPDATES_JSON_FILES = """
import json, os, sys
from pathlib import Path

handled = []

def changed(name, change, write=Path.write_text):
    file = Path(name)
    held = json.loads(file.read_text()) if file.exists() else {}
    change(held)
    write(file, json.dumps(held))

def by_renaming(file, text):
    Path("new.json").write_text(text)
    os.replace("new.json", file)

def in_place(file, text):
    with open(file, "r+" if file.exists() else "w") as there:
        there.write(text)

def add(held):
    held["sum"] = held.get("sum", 0) + handled[-1]

def handle_result(output):
    json.loads(Path("settings.json").read_text())
    handled.append(output.value)
    changed("sum.json", add)
    changed("renamed.json", add, by_renaming)
    changed("in_place.json", add, in_place)
    changed("anew.json", add)
    changed("removed.json", add)
    changed("log.json", add)
    changed("by_value.json", lambda held: held.update({str(output.value): 1}))
    changed("all.json", lambda held: held.update(all=handled))
    changed("most.json", lambda held: held.update(most=max(handled[-1], held.get("most", 0))))

by_renaming("anew.json", "{}")
Path("removed.json").unlink(missing_ok=True)
pyboinc_master(make_calls, handle_result, lambda failure: None)
print(json.loads(Path("sum.json").read_text())["sum"])
"""


def test_double_counted_sum_in_file_is_reported(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, UPDATES_JSON_FILES)
    (workdir / "settings.json").write_text("{}")
    first = workdir.run()
    assert (first.stdout, "twice" in first.stderr) == ("20\n", False), first
    changed = PROGRAM.replace("range(5)", "range(7)") + UPDATES_JSON_FILES
    for program, total in ((PROGRAM + UPDATES_JSON_FILES, 40), (changed, 121)):
        (workdir / "app_master.py").write_text(program)
        again = workdir.run()
        assert (again.code, again.stdout) == (0, f"{total}\n"), again
        warnings = [line for line in again.stderr.splitlines() if "hold results twice" in line]
        assert len(warnings) == 1, warnings
        assert "sum.json, renamed.json, in_place.json may now hold results twice" in warnings[0]


SUMS_IN_DATABASE = """
import sqlite3
database = sqlite3.connect("sums.db")
database.execute("create table if not exists sums (id integer primary key, total)")
database.execute("insert or ignore into sums values (1, 0)")
{first}

def handle_result(output):
    with database:
        database.execute("{change}", [output.value])

pyboinc_master(make_calls, handle_result, lambda failure: None)
print(*database.execute("select total from sums").fetchone())
"""


@pytest.mark.parametrize(
    ("change", "first", "total"),
    [
        ("update sums set total = total + ?", "", 40),
        ("update sums set total = total + ?", "database.execute('update sums set total = 0')", 20),
    ],
)
def test_double_counted_sum_in_database_is_reported(
    tmp_path: Path, change: str, first: str, total: int
) -> None:
    workdir = make_workdir(tmp_path, SUMS_IN_DATABASE.format(change=change, first=first))
    assert "twice" not in workdir.run().stderr
    again = workdir.run()
    assert (again.code, again.stdout) == (0, f"{total}\n"), again
    assert ("sums.db may now hold results twice" in again.stderr) == (total == 40)


INSERTS_INTO_DATABASE = """
import sqlite3, time
database = sqlite3.connect("results.db")
database.execute("pragma {pragma}")
database.execute("create table if not exists results (id integer primary key, value {key}, time)")

def handle_result(output):
    row = output.value, time.time_ns().to_bytes(8).hex()
    database.execute(" ".join([{verb!r}, "into results (value, time) values (?, ?)"]), row)
    {commit}

pyboinc_master(make_calls, handle_result, lambda failure: None)
database.commit()
print(*database.execute("select count(*) from results").fetchone())
"""


@pytest.mark.parametrize(
    ("pragma", "key", "verb", "commit", "rows"),
    [
        pytest.param("journal_mode = delete", "", "insert", "", 6, id="commits last"),
        pytest.param("journal_mode = wal", "", "insert", "database.commit()", 6, id="wal"),
        pytest.param("locking_mode = exclusive", "", "insert", "database.commit()", 6, id="locks"),
        pytest.param("journal_mode = wal", "unique", "replace", "", 3, id="other ids and times"),
    ],
)
def test_duplicate_database_results_are_detected_from_rows(
    tmp_path: Path, pragma: str, key: str, verb: str, commit: str, rows: int
) -> None:
    program = INSERTS_INTO_DATABASE.format(pragma=pragma, key=key, verb=verb, commit=commit)
    workdir = make_workdir(tmp_path, program)
    assert "twice" not in workdir.run().stderr
    again = workdir.run()
    assert (again.code, again.stdout) == (0, f"{rows}\n"), again
    assert again.stderr.count("results.db may now hold results twice") == (rows == 6)
    if key:
        (workdir / "app_master.py").write_text(PROGRAM.replace("range(5)", "range(7)") + program)
        more = workdir.run()
        assert (more.stdout, "twice" in more.stderr) == ("5\n", False), more


def test_sent_files_are_reported_once_across_phases(tmp_path: Path) -> None:
    phases = "for _ in range(3):\n    pyboinc_master(make_calls, print, lambda failure: None)\n"
    workdir = make_workdir(tmp_path, phases)
    (workdir / "app_slave.py").write_text(f'{SLAVE}\nopen("words.txt").close()\n')
    (workdir / "words.txt").write_text("one")
    run = workdir.run()
    assert (run.code, len(run.stdout.splitlines())) == (0, 9), run
    assert run.stderr.count("app_slave.py is sent with words.txt (3 bytes)") == 1


def test_slave_called_only_by_handler_can_use_own_classes(tmp_path: Path) -> None:
    workdir = make_workdir(
        tmp_path,
        """
from more_types import Question

def handle_result(output):
    if hasattr(output, "value"):
        pyboinc_call("second_slave.py", Question(output.value))
    else:
        print(output.text)

pyboinc_master(make_calls, handle_result, lambda failure: None)
""",
    )
    (workdir / "more_types.py").write_text(
        "from dataclasses import dataclass\n"
        "@dataclass\nclass Question:\n    value: int\n"
        "@dataclass\nclass Answer:\n    text: str\n"
    )
    (workdir / "second_slave.py").write_text(
        "from more_types import Answer\n"
        "from pyboinc import pyboinc_get_input, pyboinc_return_output\n"
        "pyboinc_return_output(Answer(f'is {pyboinc_get_input().value}'))\n"
    )
    for _ in range(2):
        run = workdir.run()
        assert run.code == 0, run
        assert sorted(run.stdout.splitlines()) == ["is 0", "is 16", "is 4"]
    workdir.check()
    (workdir / "more_types.py").write_text((workdir / "more_types.py").read_text() + "KIND = 1\n")
    assert "more_types.py changed" in workdir.run().stderr


# ---------------------------------------------------------------- faults injected into the master


@pytest.fixture
def crash_points(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """Install a hook that records every crash point; return the list that it appends to."""
    seen: list[tuple[str, str]] = []
    monkeypatch.setattr(disk, "before_step", lambda step, subject: seen.append((step, subject)))
    return seen


def test_plan_without_master_faults_installs_no_hook(crash_points: list[tuple[str, str]]) -> None:
    before = disk.before_step
    master_faults.install(FaultPlan(0.5, {FaultKind.CRASH: 0.1}, 1), 0)
    assert disk.before_step is before


def test_master_killed_fault_fires_at_seeded_steps(
    crash_points: list[tuple[str, str]],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    killed: list[int] = []
    monkeypatch.setattr(os, "kill", lambda process, number: killed.append(step))
    plan = FaultPlan(0.0, {FaultKind.MASTER_KILLED: 0.2}, 7)
    kills_per_start = []
    for start in (3, 3, 4):
        killed.clear()
        master_faults.install(plan, start)
        for step in range(1, 51):  # noqa: B007  # the fake os.kill above reads it
            disk.crash_point("handle", "1_0.out")
        kills_per_start.append(list(killed))
        assert killed == [
            n for n in range(1, 51) if plan.strikes(FaultKind.MASTER_KILLED, start, n)
        ]
    assert kills_per_start[0] == kills_per_start[1] != kills_per_start[2]
    assert "pyboinc: killed before step 'handle' (--fault master_killed)" in capsys.readouterr().err
    assert ("handle", "1_0.out") in crash_points


def test_disk_full_fault_affects_only_write_steps(
    crash_points: list[tuple[str, str]], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    master_faults.install(FaultPlan(0.0, {FaultKind.DISK_FULL: 1.0}, 7), 0)
    disk.crash_point("handle", "1_0.out")
    with pytest.raises(OSError, match="No space left on device") as caught:
        disk.crash_point("append", "log")
    assert caught.value.errno == errno.ENOSPC
    with pytest.raises(JobDirectoryError, match="cannot write .*the disk is full; nothing is lost"):
        disk.publish(tmp_path / "file", b"data")
    assert os.listdir(tmp_path) == []
    assert "the disk is full for step 'write' (--fault disk_full)" in capsys.readouterr().err


def test_master_faults_are_installed_from_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, crash_points: list[tuple[str, str]]
) -> None:
    project = scripted.install(Project(), monkeypatch)
    project.answer = lambda sequence, value: Failure(sequence, "1_0", "too many errors")
    directory = scripted.make_directory(tmp_path / "job")
    with pytest.raises(JobDirectoryError, match="the disk is full"):
        scripted.run(directory, lambda: None, print, fault={"disk_full": 1.0})
    assert ("lock", str(directory / ".pyboinc/lock")) in crash_points
    monkeypatch.setattr(disk, "before_step", lambda step, subject: None)
    with pytest.raises(JobsFailed):
        scripted.run(directory, lambda: pyboinc_call("app_slave.py", 1), print)
