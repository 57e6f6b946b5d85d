"""Tests that a master notices changes to whatever its calls were computed from.

Most tests run a program, change one thing, and run it again.  Exit code 4 means that the master has
noticed a change, and asks the user what to do.  If the master makes its calls again instead, its
message says how many of them "were made before".  So that phrase is absent if it has noticed no
change.
"""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from runs.masters import Workdir, mark_as_interrupted

SQUARE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""

PROGRAM = """
import ctypes, glob, os, random, string, sys, time
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

squares = []

def read_in_c(name):
    text = ctypes.create_string_buffer(100)
    libc = ctypes.CDLL(None)
    libc.read(libc.open(name.encode(), os.O_RDONLY), text, 100)
    return int(text.value)

def make_calls():
    for number in {numbers}:
        pyboinc_call("app_slave.py", number)

pyboinc_master(make_calls, squares.append)
print(*sorted(squares))
"""


def file_writer(name: str, text: str) -> Callable[[Path], None]:
    """Return a function that writes *text* to the file *name* in a directory, creating parents."""

    def change(workdir: Path) -> None:
        (workdir / name).parent.mkdir(parents=True, exist_ok=True)
        (workdir / name).write_text(text)

    return change


def link_creator(name: str, target: str) -> Callable[[Path], None]:
    """Return a function that points the symbolic link *name* in a directory to *target*."""

    def change(workdir: Path) -> None:
        (workdir / name).unlink(missing_ok=True)
        (workdir / name).symlink_to(target)

    return change


FILE_CASES = {
    "hidden": (
        "map(int, open('.env').read().split())",
        [file_writer(".env", "2")],
        file_writer(".env", "3"),
    ),
    "hidden folder": (
        "map(int, Path('.study/sizes').read_text().split())",
        [file_writer(".study/sizes", "2")],
        file_writer(".study/sizes", "3"),
    ),
    "link": (
        "map(int, open('latest/sizes').read().split())",
        [
            file_writer("monday/sizes", "2"),
            file_writer("tuesday/sizes", "3"),
            link_creator("latest", "monday"),
        ],
        link_creator("latest", "tuesday"),
    ),
    # These names resemble PyBOINC's own new/, old/ and outcome files, whose changes are ignored.
    "folder called new": (
        "map(len, os.listdir('measured'))",
        [file_writer("measured/ab/x", "")],
        file_writer("measured/new/x", ""),
    ),
    "folder called old": (
        "[len(Path(name).name) for name in glob.glob('measured/*')]",
        [file_writer("measured/ab/x", "")],
        file_writer("measured/old/x", ""),
    ),
    "named as an outcome": (
        "map(int, open('measured/new/run_1.out').read().split())",
        [file_writer("measured/new/run_1.out", "2")],
        file_writer("measured/new/run_1.out", "3"),
    ),
    "by a library in C": (
        "[read_in_c('measured/' + 'sizes'[::1])]",
        [file_writer("measured/sizes", "2")],
        file_writer("measured/sizes", "3"),
    ),
    "by a library in C, beside files that are listed": (
        "map(read_in_c, sorted(glob.glob('measured/*')))",
        [file_writer("measured/a", "2"), file_writer("measured/b", "2")],
        file_writer("measured/b", "3"),
    ),
    "hidden in a folder": (
        "map(len, os.listdir('measured'))",
        [file_writer("measured/.a", "")],
        file_writer("measured/.ab", ""),
    ),
}
"""For each case: the expression for the master's inputs, the set-up steps, and the change."""


@pytest.mark.parametrize(
    "case",
    FILE_CASES,
)
def test_changed_file_is_detected(tmp_path: Path, case: str) -> None:
    numbers, setup_steps, change = FILE_CASES[case]
    files = {"app_master.py": PROGRAM.format(numbers=numbers), "app_slave.py": SQUARE}
    workdir = Workdir(tmp_path / "job", files)
    for prepare in setup_steps:
        prepare(workdir)
    first = workdir.run()
    assert first.stdout == workdir.run().stdout != "", first
    change(workdir)
    run = workdir.run()
    # The master either asks what to do, or computes the square of the new input, 3.
    assert run.code == 4 or (run.code == 0 and "9" in run.stdout), run


ENVIRONMENT_READS = {
    "one": "range(int(os.environ['UP_TO']))",
    "getenv": "range(int(os.getenv('UP_TO')))",
    "bytes": "range(int(os.environb[b'UP_TO']))",
    "put together": "range(int(os.environ['_'.join(['UP', 'TO'])]))",
    "by a prefix": "range(sum(int(value) for name, value in os.environ.items() if 'UP_' in name))",
    "all": "range(int(dict(os.environ)['UP_TO']))",
    "in a path": "range(int(os.path.expandvars('$UP_TO')))",
    "template": "range(int(string.Template('$UP_TO').substitute(os.environ)))",
    "format": "range(int('{UP_TO}'.format(**os.environ)))",
}


@pytest.mark.parametrize("way", ENVIRONMENT_READS)
def test_changed_environment_variable_is_detected(tmp_path: Path, way: str) -> None:
    """Variables that merely differ between terminals must not count as a change."""
    files = {
        "app_master.py": PROGRAM.format(numbers=ENVIRONMENT_READS[way]),
        "app_slave.py": SQUARE,
    }
    workdir = Workdir(tmp_path / "job", files)
    assert workdir.run(environ={"UP_TO": "3"}).stdout == "0 1 4\n"
    again = workdir.run(environ={"UP_TO": "3", "WINDOWID": "5", "TERM_PROGRAM": "tmux"})
    assert (again.stdout, "made before" in again.stderr) == ("0 1 4\n", False), again
    assert workdir.run(environ={"UP_TO": "4"}).stdout == "0 1 4 9\n"


def test_new_environment_variable_is_detected(tmp_path: Path) -> None:
    numbers = "[int(os.environ[name]) for name in os.environ if name.startswith('SIZE_')]"
    files = {"app_master.py": PROGRAM.format(numbers=numbers), "app_slave.py": SQUARE}
    workdir = Workdir(tmp_path / "job", files)
    assert workdir.run(environ={"SIZE_A": "3"}).stdout == "9\n"
    assert workdir.run(environ={"SIZE_A": "3", "SIZE_B": "4"}).stdout == "9 16\n"


READS_A_PASSWORD = """
import os, sys
from pyboinc import pyboinc_call, pyboinc_master

word, rows = None, []

def make_calls():
    global word
    word = os.environ["DB_PASSWORD"]
    for number in range(3):
        pyboinc_call("app_slave.py", [number, sys.argv[-1]])

pyboinc_master(make_calls, rows.append)
print(word)
"""


def test_password_is_not_stored_in_readable_records(tmp_path: Path) -> None:
    slave = SQUARE.replace("pyboinc_get_input() ** 2", "pyboinc_get_input()[0]")
    workdir = Workdir(tmp_path / "job", {"app_master.py": READS_A_PASSWORD, "app_slave.py": slave})
    environ = {"DB_PASSWORD": "swordfish-1"}
    assert workdir.run("--token", "swordfish-2", environ=environ).stdout == "swordfish-1\n"
    workdir.run("--fresh", "--token", "swordfish-2", environ=environ)
    for folder, _, names in os.walk(tmp_path / "job"):
        for name in names:
            path = Path(folder, name)
            if path.stat().st_mode & 0o044 and path.suffix != ".py":
                assert b"swordfish" not in path.read_bytes(), path
    assert b"swordfish" not in (workdir / ".pyboinc/run.json").read_bytes()
    assert workdir.run("--token", "swordfish-2", environ=environ).stdout == "swordfish-1\n"


RANDOM_INPUTS = {
    "in make_calls": ("", "random.random()"),
    "at the top": ("start = random.random()", "start"),
    "own generator": ("draw = random.Random().random", "draw()"),
    "clock": ("start = time.time()", "start"),
    "environment": ("everything = {**os.environ}", "random.random()"),
}
"""For each case: a top-level statement of the master, and the expression for its input."""


@pytest.mark.parametrize("case", RANDOM_INPUTS)
def test_nondeterministic_inputs_are_kept_on_resume(tmp_path: Path, case: str) -> None:
    top, number = RANDOM_INPUTS[case]
    program = PROGRAM.format(numbers=f"[{number}]").replace("squares = []", f"squares = []\n{top}")
    workdir = Workdir(tmp_path / "job", {"app_master.py": program, "app_slave.py": SQUARE})
    first = workdir.run()
    again = workdir.resume(environ={"WINDOWID": "7"})
    assert (again.code, again.stdout) == (0, first.stdout), again
    (workdir / "app_master.py").write_text(program.replace("print(", "print('squares', "))
    assert workdir.run().code == 4
    last = workdir.run("--use-old-calls")
    assert (last.code, last.stdout) == (0, f"squares {first.stdout}"), last


def test_variable_read_by_python_itself_is_ignored(tmp_path: Path) -> None:
    """``tempfile`` reads TMPDIR, which a computing cluster may set differently for each run.

    The input is random, so the two answers are equal only if the master has kept its first call.
    """
    numbers = "[random.random() + len(__import__('tempfile').gettempdir())]"
    files = {"app_master.py": PROGRAM.format(numbers=numbers), "app_slave.py": SQUARE}
    workdir = Workdir(tmp_path / "job", files)
    answers = set()
    for name in ("job_1", "job_2"):
        (tmp_path / name).mkdir()
        answers.add(workdir.run(environ={"TMPDIR": str(tmp_path / name)}).stdout)
        mark_as_interrupted(workdir.path)
    assert len(answers) == 1 and answers != {""}, answers


def install(site: Path, version: str, factor: int) -> None:
    """Install the package ``pendulum`` in *site* as pip would, replacing any other version.

    The distribution has another name than the package.  As with pip, the hash of its script in
    RECORD differs for each installation.
    """
    shutil.rmtree(site, ignore_errors=True)
    file_writer("pendulum/__init__.py", "from pendulum.constants import FACTOR\n")(site)
    file_writer("pendulum/constants.py", f"FACTOR = {factor}\n")(site)
    record = f"pendulum/__init__.py,,\n../bin/swing,{random.random()},\n"
    file_writer(f"swinging_things-{version}.dist-info/RECORD", record)(site)


def test_upgraded_master_package_is_detected(tmp_path: Path) -> None:
    """Only ``make_calls`` imports the package.  Reinstalling the same version is not a change."""
    site = tmp_path / "site-packages"
    program = PROGRAM.format(numbers="range(__import__('pendulum').FACTOR)")
    program = f"import sys\nsys.path.append({str(site)!r}){program}"
    workdir = Workdir(tmp_path / "job", {"app_master.py": program, "app_slave.py": SQUARE})
    runs = []
    for version, factor in (("1.0", 2), ("1.0", 2), ("2.0", 3)):
        install(site, version, factor)
        runs.append(workdir.run())
    assert [run.stdout for run in runs] == ["0 1\n", "0 1\n", "0 1 4\n"]
    assert "made before" not in runs[1].stderr
    assert "the package swinging_things changed from 1.0 to 2.0: 2 of 3 calls" in runs[2].stderr


def test_upgraded_slave_package_counts_as_slave_change(tmp_path: Path) -> None:
    site = tmp_path / "site-packages"
    slave = "from pendulum import FACTOR" + SQUARE.replace("** 2", "* FACTOR")
    files = {"app_master.py": PROGRAM.format(numbers="range(3)"), "app_slave.py": slave}
    workdir = Workdir(tmp_path / "job", files)
    environ = {"PYTHONPATH": str(site)}
    install(site, "1.0", 2)
    assert workdir.run(environ=environ).stdout == "0 2 4\n"
    install(site, "2.0", 3)
    stopped = workdir.run(environ=environ)
    assert (
        stopped.code == 4
        and "computed: the package pendulum changed from 1.0 to 2.0" in stopped.stderr
    )
    assert workdir.run("--trust-old-results", environ=environ).stdout == "0 2 4\n"
    assert workdir.run(environ=environ).code == 4


@pytest.mark.parametrize(
    ("requirement", "code"), [("swinging-things>=1", 4), ("swinging-things; extra == 'plots'", 0)]
)
def test_package_that_the_slaves_package_requires_counts(tmp_path, requirement, code):
    site = tmp_path / "a" / "site-packages"
    other_site = tmp_path / "b" / "site-packages"
    file_writer("clocks.py", "")(other_site)
    file_writer("clocks-1.0.dist-info/RECORD", "clocks.py,,\n")(other_site)
    file_writer("clocks-1.0.dist-info/METADATA", f"Requires-Dist: {requirement}\n")(other_site)
    master = PROGRAM.format(numbers="range(3)")
    files = {"app_master.py": master, "app_slave.py": f"import clocks{SQUARE}"}
    workdir = Workdir(tmp_path / "job", files)
    runs = []
    for version in ("1.0", "2.0"):
        install(site, version, 2)
        file_writer(f"swinging_things-{version}.dist-info/METADATA", f"Version: {version}\n")(site)
        runs.append(workdir.run(environ={"PYTHONPATH": f"{site}:{other_site}"}))
    assert [run.code for run in runs] == [0, code]
    assert ("swinging-things changed from 1.0 to 2.0" in runs[1].stderr) == bool(code)


INBOX = """
import os
from pyboinc import pyboinc_call, pyboinc_master

squares = []

def make_calls():
    for name in sorted(os.listdir("inbox")):
        pyboinc_call("app_slave.py", [name, {given}])

def handle_result(output, job):
    squares.append(output)
    if os.path.exists(f"inbox/{{job.input[0]}}"):
        os.replace(f"inbox/{{job.input[0]}}", f"done/{{job.input[0]}}")

os.makedirs("done", exist_ok=True)
pyboinc_master(make_calls, handle_result)
print(*sorted(squares))
"""


@pytest.mark.parametrize(
    ("slave_input", "number"),
    [
        ("int(open(f'inbox/{name}').read())", "pyboinc_get_input()[1]"),
        ("os.path.abspath(f'inbox/{name}')", "int(open(pyboinc_get_input()[1]).read())"),
    ],
    ids=["read by the master", "read by the slave"],
)
def test_new_data_at_path_moved_by_handler_is_detected(
    tmp_path: Path, slave_input: str, number: str
) -> None:
    slave = SQUARE.replace("pyboinc_get_input() **", f"{number} **")
    workdir = Workdir(
        tmp_path, {"app_master.py": INBOX.format(given=slave_input), "app_slave.py": slave}
    )
    file_writer("inbox/a", "2")(workdir)
    assert [workdir.run().stdout, workdir.resume().stdout] == ["4\n", "4\n"]
    # Put the same file back, as if the master had been killed just before moving it.
    file_writer("inbox/a", "2")(workdir)
    assert workdir.resume().stdout == "4\n"
    file_writer("inbox/a", "3")(workdir)
    stopped = workdir.run()
    assert (stopped.code, stopped.stdout) == (4, ""), stopped
    assert workdir.run("--fresh").stdout == "9\n"


SKIPS_ROWS = """
import sqlite3, sys
from pyboinc import pyboinc_call, pyboinc_master

table = sqlite3.connect("results.db", isolation_level=None)
table.execute("create table if not exists squares (number primary key, square)")

def make_calls():
    done = {number for (number,) in table.execute("select number from squares")}
    for number in sorted({*range(int(sys.argv[1]))} - done):
        pyboinc_call("app_slave.py", number)

def handle_result(output, job):
    table.execute("insert or replace into squares values (?, ?)", (job.input, output))

pyboinc_master(make_calls, handle_result)
print(*table.execute("select sum(square) from squares").fetchone())
"""


def test_removed_results_database_resubmits_calls(tmp_path: Path) -> None:
    """The program skips the numbers in its database, and creates an empty one if it is missing."""
    workdir = Workdir(tmp_path, {"app_master.py": SKIPS_ROWS, "app_slave.py": SQUARE})
    assert workdir.run("3").stdout == "5\n"
    assert workdir.run("4", "--run-new-calls").stdout == "14\n"
    (workdir / "results.db").unlink()
    assert [workdir.run("4").stdout, workdir.resume("4").stdout] == ["14\n", "14\n"]
