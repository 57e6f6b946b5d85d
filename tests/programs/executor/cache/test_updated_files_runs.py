"""Runs, edits and resumes pipelines whose later stage changes the files of an earlier one.

The quick tests are in ``test_updated_files.py``.
"""

import os
import sys

import pytest
from runs.masters import Workdir

PIPELINE = """
import os
from pathlib import Path
from pyboinc import {pool} as Pool

def make(number):
    Path(f"{{number}}.txt").write_text(str(number))
    return f"{{number}}.txt"

def scale(name):
    value = int(Path(name).read_text()) * {factor}
    Path(name).write_text(str(value))
    return value

if __name__ == "__main__":
    with Pool(2) as pool:
        names = list(pool.map(make, (1, 2, 3)))
        print(list(pool.map(scale, names)), flush=True)
        {end}
"""

pools = pytest.mark.parametrize("pool", ["Executor", "ProcessPoolExecutor"])


def run_pipeline(path, pool, factor, end=""):
    workdir = Workdir(path, {"fit.py": PIPELINE.format(pool=pool, factor=factor, end=end)})
    return workdir.run(command=[sys.executable, "fit.py"])


@pools
def test_edited_second_stage_starts_from_the_files_of_the_first(tmp_path, pool):
    for factor in (2, 3, 3, 5):
        run = run_pipeline(tmp_path, pool, factor)
        assert run.stdout == f"{[factor, 2 * factor, 3 * factor]}\n", run.stderr
        assert (tmp_path / "3.txt").read_text() == str(3 * factor)
    assert "and another changes it in place" in run.stderr


@pools
def test_resumed_pipeline_is_reused_and_warns_only_if_a_change_is_repeated(tmp_path, pool):
    kill = "os.kill(os.getpid(), 9)"
    run_pipeline(tmp_path, pool, 2, kill)
    resumed = run_pipeline(tmp_path, pool, 2, kill)
    assert resumed.stdout == "[2, 4, 6]\n"
    assert "recomputed" not in resumed.stderr
    edited = run_pipeline(tmp_path, pool, 3, kill)
    assert edited.stderr.count("still has the changes of the last run") == 1


@pools
def test_pipeline_is_right_after_an_interrupted_rerun_and_another_script(tmp_path, pool):
    run_pipeline(tmp_path, pool, 2)
    source = (tmp_path / "fit.py").read_text()
    interrupted = source.replace("        print(", "        os.kill(os.getpid(), 9); print(")
    other = source.replace("names = ", "list(pool.map(abs, [1])); raise SystemExit; names = ")
    for text in (interrupted, other):
        Workdir(tmp_path, {"fit.py": text}).run(command=[sys.executable, "fit.py"])
        run = run_pipeline(tmp_path, pool, 2)
        assert run.stdout == "[2, 4, 6]\n", run.stderr
        assert (tmp_path / "3.txt").read_text() == "6"
        assert "may be wrong" not in run.stderr


APPENDING_PIPELINE = """
from pathlib import Path
from pyboinc import {pool} as Pool

def make(number):
    Path(f"{{number}}.txt").unlink(missing_ok=True)
    with open(f"{{number}}.txt", "a") as file:
        print(number, file=file)

def scale(number):
    value = int(Path(f"{{number}}.txt").read_text().split()[-1]) * int(Path("factor").read_text())
    with open(f"{{number}}.txt", "a") as file:
        print(value, file=file)
    return value

if __name__ == "__main__":
    with Pool(1) as pool:
        list(pool.map(make, (1, 2)))
        print(list(pool.map(scale, (1, 2))))
"""


@pools
def test_stage_that_reads_what_it_appends_to_starts_from_the_first_stages_file(tmp_path, pool):
    workdir = Workdir(tmp_path, {"fit.py": APPENDING_PIPELINE.format(pool=pool)})
    for factor in (10, 20, 30):
        (workdir / "factor").write_text(str(factor))
        run = workdir.run(command=[sys.executable, "fit.py"])
        assert run.stdout == f"{[factor, 2 * factor]}\n", run.stderr


SHARED_TABLE = """
import os
from pyboinc import {pool} as Pool

def add(row):
    header = "" if os.path.exists("rows.csv") else "header "
    with open("rows.csv", "a") as file:
        return file.write(header + row + " ")

def baseline(row):
    return add(row)

if __name__ == "__main__":
    with Pool(1) as pool:
        list(pool.map(baseline, "a"))
        list(pool.map(add, "b"))
"""


@pools
def test_table_whose_first_writer_adds_a_header_is_no_pipeline(tmp_path, pool):
    workdir = Workdir(tmp_path, {"fit.py": SHARED_TABLE.format(pool=pool)})
    for _ in ("computed", "cached"):
        run = workdir.run(command=[sys.executable, "fit.py"])
        assert (run.code, "in place" in run.stderr) == (0, False), run.stderr


OVERLAPPING = """
import ctypes, os
from pathlib import Path
from pyboinc import ProcessPoolExecutor

def meet(number, pipe):
    ctypes.CDLL(None).open(b"../" + pipe, os.O_WRONLY if number else os.O_RDONLY)

def make(number):
    meet(number, b"before")
    os.close(ctypes.CDLL(None).creat(b"%d.txt" % number, 0o600))
    meet(number, b"after")
    return f"{number}.txt"

def extend(name):
    return Path(name).write_text(Path(name).read_text() + "x")

if __name__ == "__main__":
    with ProcessPoolExecutor(2) as pool:
        print(list(pool.map(extend, list(pool.map(make, (0, 1), chunksize=1)))))
"""


@pytest.mark.linux
def test_files_that_c_code_writes_in_overlapping_calls_are_not_taken_for_shared(tmp_path):
    for pipe in ("before", "after"):
        os.mkfifo(tmp_path / pipe)
    for text in ("x", "yy"):
        workdir = Workdir(tmp_path / "job", {"fit.py": OVERLAPPING.replace('"x"', repr(text))})
        run = workdir.run(command=[sys.executable, "fit.py"])
        assert run.stdout == f"{[len(text)] * 2}\n", run.stderr
        for pipe in ("before", "after"):  # a spot check has no other call to meet
            (tmp_path / pipe).unlink(missing_ok=True)
    assert "and another changes it in place" in run.stderr


@pytest.mark.linux
def test_undone_edit_restores_a_file_that_an_overlapping_call_was_credited_with(tmp_path):
    script = OVERLAPPING.replace(
        '    os.close(ctypes.CDLL(None).creat(b"%d.txt" % number, 0o600))',
        '    with open(ctypes.CDLL(None).creat(b"%d.txt" % number, 0o600), "w") as file:\n'
        '        file.write(Path(f"{number}.in").read_text())',
    ).replace("pool.map(extend, ", "map(lambda name: Path(name).read_text(), ")
    workdir = Workdir(tmp_path / "job", {"fit.py": script, "0.in": "a"})
    for pipe in ("before", "after"):
        os.mkfifo(tmp_path / pipe)
    for text in "bcb":
        (workdir / "1.in").write_text(text)
        run = workdir.run(command=[sys.executable, "fit.py"])
        assert run.stdout == f"{['a', text]}\n", run.stderr
        for pipe in ("before", "after"):
            (tmp_path / pipe).unlink(missing_ok=True)
