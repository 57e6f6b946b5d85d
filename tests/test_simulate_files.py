"""``pyboinc simulate`` and files: it vouches for what it has compared, and says what it has not."""

from __future__ import annotations

import gzip
import json
import os
import sqlite3
import zipfile
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from cli_apps import verb
from masters import MASTER, Place
from pyboinc_simulator.campaign.compare_runs import VARIES_WITHOUT_FAULTS, Comparison, compare
from pyboinc_simulator.campaign.files_written import (
    MAX_STORED_BYTES,
    MAX_UNPACKED_BYTES,
    files_written,
    read_stamps,
)
from pyboinc_simulator.campaign.simulated_run import MasterExit, Run
from pyboinc_simulator.campaign.write_guard import LARGE_FILE_BYTES, WriteGuard
from quick_simulations import quick_simulations

from pyboinc.errors import ConfigurationError

pytestmark = pytest.mark.unmeasured


@pytest.fixture(scope="module", autouse=True)
def _quick() -> Iterator[None]:
    with quick_simulations():
        yield


# ---------------------------------------------------------------- programs that write files


@pytest.fixture
def simulated(tmp_path: Path) -> Callable[..., Any]:
    """Simulates a master of six calls with this handler and this end, killed twice."""
    place = Place(tmp_path / "app", calls=6)

    def simulate(
        handler: str, end: str = "", files: dict[str, str] | None = None, kills: bool = True
    ) -> Any:
        text = MASTER.format(calls=6).partition("total = 0")
        rest = text[2].partition("def handle_result")[0]
        lines = [text[0], "import os, time", "rows = []", rest, "def handle_result(output, job):"]
        lines += [f"    {line}" for line in handler.splitlines()]
        program = "\n".join([*lines, "pyboinc_master(make_calls, handle_result)", end])
        (place / "app_master.py").write_text(program)
        for name, content in (files or {}).items():
            (place / name).parent.mkdir(exist_ok=True)
            (place / name).write_text(content)
        flags = ["--hosts=20", "--failure-rate=0.3", "--seed=7", "--json"]
        flags += ["--master-crashes=2"] * kills
        result = verb("simulate", str(place / "app_master.py"), *flags)
        assert result.stdout, result.output
        (run,) = json.loads(result.stdout)["runs"]
        assert result.exit_code == (0 if run["same"] else 1)
        return run

    return simulate


APPEND = 'print(f"{job.input.number},{output.value}", file=open("table.csv", "a"))'


def test_a_handler_that_appends(simulated: Callable[..., Any]) -> None:
    """Files: rows that a restarted master writes again are explained; a time does not hide them."""
    run = simulated(APPEND.replace('f"', 'f"{time.time_ns()},'))
    assert not run["same"]
    told = "\n".join(run["differences"])
    assert "the file table.csv differs" in told
    assert "+...,0,0" in told
    assert "whatever a handler appends to a file" in told


SUM = """
held = int(open("sum.txt").read()) if os.path.exists("sum.txt") else 0
print(held + output.value, file=open("sum.txt", "w"))
"""


@pytest.mark.parametrize(
    "end",
    ["", pytest.param('print("The sum is", open("sum.txt").read())', marks=pytest.mark.sweep)],
)
def test_a_handler_that_keeps_a_sum_in_a_file(simulated: Callable[..., Any], end: str) -> None:
    """Files: a sum that a restarted master doubles is put down to that, and not to the order."""
    told = simulated(SUM, end)["differences"]
    assert "adds to a sum in a file" in told[-1], told


def test_a_file_that_depends_on_the_order(simulated: Callable[..., Any]) -> None:
    """Files: what the last result decides is put down to the order, also if a master was killed."""
    told = simulated('print(output.value, file=open("last.txt", "w"))')["differences"]
    assert "does the answer depend on which come first, or last?" in told[-1], told


def test_the_last_line_of_a_difference(tmp_path: Path) -> None:
    """Files: the last line names what was compared also where it is not the same."""
    place = Place(tmp_path / "app")
    text = (place / "app_master.py").read_text()
    text = text.replace(
        "    global total", '    open("table.csv", "a").write("1")\n    global total'
    )
    (place / "app_master.py").write_text(text)
    flags = ("--hosts=20", "--crash-at=60", "--seed=1")
    result = verb("simulate", str(place / "app_master.py"), *flags)
    last = "compared: what it printed, table.csv; 1 of 1 run differed from the run without faults"
    assert (result.exit_code, result.stdout.splitlines()[-1]) == (1, last)


def test_a_file_that_is_written_anew(simulated: Callable[..., Any]) -> None:
    """Files: one that is written when all is handled is right, in whatever order results came."""
    end = 'print(*sorted(rows), sep="\\n", file=open("table.csv", "w"))\nprint("done")'
    run = simulated("rows.append(output.value)", end)
    assert run["same"], run
    assert run["compared"] == ["what it printed", "table.csv"]
    assert run["not_compared"] == {}


def test_a_large_file_that_is_written(simulated: Callable[..., Any]) -> None:
    """Files: data that all runs share until one writes it is in each run as it was at first."""
    data = "row\n" * (LARGE_FILE_BYTES // 4 + 1)
    end = 'print(os.path.getsize("data.csv"))\nprint("more", file=open("data.csv", "a"))'
    run = simulated("rows.append(1)", end, {"data.csv": data}, kills=False)
    assert run["compared"] == ["what it printed", "data.csv"], run


def test_a_file_of_the_users_in_a_folder_called_old(simulated: Callable[..., Any]) -> None:
    """Files: a program that reads old/data.csv finds it in a simulation, too."""
    run = simulated(
        "rows.append(1)", 'print(open("old/data.csv").read())', {"old/data.csv": "42"}, kills=False
    )
    assert run["same"], run
    assert run["compared"] == ["what it printed"]


def test_a_file_outside_of_the_directory(simulated: Callable[..., Any], tmp_path: Path) -> None:
    """Files: one elsewhere is written for good, and that is said."""
    table = tmp_path / "table.csv"
    run = simulated(APPEND.replace("table.csv", str(table)), kills=False)
    assert run["same"]
    assert run["compared"] == []
    assert run["not_compared"][str(table)].startswith("not in the program's directory")
    assert table.read_text().count("0,0\n") > 1


def test_the_users_own_file_by_its_full_name(tmp_path: Path) -> None:
    """Files: a simulation does not write to the directory that it runs a copy of."""
    place = Place(tmp_path / "app")
    (place / "table.csv").write_text("mine")
    text = (place / "app_master.py").read_text()
    end = f'open({str(place / "table.csv")!r}, "w")\n'
    (place / "app_master.py").write_text(text + end)
    result = verb("simulate", str(place / "app_master.py"), "--hosts=20")
    assert result.exit_code == 1
    assert 'must leave yours alone; let the program open it as "table.csv"' in result.output
    assert (place / "table.csv").read_text() == "mine"


@pytest.mark.parametrize("event", ["os.remove", "os.truncate", "os.rename", "shutil.rmtree"])
def test_the_users_own_file_is_not_removed(tmp_path: Path, event: str) -> None:
    """Files: nor does it remove, empty or move what is there; in the copy it may."""
    copy, original = tmp_path / "run" / "app", tmp_path / "app"
    guard = WriteGuard(str(copy), str(original))
    guard.on_audit_event(event, (copy / "table.csv", copy / "moved"))
    with pytest.raises(ConfigurationError, match="must leave yours alone"):
        guard.on_audit_event(event, (original / "table.csv", copy / "moved"))


def test_a_link_out_of_the_directory(simulated: Callable[..., Any], tmp_path: Path) -> None:
    """Files: links lead where they did, and those within the directory to the copy."""
    (tmp_path / "data").write_text("42")
    (tmp_path / "app" / "data").symlink_to("../data")
    (tmp_path / "app" / "table.csv").write_text("mine")
    (tmp_path / "app" / "latest.csv").symlink_to(tmp_path / "app" / "table.csv")
    end = 'print(open("data").read())\nopen("latest.csv", "w").write("new")'
    run = simulated("rows.append(1)", end, kills=False)
    assert run["compared"] == ["what it printed", "table.csv"]
    assert (tmp_path / "app" / "table.csv").read_text() == "mine"


def test_what_is_said_at_the_end(tmp_path: Path) -> None:
    """Files: a program that printed nothing and wrote nothing is not said to give an answer."""
    place = Place(tmp_path / "app")
    text = (place / "app_master.py").read_text()
    (place / "app_master.py").write_text(text + 'open("run.log", "w").write(str(total))\n')
    command = ("simulate", str(place / "app_master.py"), "--hosts=20", "--seed=1")
    last = "compared: what it printed, run.log; 1 run with faults: the same answer as without\n"
    assert verb(*command).stdout.endswith(last)
    (place / "app_master.py").write_text(text.replace("print(", "str(0) or ("))
    result = verb(*command)
    assert result.exit_code == 0
    assert "there was nothing to compare, because the program printed" in result.stdout


# ---------------------------------------------------------------- what differs, and what may


def left(path: Path, contents: dict[str, str | bytes], printed: str = "done\n") -> Run:
    """A run that has left these files."""
    directory = path / "app"
    directory.mkdir(parents=True)
    for name, content in contents.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    lives = (MasterExit(-9, "", "", "end"), MasterExit(0, printed, ""))
    return Run(lives, 0.0, (), 0, 0, files=files_written(directory, {}))


def compared(path: Path, *contents: str | bytes, name: str = "table.csv") -> Comparison:
    """Compare runs that have left such files: without faults, with them, and without again."""
    fault_free, run, again = (left(path / str(n), {name: one}) for n, one in enumerate(contents))
    return compare(fault_free, run, lambda: again)


@pytest.mark.parametrize(
    ("contents", "told"),
    [
        (("1\n2\n", "1\n3\n", "1\n2\n"), ["    -2", "    +3"]),
        (("at 1:00\n2\n", "at 1:05\n3\n", "at 1:07\n2\n"), ["    -2", "    +3"]),
        (("a 5\n", "a 5\na 6\na 7\n", "a 8\n"), ["    +a ...  (2 more)"]),
        ((b"\xff\0" * 4, b"\xff\0" * 1000, b"\xff\0" * 4), ["2,000 bytes, without faults 8"]),
        (("", "1\n", ""), ["    +1"]),
        (("m 0.3\n", "m 0.30000000000000004\n", "m 0.3\n"), ["    +m 0.30000000000000004"]),
    ],
    ids=["text", "beside a time", "more random numbers", "bytes", "empty", "rounding"],
)
def test_differences(tmp_path: Path, contents: tuple[str, ...], told: list[str]) -> None:
    """Difference: what two fault-free runs share and one with faults has not is shown."""
    found = compared(tmp_path, *contents)
    shown = "\n".join(found.differences)
    assert "the file table.csv differs" in shown
    assert all(text in shown for text in told), shown


@pytest.mark.parametrize(
    ("name", "contents", "told"),
    [
        ("t.csv", ("1,a\n2,b\n", "2,b\n1,a\n", "1,a\n2,b\n"), "the order of lines in t.csv"),
        ("t.npy", (b"\xff\1\2", b"\xff\2\1", b"\xff\1\2"), "t.npy"),
        ("t.txt", ("at 1:00\n2\n", "at 1:05\n2\n", "at 1:07\n2\n"), '"..." in t.txt, as in "at'),
        ("t.txt", ("0.17 3\n", "0.55 4\n", "0.41 5\n"), "t.txt"),
        ("t.h5", (b"\xff1", b"\xff2", b"\xff3"), "t.h5"),
        ("plot.png", (b"\xff1", b"\xff2", b"\xff1"), "plot.png"),
        ("run.log", ("began\n", "began\nbegan\n", "began\n"), "run.log"),
        ("logs/1.txt", ("began\n", "began\nbegan\n", "began\n"), "logs/1.txt"),
    ],
)
def test_what_can_not_be_compared(
    tmp_path: Path, name: str, contents: tuple[str | bytes, ...], told: str
) -> None:
    """Not compared: times, random numbers, logs and pictures are no difference, but told."""
    found = compared(tmp_path, *contents, name=name)
    assert found.differences == []
    (what,) = found.not_compared
    assert what.startswith(told)


@pytest.mark.parametrize("name", ["log_likelihood.csv", "log-odds.txt", "catalogue.csv"])
def test_a_logarithm_is_no_log(tmp_path: Path, name: str) -> None:
    """Difference: results whose name has the word log in it are compared."""
    assert compared(tmp_path, "1\n", "2\n", "1\n", name=name).differences != []


def test_names_of_files(tmp_path: Path) -> None:
    """Names: a file that is there only with faults is a difference, but not if names are random."""
    fault_free = left(tmp_path / "0", {"a-1700.csv": "1", "b.txt": "1"})
    run = left(tmp_path / "1", {"a-1800.csv": "1", "c.txt": "1"})
    again = left(tmp_path / "2", {"a-1900.csv": "1", "b.txt": "1"})
    found = compare(fault_free, run, lambda: again)
    assert found.differences == [
        "the file b.txt exists only without faults",
        "the file c.txt exists only with faults",
    ]
    assert list(found.not_compared) == ["a-1700.csv", "a-1800.csv"]


def test_what_is_printed(tmp_path: Path) -> None:
    """Printed: a duration beside the answer is left out; an answer that is a random one is not."""

    number = count()

    def printing(*texts: str) -> Comparison:
        runs = [left(tmp_path / str(next(number)), {}, f"{text}\n") for text in texts]
        return compare(runs[0], runs[1], lambda: runs[2])

    found = printing("sum 5\n1.1 s", "sum 5\n1.2 s", "sum 5\n1.3 s")
    assert (found.differences, found.compared) == ([], ["what it printed"])
    assert list(found.not_compared) == ['"..." in what it printed, as in "... s"']
    found = printing("sum 5\n2.1 s", "sum 6\n2.2 s", "sum 5\n2.3 s")
    assert found.differences[1:4] == ["    @@ -1,2 +1,2 @@", "    -sum 5", "    +sum 6"]
    assert found.is_unexplained
    assert found.differences[-1].startswith('"..." marks words')
    assert printing("sum 1", "sum 2", "sum 3").differences[-1] == VARIES_WITHOUT_FAULTS
    assert printing("mean 0.1", "mean 0.10000000000000002", "mean 0.1").is_unexplained


# ---------------------------------------------------------------- what is in files


def database(path: Path, steps: int) -> bytes:
    """A database of four rows that were put in so many at a time."""
    path.unlink(missing_ok=True)
    connection = sqlite3.connect(path)
    connection.execute("create table t (n integer)")
    for first in range(0, 4, steps):
        with connection:
            connection.executemany(
                "insert into t values (?)", [(n,) for n in range(4)][first:][:steps]
            )
    connection.close()
    return path.read_bytes()


def archive(path: Path, year: int) -> bytes:
    """An archive that was written in some year."""
    with zipfile.ZipFile(path, "w") as opened:
        opened.writestr(zipfile.ZipInfo("a", (year, 1, 1, 0, 0, 0)), "text")
    return path.read_bytes()


@pytest.mark.parametrize(
    "make",
    [database, archive, lambda _, n: gzip.compress(b"text", mtime=n)],
    ids=["sqlite", "zip", "gzip"],
)
def test_what_is_in_a_file_counts(tmp_path: Path, make: Callable[[Path, int], bytes]) -> None:
    """Contents: when and how a database, an archive or a compressed file was written does not."""
    one, other = (
        (make(tmp_path / "made", n) for n in (1981, 1982))
        if make is not database
        else (
            make(tmp_path / "made", 1),
            make(tmp_path / "made", 4),
        )
    )
    assert one != other
    assert compared(tmp_path, one, other, one, name="t").compared == ["what it printed", "t"]


@pytest.mark.parametrize("start", [b"SQLite format 3\0", b"PK\3\4", b"\x1f\x8b"])
def test_what_only_looks_like_one(tmp_path: Path, start: bytes) -> None:
    """Contents: a file that is none of these after all is compared as it is."""
    found = compared(tmp_path, start + b"\xff1", start + b"\xff22", start + b"\xff1", name="t")
    assert found.differences[0].startswith("the file t differs: ")


def test_large_files(tmp_path: Path) -> None:
    """Contents: of large files a difference is found, and not kept in memory."""
    for size in (MAX_STORED_BYTES, MAX_UNPACKED_BYTES):
        path = tmp_path / str(size)
        found = compared(path, bytes(size + 1), bytes(size) + b"1", bytes(size + 1))
        assert found.differences[0].endswith(f"{size + 1:,} bytes, without faults {size + 1:,}")


def test_which_files_are_the_programs(tmp_path: Path) -> None:
    """Written: all that is another than before, but for PyBOINC's and what Python compiled."""
    place = Place(tmp_path / "run" / "app")
    (place / "removed").write_text("")
    before = read_stamps(place.path)
    assert place.run().code == 0
    (place / "removed").unlink()
    (place / "old" / "mine").write_text("")
    (place / "__pycache__").mkdir(exist_ok=True)
    (place / "__pycache__" / "x.pyc").write_text("")
    (place / "data.db").write_text("")
    (place / "data.db-journal").write_text("")
    (place / "link").symlink_to("nowhere")
    os.mkfifo(place / "pipe")
    (tmp_path / "run" / "stdout").write_text("")
    (tmp_path / "run" / "beside").write_text("")
    names = ["../beside", "data.db", "link", "old/mine", "pipe", "removed"]
    assert sorted(files_written(place.path, before)) == names


def test_the_files_of_pools(tmp_path: Path) -> None:
    """Written: what PyBOINC keeps in a pool's directory is its own, a file "journal" is not."""
    place = Place(tmp_path / "run" / "app")
    pool = Place(place.path / "pool")
    before = read_stamps(place.path)
    assert pool.run().code == 0
    assert list((pool / "old").iterdir())
    for name in ("journal", "-wal", "pool/journal", "pool/old/mine"):
        (place / name).write_text("")
    names = ["-wal", "journal", "pool/journal", "pool/old/mine"]
    assert sorted(files_written(place.path, before)) == names


def test_names_that_are_not_utf_8(tmp_path: Path) -> None:
    """Files: a program, its hosts and a trace may have names from a computer with other letters."""
    place = Place(tmp_path / "app", calls=3)
    program, hosts, trace = (
        tmp_path / "app" / os.fsdecode(name) for name in (b"app\xe9.py", b"h\xe9.toml", b"t\xe9")
    )
    (place / "app_master.py").rename(program)
    hosts.write_text("[[hosts]]\ncount = 5\n")
    result = verb("simulate", program, "--hosts", hosts, "--seed=1", "--trace", trace)
    assert result.exit_code == 0, result.output
    assert "the same answer as without" in result.stdout
    assert trace.read_text("utf-8")
