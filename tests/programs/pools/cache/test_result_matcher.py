"""Tests that a pool reuses a stored result only while its function and its data are unchanged.

``Script.run`` returns two strings: what the program printed, and the calls that were really
computed.  An empty second string thus means that all results came from the cache.  A *scratch file*
is one that each call overwrites for its own use.
"""

from __future__ import annotations

import sys
from argparse import Namespace
from pathlib import Path
from uuid import uuid4

import pytest
from runs.masters import Workdir

from pyboinc.pools.local.dependency_hashes import find_dependencies
from pyboinc.reuse.keys.object_keys import key_of

HEADER = """
import functools, json, os, random, subprocess, sys, time
from pathlib import Path
from pyboinc import ProcessPoolExecutor

def note(x):
    with open("../calls.log", "a") as log:
        print(x, file=log)

def run(function, items, workers=1, **settings):
    with ProcessPoolExecutor(workers, **settings) as pool:
        return list(pool.map(function, items))
"""


class Script:
    """A program whose calls use ``note(x)`` to log that they were really computed."""

    def __init__(self, path: Path, text: str, files: dict[str, str] | None = None) -> None:
        self.workdir = Workdir(path / "job", {"fit.py": HEADER + text, **(files or {})})
        self.log = path / "calls.log"
        self.stderr = ""

    def run(self, *arguments: str, is_killed: bool = False, **environ: str) -> tuple[str, str]:
        """Return what the program printed, and the calls that were computed."""
        self.log.write_text("")
        ran = self.workdir.run(command=[sys.executable, "fit.py", *arguments], environ=environ)
        assert ran.killed if is_killed else ran.code == 0, ran
        self.stderr = ran.stderr
        return ran.stdout.strip(), " ".join(sorted(self.log.read_text().split()))

    def write(self, name: str, text: str) -> None:
        (self.workdir / name).write_text(text)

    def edit(self, old: str, new: str) -> None:
        self.write("fit.py", (self.workdir / "fit.py").read_text().replace(old, new))


@pytest.mark.usefixtures("trusted_cache")
def test_reads_cached_by_a_package_or_an_initializer_count_for_later_calls(tmp_path: Path) -> None:
    text = """
import linecache

def begin():
    global offset
    offset = int(Path("offset.txt").read_text())

def load(x):
    note(x)
    return x * int(linecache.getline("factor.txt", 1)) + offset

print(*run(load, range(3), initializer=begin))
"""
    script = Script(tmp_path, text, {"factor.txt": "1", "offset.txt": "0"})
    assert [script.run(), script.run()] == [("0 1 2", "0 1 2"), ("0 1 2", "")]
    script.write("factor.txt", "2")
    assert script.run() == ("0 2 4", "0 1 2")
    script.write("offset.txt", "1")
    assert script.run() == ("1 3 5", "0 1 2")


def test_killed_run_resumes_although_a_scratch_file_was_overwritten(tmp_path: Path) -> None:
    text = """
def work(x):
    note(x)
    Path("input.dat").write_text(str(x))
    if x == 2 and os.access("../kill", os.F_OK):
        os.kill(int(os.environ["PYBOINC_TEST_PID"]), 9)
        time.sleep(60)
    subprocess.run("cat in*.dat > $(echo out)put.dat", shell=True, check=True)
    with open("rows.csv", "a") as rows:
        rows.write(Path("output.dat").read_text())

os.environ["PYBOINC_TEST_PID"] = str(os.getpid())
with ProcessPoolExecutor(1) as pool:
    for x in range(4):
        pool.submit(work, x).result()
print(Path("rows.csv").read_text())
"""
    script = Script(tmp_path, text)
    (tmp_path / "kill").touch()
    assert script.run(is_killed=True) == ("", "0 1 2")
    (tmp_path / "kill").unlink()
    assert script.run() == ("0123", "2 3")


def test_file_that_the_program_reads_between_calls_is_not_scratch(tmp_path: Path) -> None:
    text = """
def work(x):
    Path("answer.txt").write_text(str(x))

with ProcessPoolExecutor(1) as pool:
    for x in range(3):
        pool.submit(work, x).result()
        print(Path("answer.txt").read_text(), end="")
"""
    script = Script(tmp_path, text)
    assert [script.run()[0] for _ in range(2)] == ["012", "012"]


@pytest.mark.usefixtures("trusted_cache")
def test_files_that_the_program_writes_meanwhile_do_not_prevent_reuse(tmp_path: Path) -> None:
    text = """
def work(x):
    note(x)
    time.sleep(0.02)
    os.makedirs(f"runs/{x}", exist_ok=True)
    subprocess.run(f"echo {x} > $(echo field).csv", shell=True, cwd=f"runs/{x}", check=True)
    return x

open("table.csv", "w").close()
with ProcessPoolExecutor(2) as pool:
    for x in pool.map(work, range(6)):
        with open("table.csv", "a") as table:
            print(x, time.time(), file=table)
print(len(list(Path().glob("runs/*/field.csv"))))
"""
    script = Script(tmp_path, text)
    assert [script.run(), script.run()] == [("6", "0 1 2 3 4 5"), ("6", "")]
    (script.workdir / "runs/3/field.csv").unlink()
    answer, computed = script.run()
    assert (answer, "3" in computed) == ("6", True)


def test_data_that_a_pickle_omits_is_tracked_by_its_file(tmp_path: Path) -> None:
    """A ``Molecule`` is pickled without its dose, so its hash stays the same when the dose changes.

    The pool must notice instead that doses.txt, which the program has read, has changed.
    """
    site = tmp_path / "site-packages"
    site.mkdir()
    (site / "molecules.py").write_text(
        "class Molecule:\n"
        "    def __init__(self, dose): self.dose = dose\n"
        "    def __reduce__(self): return Molecule, (None,)\n"
    )
    text = """
from molecules import Molecule

ligands = [Molecule(dose) for dose in subprocess.check_output("cat dos*", shell=True).split()]

def dose(number):
    return int(ligands[number].dose)

print(*run(dose, range(3)))
"""
    script = Script(tmp_path, text)
    for doses in ("1 1 1", "1 1 9"):
        script.write("doses.txt", doses)
        assert script.run(PYTHONPATH=str(site))[0] == doses


def test_quorum_compares_results_rather_than_what_workers_recorded(tmp_path: Path) -> None:
    """Two instances of a job must agree, although their processes have read different files."""
    text = """
@functools.cache
def load(x):
    return Path(f"{x}.txt").read_text()

def work(x):
    with open("rows.csv", "a") as rows:
        print(x, file=rows)
    return load(x % 2)

print(*run(work, range(4), workers=2, quorum=2))
"""
    assert Script(tmp_path, text, {"0.txt": "a", "1.txt": "b"}).run()[0] == "a b a b"


def test_calls_that_write_files_reach_their_quorum(tmp_path: Path) -> None:
    text = """
def work(size):
    return Path(f"{size}.dat").write_bytes(bytes(size))

print(*run(work, [3, 5_000_000], workers=2, quorum=2))
"""
    assert Script(tmp_path, text).run()[0] == "3 5000000"


@pytest.mark.parametrize("lookup", ["getattr(options, name)", "str(options)"])
def test_option_that_is_not_read_by_name_changes_the_key(lookup: str) -> None:
    """Of an ``argparse.Namespace``, a key normally covers only the options that the code names.

    These two lookups can read any option without naming it, so all options must count.
    """
    names_read = compile(lookup, "", "eval").co_names
    first, second = (
        find_dependencies(Namespace(rate=rate), "call", names_read).key() for rate in (1, 2)
    )
    assert first != second


def test_compiled_function_has_one_key_in_every_run() -> None:
    """The class imitates numba's compiled functions, which get a random ID in each run."""

    def key(function: object) -> bytes:
        states = {"uuid": str(uuid4()), "py_func": function}
        return key_of(dispatcher(states))

    members = {"__module__": "numba.core.serialize", "_reduce_states": dict.copy}
    dispatcher = type("ReduceMixin", (dict,), members)
    assert key(abs) == key(abs) != key(len)


def test_annotations_of_python_3_14_are_not_part_of_a_key() -> None:
    def key(annotate: object) -> bytes:
        return key_of(type("Point", (), {"__module__": "__main__", "__annotate_func__": annotate}))

    assert key(lambda _: 1) == key(lambda _: 2)


@pytest.mark.usefixtures("trusted_cache")
def test_shared_memory_in_an_argument_is_named_as_the_cause_of_recomputing(tmp_path: Path) -> None:
    text = """
import multiprocessing

def look_up(task):
    note(task[1])
    return task[0]["offset"] + task[1]

with multiprocessing.get_context("fork").Manager() as manager:
    shared = manager.dict(offset=10)
    print(run(look_up, [(shared, 1), (shared, 2)]))
"""
    script = Script(tmp_path, text)
    assert script.run() == script.run() == ("[11, 12]", "1 2")
    assert "memory that processes share" in script.stderr


@pytest.mark.usefixtures("trusted_cache")
def test_function_that_uses_cpu_count_is_cached(tmp_path: Path) -> None:
    text = """
from multiprocessing import cpu_count

def has_cores(number):
    note(number)
    return cpu_count() > 0

print(run(has_cores, [1, 2, 3]))
"""
    script = Script(tmp_path, text)
    script.run()
    assert script.run()[1] != "1 2 3"
    assert "memory that processes share" not in script.stderr
