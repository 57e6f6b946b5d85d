"""How ``pyboinc simulate`` treats the files that a program writes.

It compares them between runs, reports those that it can't compare, and never changes the user's
originals.
"""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from pyboinc_simulator.answers.files_written import files_written, read_stamps
from pyboinc_simulator.campaign.shared_large_files import LARGE_FILE_BYTES
from runs.cli_apps import run_cli
from runs.masters import MASTER, SLAVE, Workdir

# ---------------------------------------------------------------- programs that write files


@pytest.fixture
def simulate_handler(tmp_path: Path) -> Callable[..., Any]:
    """A function that runs the check *faults* on a master with six jobs, and describes the run.

    *handler* is the body of ``handle_result``, and *end* is code to run after the batch.  *files*
    are added to the program's directory.  If *kills* is true, the master is killed twice.

    In the description, "same" says whether the answer equals the baseline's, "compared" lists the
    parts of the answer, and "checks" names the check to which each finding is attributed.
    """
    workdir = Workdir(tmp_path / "app", calls=6)

    def simulate(
        handler: str, end: str = "", files: dict[str, str] | None = None, kills: bool = True
    ) -> Any:
        text = MASTER.format(calls=6).partition("total = 0")
        rest = text[2].partition("def handle_result")[0]
        lines = [text[0], "import os, time", "rows = []", rest, "def handle_result(output, job):"]
        lines += [f"    {line}" for line in handler.splitlines()]
        lines += ["    assert output.value == job.input.number**2"]  # so the results matter
        program = "\n".join([*lines, "pyboinc_master(make_calls, handle_result)", end])
        (workdir / "app_master.py").write_text(program)
        for name, content in (files or {}).items():
            (workdir / name).parent.mkdir(exist_ok=True)
            (workdir / name).write_text(content)
        flags = ["--select=faults", "--hosts=20", "--failure-rate=0.3", "--seed=7", "--json"]
        flags += ["--master-crashes=2"] * kills
        result = run_cli("simulate", str(workdir / "app_master.py"), *flags)
        assert result.stdout, result.output
        report = json.loads(result.stdout)
        (run,) = report["runs"]
        assert result.exit_code == (0 if run["same"] else 1)
        return {**run, "checks": [finding["check"] for finding in report["findings"]]}

    return simulate


APPENDS_A_ROW = 'print(f"{job.input.number},{output.value}", file=open("table.csv", "a"))'


def test_rows_duplicated_by_restart_are_explained(simulate_handler: Callable[..., Any]) -> None:
    """Each row has a timestamp, which differs in every run but must not hide the duplicates."""
    run = simulate_handler(APPENDS_A_ROW.replace('f"', 'f"{time.time_ns()},'))
    assert (run["same"], run["compared"]) == (False, ["table.csv"])
    differences = "\n".join(run["differences"])
    # "+" marks an added row, and "..." stands for its timestamp.
    assert "table.csv" in differences and "+ ...," in differences
    assert run["checks"] == ["master-restart"]


KEEPS_A_SUM_IN_A_FILE = """
held = int(open("sum.txt").read()) if os.path.exists("sum.txt") else 0
print(held + output.value, file=open("sum.txt", "w"))
"""


@pytest.mark.parametrize(
    "end",
    ["", 'print("The sum is", open("sum.txt").read())'],
)
def test_doubled_sum_is_blamed_on_restart_not_order(
    simulate_handler: Callable[..., Any], end: str
) -> None:
    assert simulate_handler(KEEPS_A_SUM_IN_A_FILE, end)["checks"] == ["master-restart"]


def test_order_dependent_file_is_blamed_on_order(simulate_handler: Callable[..., Any]) -> None:
    assert simulate_handler('print(output.value, file=open("last.txt", "w"))')["checks"] == [
        "order"
    ]


def test_file_written_at_end_is_order_independent(simulate_handler: Callable[..., Any]) -> None:
    end = 'print(*sorted(rows), sep="\\n", file=open("table.csv", "w"))\nprint("done")'
    run = simulate_handler("rows.append(output.value)", end)
    assert run["same"], run
    assert run["compared"] == ["what it printed", "table.csv"]
    assert run["not_compared"] == {}


def test_modified_large_file_is_pristine_in_each_run(simulate_handler: Callable[..., Any]) -> None:
    data = "row\n" * (LARGE_FILE_BYTES // 4 + 1)
    end = 'print(os.path.getsize("data.csv"))\nprint("more", file=open("data.csv", "a"))'
    run = simulate_handler("rows.append(1)", end, {"data.csv": data}, kills=False)
    assert run["same"], run
    assert run["compared"] == ["what it printed", "data.csv"], run


def test_user_file_in_old_directory_is_available(simulate_handler: Callable[..., Any]) -> None:
    """The simulator's copy of the program omits the outcomes in old/, but not the user's files."""
    run = simulate_handler(
        "rows.append(1)", 'print(open("old/data.csv").read())', {"old/data.csv": "42"}, kills=False
    )
    assert run["same"], run
    assert run["compared"] == ["what it printed"]


def test_program_without_an_answer_is_incomplete(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app")
    text = (workdir / "app_master.py").read_text()
    # The edit turns each call of print into an expression that prints nothing.
    (workdir / "app_master.py").write_text(text.replace("print(", "str(0) or ("))
    result = run_cli("simulate", workdir / "app_master.py", "--select=baseline", "--json")
    (check,) = json.loads(result.stdout)["checks"]
    assert (result.exit_code, check["status"]) == (3, "incomplete")
    assert "prints and writes nothing" in check["incomplete"][0]


def test_slave_cannot_write_to_the_users_directory(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app", calls=1)
    (workdir / "table.csv").write_text("mine")
    (workdir / "app_slave.py").write_text(f"open({str(workdir / 'table.csv')!r}, 'w')\n{SLAVE}")
    before = read_stamps(workdir.path)
    result = run_cli(
        "simulate", workdir / "app_master.py", "--json", "--select=baseline,portability"
    )
    report = json.loads(result.stdout)
    assert report["findings"][0]["location"] == "app_slave.py:1"
    assert "table.csv: written by a job outside" in report["checks"][0]["incomplete"][0]
    assert read_stamps(workdir.path) == before


# ---------------------------------------------------------------- which files count


def test_written_files_exclude_pyboinc_state_and_bytecode(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "run" / "app")
    (workdir / "removed").write_text("")
    before = read_stamps(workdir.path)
    assert workdir.run().code == 0
    (workdir / "removed").unlink()
    (workdir / "old" / "mine").write_text("")
    (workdir / "__pycache__").mkdir(exist_ok=True)
    (workdir / "__pycache__" / "x.pyc").write_text("")
    (workdir / "data.db").write_text("")
    (workdir / "data.db-journal").write_text("")
    (workdir / "link").symlink_to("nowhere")
    os.mkfifo(workdir / "pipe")
    (tmp_path / "run" / "beside").write_text("")
    names = ["../beside", "data.db", "link", "old/mine", "pipe", "removed"]
    assert sorted(files_written(workdir.path, before)) == names


def test_written_files_exclude_pool_state(tmp_path: Path) -> None:
    """A job directory inside the program's directory, as a pool creates, is left out.

    Files whose names only resemble those of PyBOINC's or SQLite's own files do count.
    """
    workdir = Workdir(tmp_path / "run" / "app")
    pool = Workdir(workdir.path / "pool")
    before = read_stamps(workdir.path)
    assert pool.run().code == 0
    assert list((pool / "old").iterdir())
    for name in ("journal", "-wal", "pool/journal", "pool/old/mine"):
        (workdir / name).write_text("")
    names = ["-wal", "journal", "pool/journal", "pool/old/mine"]
    assert sorted(files_written(workdir.path, before)) == names


def test_non_utf8_names_are_supported(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app", calls=3)
    program, hosts, trace = (
        tmp_path / "app" / os.fsdecode(name) for name in (b"app\xe9.py", b"h\xe9.toml", b"t\xe9")
    )
    (workdir / "app_master.py").rename(program)
    hosts.write_text("[[hosts]]\ncount = 5\n")
    result = run_cli("simulate", program, "--select=faults", "--hosts", hosts, "--trace", trace)
    assert result.exit_code == 0, result.output
    assert trace.read_text("utf-8")


def test_rows_that_are_only_in_the_wal_file_count_as_written(tmp_path: Path) -> None:
    directory = tmp_path / "program"
    directory.mkdir()
    with closing(sqlite3.connect(directory / "rows.db")) as database:
        database.executescript("pragma journal_mode = wal; create table rows(number)")
    stamps = read_stamps(directory)
    with closing(sqlite3.connect(directory / "rows.db")) as database:
        database.execute("select * from rows").fetchall()
        assert files_written(directory, stamps) == {}
        database.executescript("insert into rows values (7)")
        assert files_written(directory, stamps)["rows.db"].content == b"rows: (7,)\n"


def test_write_that_keeps_the_size_and_the_time_is_noticed(tmp_path: Path) -> None:
    """A write through a memory map does that on a file system in memory."""
    original = tmp_path / "original"
    original.mkdir()
    for name in ("stack.dat", "input.dat"):
        (original / name).write_text("0")
    copy = Path(shutil.copytree(original, tmp_path / "run" / "program"))
    stamps = read_stamps(copy)
    (copy / "stack.dat").write_text("1")
    shutil.copystat(original / "stack.dat", copy / "stack.dat")
    assert list(files_written(copy, stamps, original)) == ["stack.dat"]
