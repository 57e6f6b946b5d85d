"""Tests that an edited program never gets stale results and never recomputes valid ones.

Each test runs a master, changes its code, arguments or files, and runs it again.  Exit code 4 means
that PyBOINC stopped to ask the user what to do about a change.  ``crash(step)`` kills the master
just before a named step.

The steps used here are "make calls", "begin batch" and "make jobs", which start a phase, and
"load", "handle" and "handled", which each outcome passes in turn.  With ``number=4``, the kill
comes at the step's fourth occurrence.

The user's choices about a change are ``--trust-old-results`` (keep the results of a changed slave),
``--use-old-calls`` (go on with the recorded calls), ``--run-new-calls`` (make the new calls, and
keep the old results for later) and ``--fresh`` (start over).
"""

from __future__ import annotations

import ast
import json
import shutil
import sqlite3
import sys
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

import pytest
from runs.masters import SLAVE, Run, Workdir, crash

from pyboinc.backends import Counts
from pyboinc.jobs.jobdir.compact import CallJobMap
from pyboinc.master.resuming.uncalled import counts_of_called_jobs
from pyboinc.shipping.analysis.path_expressions import paths_looked_for
from pyboinc.shipping.analysis.path_patterns import may_refer_to

LOGGING_SLAVE = (
    SLAVE
    + """
with open({log!r}, "a") as log:
    log.write("%d\\n" % pyboinc_get_input().number)
"""
)

MASTER = """
import os, sys
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

seen = []

def make_calls():
    for number in {inputs}:
        pyboinc_call("app_slave.py", Input(number))

pyboinc_master(make_calls, lambda output: seen.append(output.value))
print("{label}", *sorted(seen))
"""


class Study(Workdir):
    """A job directory whose slave logs each input, so a test sees which jobs were computed."""

    def __init__(self, path: Path, inputs: str, label: str = "squares") -> None:
        self.slave = LOGGING_SLAVE.format(log=str(path / "computed"))
        super().__init__(path, {"app_slave.py": self.slave})
        self.write(inputs, label)

    def write(self, inputs: str, label: str = "squares") -> None:
        """Write a master that submits the expression *inputs* and prints *label* first."""
        (self / "app_master.py").write_text(MASTER.format(inputs=inputs, label=label))

    def run_and_collect(self, *flags: str, **environ: str) -> tuple[str, list[int], str]:
        """Run the master; return its stdout, the inputs that were computed, and its stderr."""
        (self / "computed").unlink(missing_ok=True)
        ran: Run = self.run(*flags, environ=environ)
        computed = self / "computed"
        numbers = [int(line) for line in computed.read_text().split()] if computed.exists() else []
        assert ran.code in (0, 4), ran.stderr
        return ran.stdout.strip(), sorted(numbers), ran.stderr


def squares(numbers: Iterable[int], label: str = "squares") -> str:
    """What the program prints for these inputs."""
    return " ".join([label, *map(str, sorted(number**2 for number in numbers))])


def test_unused_results_stay_cached_for_later_runs(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(4)")
    study.run_and_collect()
    study.write("[2, 0]")
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == (squares([2, 0]), [])
    assert "2 of 2 calls were made before, 0 are new jobs; the other results are kept" in stderr
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed, "made before" in stderr) == (squares([2, 0]), [], False)
    study.write("range(4)")
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == (squares(range(4)), [])
    assert "app_master.py changed: 4 of 4 calls were made before, 0 are new jobs\n" in stderr


def test_changed_program_without_calls_is_reported(tmp_path: Path) -> None:
    study = Study(tmp_path, "(1, 2)")
    study.run_and_collect()
    study.write("()")
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == ("squares", [])
    assert "make_calls made no calls: there is nothing to do" in stderr


def test_changed_arguments_compute_only_new_calls(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(int(sys.argv[-1]))")
    assert study.run_and_collect("2")[:2] == (squares(range(2)), [0, 1])
    printed, computed, stderr = study.run_and_collect("3")
    assert (printed, computed) == (squares(range(3)), [2])
    assert "its arguments changed: 2 of 3 calls were made before" in stderr


def test_run_new_calls_caches_alternating_input_sets(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(int(os.environ['FIRST']), int(os.environ['FIRST']) + 2)")
    assert study.run_and_collect(FIRST="1")[:2] == (squares([1, 2]), [1, 2])
    assert "--run-new-calls\n" in study.run_and_collect(FIRST="5")[2]
    assert study.run_and_collect("--run-new-calls", FIRST="5")[:2] == (squares([5, 6]), [5, 6])
    assert study.run_and_collect(FIRST="1")[:2] == (squares([1, 2]), [])
    assert study.run_and_collect(FIRST="5")[:2] == (squares([5, 6]), [])
    assert study.run_and_collect("--use-old-calls", FIRST="8")[:2] == (squares([5, 6]), [])
    assert study.run_and_collect("--run-new-calls", FIRST="8")[:2] == (squares([8, 9]), [8, 9])


READS_EARLY = """
{imports}

seen = []

def make_calls():
    for number in numbers:
        pyboinc.pyboinc_call("app_slave.py", int(number))

pyboinc.pyboinc_master(make_calls, seen.append)
print(*sorted(seen))
tables.keep(seen)
"""


@pytest.mark.parametrize(
    "imports",
    [
        "import pyboinc, tables\nnumbers = open('numbers' + '.txt').read().split()",
        "numbers = open('numbers.txt').read().split()\nimport pyboinc, tables",
        "import tables\nfrom tables import numbers\nimport pyboinc",
    ],
)
def test_file_read_before_first_pyboinc_call_is_tracked(tmp_path: Path, imports: str) -> None:
    files = {
        "app_master.py": READS_EARLY.format(imports=imports),
        "app_slave.py": "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n",
        "tables.py": "numbers = open('numbers.txt').read().split()\n"
        "def keep(*seen):\n    open('seen.txt', 'a').write(str(seen))\n",
    }
    workdir = Workdir(tmp_path / "job", files)
    (workdir / "numbers.txt").write_text("1 2")
    # An empty PYTHONPATH keeps the test suite's import hooks out of this process.
    new_python = ("sh", "-c", f"PYTHONPATH= {sys.executable} app_master.py")
    assert workdir.run(command=new_python).stdout == "1 2\n"
    assert "made before" not in workdir.run(command=new_python).stderr
    (workdir / "numbers.txt").write_text("1 2 3")
    assert workdir.run(command=new_python).stdout == "1 2 3\n"


READS_THROUGH_LIBC = """
import ctypes, glob, os
from pyboinc import pyboinc_call, pyboinc_master

def numbers(name):
    libc, data = ctypes.CDLL(None), ctypes.create_string_buffer(100)
    file = libc.open(os.fsencode(name), 0)
    libc.read(file, data, 100)
    libc.close(file)
    return map(int, data.value.split())

seen = []

def make_calls():
    for number in numbers("data/a.csv"):
        pyboinc_call("app_slave.py", number)

def handle_result(output):
    seen.append(output)
    open("seen.h5", "w").write(str(seen))

pyboinc_master(make_calls, handle_result)
print(*sorted(seen), glob.glob("*.png"))
"""


def test_file_opened_by_c_library_is_tracked(tmp_path: Path) -> None:
    """Libraries such as polars, HDF5 and netCDF open files without going through Python."""
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n"
    workdir = Workdir(
        tmp_path / "job", {"app_master.py": READS_THROUGH_LIBC, "app_slave.py": slave}
    )
    (workdir / "data").mkdir()
    (workdir / "data/a.csv").write_text("1 2")
    assert workdir.run().stdout == "1 2 []\n"
    (workdir / "plot.png").touch()
    again = workdir.run()
    assert (again.stdout, "changed" in again.stderr) == ("1 2 ['plot.png']\n", False), again
    (workdir / "data/a.csv").write_text("1 2 3")
    last = workdir.run()
    assert last.stdout == "1 2 3 ['plot.png']\n"
    assert "data/a.csv changed: 2 of 3 calls were made before" in last.stderr


def test_executed_python_file_is_tracked(tmp_path: Path) -> None:
    study = Study(tmp_path, "eval(open('settings.py').read())", label="random")
    (tmp_path / "settings.py").write_text("[1, 2]")
    assert study.run_and_collect()[0] == squares([1, 2], "random")
    (tmp_path / "settings.py").write_text("[1, 2, 3]")
    assert study.run_and_collect()[:2] == (squares([1, 2, 3], "random"), [3])


@pytest.mark.parametrize(
    "inputs",
    [
        "map(int, open('runs/run_1.out').read().split())",
        "map(len, os.listdir('runs'))",
        "map(len, __import__('glob').glob('runs/*.out'))",
    ],
)
def test_user_files_named_like_outcomes_are_tracked(tmp_path: Path, inputs: str) -> None:
    """PyBOINC's own outcome files have names such as ``1_0.out``, and don't count as changes."""
    study = Study(tmp_path, inputs)
    (tmp_path / "runs").mkdir()
    (tmp_path / "runs/run_1.out").write_text("1")
    assert len(study.run_and_collect()[1]) == 1
    (tmp_path / "runs/run_1.out").write_text("1 2")
    (tmp_path / "runs/run_10.out").touch()
    printed, computed, _ = study.run_and_collect()
    assert (len(printed.split()), len(computed)) == (3, 1)


def test_files_written_by_pyboinc_are_not_changes(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3 * ('app_master.py' in __import__('glob').glob('*')))")
    study.run_and_collect()
    assert "changed" not in study.run_and_collect()[2]


CHECKS_FOR_FILE = """
import os, random, sys
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master
{imports}
{before}
seen = []

def make_calls():
    for number in range(3):
        if {asks}:
            pyboinc_call("app_slave.py", {input})

pyboinc_master(make_calls, seen.append)
print(*sorted(map(int, seen)))
if not os.path.exists("report.txt"):
    Path("report.txt").write_text("done")
"""

EXISTENCE_CHECKS = {
    "names": {"before": "DONE = Path('done')", "asks": "not (DONE / f'{number}.txt').is_file()"},
    "module": {"imports": "import data", "asks": "number < 2 or data.has_more()"},
}


@pytest.mark.parametrize("place", EXISTENCE_CHECKS)
def test_new_run_notices_whether_a_file_exists(tmp_path: Path, place: str) -> None:
    """With "names", the master skips a call if a file exists.

    With "module", a module that it imports adds a call if a file exists.
    """
    parts = {"imports": "", "before": "", "input": "number", **EXISTENCE_CHECKS[place]}
    module = "import os\ndef has_more():\n    return os.path.exists('extra')\n"
    files = {
        "app_master.py": CHECKS_FOR_FILE.format(**parts),
        "app_slave.py": SQUARE,
        "data.py": module,
    }
    study = Workdir(tmp_path / "job", files)
    (study / "done").mkdir()
    name = "done/2.txt" if place == "names" else "extra"
    printed = []
    for is_there in (place == "names", place != "names"):
        (study / name).unlink(missing_ok=True)
        if is_there:
            (study / name).touch()
        printed.append(study.run().stdout)
    assert printed == ["0 1\n", "0 1 4\n"]


def test_existence_check_of_own_output_keeps_inputs(tmp_path: Path) -> None:
    parts = {"imports": "", "before": "old = os.path.exists('report.txt')", "asks": "True"}
    program = CHECKS_FOR_FILE.format(**parts, input="10 * random.random()")
    study = Workdir(tmp_path / "job", {"app_master.py": program, "app_slave.py": SQUARE})
    first = study.run()
    second = study.resume()
    assert (second.code, second.stdout) == (0, first.stdout), second.stderr


FILE_LOOKUPS = {
    "exists": "sum(int(open(name).read()) for name in ['exists/b'] if os.path.exists(name))",
    "path": "int((HERE / 'path' / 'b').read_text()) if (HERE / 'path' / 'b').is_file() else 0",
    "glob": "sum(int(open(name).read()) for name in glob.glob('glob/*'))",
    "walk": "sum(int(open(f'walk/{name}').read()) for name in next(os.walk('walk'))[2])",
    "rglob": "sum(int(path.read_text()) for path in (HERE / 'rglob').rglob('*'))",
    "error": "read_or_zero('b')",
}
"""Ways to look for a file ``b``, each by the name of the folder in which it looks."""

LOOKS_FOR = """
import glob, os
from pathlib import Path
HERE = Path(__file__).parent

def read_or_zero(name):
    try:
        with open(f"error/{{name}}") as file:
            return int(file.read())
    except FileNotFoundError:
        return 0

def square(number):
    return number ** 2 + sum([{looks}])
"""


def study_with_lookups(path: Path) -> tuple[Study, str]:
    """Return a job directory with a folder for each lookup, and the code that makes them all."""
    study = Study(path, "range(3)")
    for folder in FILE_LOOKUPS:
        (study / folder).mkdir()
        (study / f"{folder}/a").write_text("0")
    return study, LOOKS_FOR.format(looks=", ".join(FILE_LOOKUPS.values()))


def test_creating_file_slave_looked_for_invalidates_results(tmp_path: Path) -> None:
    study, text = study_with_lookups(tmp_path / "job")
    call = "\npyboinc_return_output(Output(square(pyboinc_get_input().number)))\n"
    (study / "app_slave.py").write_text(
        f"from pyboinc import *\nfrom app_types import *\n{text}{call}"
    )
    assert study.run_and_collect()[0] == "squares 0 1 4"
    for folder in FILE_LOOKUPS:
        (study / f"{folder}/b").write_text("5")
        run = study.run()
        assert (run.code, f"{folder}/b is new" in run.stderr) == (4, True), (folder, run.stderr)
        (study / f"{folder}/b").unlink()


def test_creating_file_pool_looked_for_recomputes_its_calls(tmp_path: Path) -> None:
    study, text = study_with_lookups(tmp_path / "job")
    pool = "\nfrom pyboinc import Executor\nwith Executor(directory='pool') as pool:\n    "
    (study / "pool.py").write_text(f"{text}{pool}print(*pool.map(square, range(3)))\n")
    in_pool = [sys.executable, "pool.py"]
    assert study.run(command=in_pool).stdout == "0 1 4\n"
    for count, folder in enumerate(FILE_LOOKUPS, 1):
        (study / f"{folder}/b").write_text("1")
        assert study.run(command=in_pool).stdout == f"{count} {count + 1} {count + 4}\n", folder


@pytest.mark.parametrize("arguments", ['"template", "case"', 'dst="case", src="template"'])
def test_new_file_in_a_copied_directory_counts_as_looked_for(arguments: str) -> None:
    patterns = paths_looked_for(ast.parse(f"shutil.copytree({arguments})"))
    files = "template/c.txt", "template/mesh/d.txt", "tables/c.txt"
    found = [any(may_refer_to(pattern, file) for pattern in patterns) for file in files]
    assert found == [True, True, False]


def test_new_case_directory_does_not_count_as_looked_for() -> None:
    patterns = paths_looked_for(ast.parse('shutil.copytree(f"cases/{number}", "work")'))
    assert not any(may_refer_to(pattern, "cases/7/input.txt") for pattern in patterns)


def test_new_data_file_for_new_input_keeps_results(tmp_path: Path) -> None:
    study = Study(tmp_path / "job", "range(2)")
    (study / "tables").mkdir()
    for number in range(3):
        study.write(f"range({number + 1})")
        (study / f"tables/{number}.csv").write_text("0")
        reads = f"open(f'tables/{{pyboinc_get_input().number}}.csv').close()\n{study.slave}"
        (study / "app_slave.py").write_text(f"from pyboinc import *\n{reads}")
        assert study.run_and_collect()[:2] == (squares(range(number + 1)), [number])


def test_file_created_by_program_is_not_its_data(tmp_path: Path) -> None:
    before = "cache = Path('cache')\nif not cache.exists(): cache.write_text('5')\n"
    before += "scale = int(cache.read_text())"
    parts = {"imports": "", "before": before, "asks": "True", "input": "scale + random.random()"}
    files = {"app_master.py": CHECKS_FOR_FILE.format(**parts), "app_slave.py": SQUARE}
    study = Workdir(tmp_path / "job", files)
    first = study.run()
    second = study.resume()
    assert (second.code, second.stdout) == (0, first.stdout), second.stderr


def test_changed_result_handling_recomputes_nothing(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3)")
    study.run_and_collect()
    study.write("range(3)", "my squares")
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == (squares(range(3), "my squares"), [])
    assert "--fresh" not in stderr


def test_equal_calls_stay_separate_jobs_after_change(tmp_path: Path) -> None:
    study = Study(tmp_path, "[1, 1]")
    assert study.run_and_collect()[1] == [1, 1]
    study.write("[1, 1, 1]")
    assert study.run_and_collect()[:2] == (squares([1, 1, 1]), [1])


def test_random_inputs_are_kept_on_resume_or_request(tmp_path: Path) -> None:
    draw = "[__import__('random').randrange(10**9) for _ in range(3)]"
    study = Study(tmp_path, draw)
    first = study.run_and_collect()[0]
    assert study.resume().stdout.strip() == first
    study.write(draw, "label")
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == ("", [])
    assert "none of the 3 calls that the program makes now matches an earlier result" in stderr
    assert study.run_and_collect("--use-old-calls")[:2] == (
        first.replace("squares", "label"),
        [],
    )
    assert study.run().code == 4


RESULTS = """
import argparse, random, sys
import settings
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for _ in range(2):
        pyboinc_call("app_slave.py", random.random())

def save(results, path):
    with open(path, "w") as file:
        print(results, file=file)

def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("table")
    parser.add_argument("other")
    parser.add_argument("-o", "--output-file")
    arguments = parser.parse_args()
    rows = open(arguments.table).read()
    results = []
    pyboinc_master(make_calls, results.append)
    save(results, arguments.output_file)
    save(results, sys.argv[2])
    save(results, settings.RESULTS["last"])
    print(results, rows)

main()
"""
"""A master with random inputs that writes its results to files named in three ways."""


def test_writing_to_existing_output_files_is_not_change(tmp_path: Path) -> None:
    slave = "from pyboinc import *\nfrom settings import SCALE\n"
    slave += "pyboinc_return_output(SCALE * pyboinc_get_input())\n"
    settings = "SCALE = 2\nRESULTS = {'last': 'last.txt'}\n"
    files = {"app_master.py": RESULTS, "app_slave.py": slave, "settings.py": settings}
    workdir = Workdir(tmp_path, files)
    for name in "table", "a", "b":
        (workdir / name).write_text("0")
    ran = workdir.run("table", "a", "-o", "b")
    assert (workdir / "a").read_text() == (workdir / "b").read_text() != ""
    assert workdir.resume("table", "a", "-o", "b").stdout == ran.stdout != ""
    (workdir / "table").write_text("1")
    prompted = workdir.resume("table", "a", "-o", "b")
    assert "its data has changed since: table changed. Choose" in prompted.stderr


POOL_BEFORE_MASTER = """
import random
from pathlib import Path
from pyboinc import Executor, pyboinc_call, pyboinc_master

RATE = int(Path("rate.txt").read_text())

def rate(number):
    return number * RATE

def make_calls():
    for rate in rates:
        pyboinc_call("app_slave.py", rate + random.random())

results = []
with Executor(directory="pool") as pool:
    rates = list(pool.map(rate, [1, 2]))
pyboinc_master(make_calls, results.append)
print(sum(results))
"""


def test_earlier_pool_counts_as_change_only_if_results_differ(tmp_path: Path) -> None:
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())"
    study = Workdir(tmp_path, {"app_master.py": POOL_BEFORE_MASTER, "app_slave.py": slave})
    (study / "rate.txt").write_text("3")
    first = study.run()
    (study / "a_new_file.txt").touch()
    again = study.resume()
    assert (again.code, again.stdout) == (0, first.stdout), again
    (study / "rate.txt").write_text("5")
    other = study.run()
    assert (other.code, other.stdout) == (4, ""), other
    assert "none of the 2 calls that the program makes now matches" in other.stderr


def test_changed_slave_requires_confirmation(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3)")
    study.run_and_collect()
    (tmp_path / "app_slave.py").write_text(study.slave.replace("** 2", "** 3"))
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == ("", [])
    assert "app_slave.py changed" in stderr
    assert study.run_and_collect("--trust-old-results")[:2] == (squares(range(3)), [])
    assert "app_slave.py changed" in study.run_and_collect()[2]
    (tmp_path / "app_slave.py").write_text(study.slave + "# as it was")
    assert study.run_and_collect()[:2] == (squares(range(3)), [])
    (tmp_path / "app_slave.py").write_text(study.slave.replace("** 2", "** 4"))
    assert "app_slave.py changed" in study.run_and_collect()[2]
    (tmp_path / "app_slave.py").write_text(study.slave.replace("** 2", "** 3"))
    assert study.run_and_collect("--fresh")[:2] == ("squares 0 1 8", [0, 1, 2])


def test_results_stay_valid_after_classes_move(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3)")
    study.run_and_collect()
    (tmp_path / "app_types.py").rename(tmp_path / "squares.py")
    (tmp_path / "app_types.py").write_text("from squares import *")
    (tmp_path / "old" / "1_1.out").unlink()
    study.write("range(4)")
    assert study.run_and_collect("--trust-old-results")[:2] == (squares(range(4)), [1, 3])


def test_renamed_class_keeps_results_and_suggests_fix(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3)")
    first = study.run_and_collect()[0]
    for name in ("app_types.py", "app_slave.py"):
        text = (tmp_path / name).read_text()
        (tmp_path / name).write_text(text.replace("Output", "Square"))
    stderr = study.run_and_collect("--trust-old-results")[2]
    assert "the class app_types.Output, which is gone." in stderr
    assert "add this line to app_types.py: Output = NEW_NAME. " in stderr
    with open(tmp_path / "app_types.py", "a") as types:
        types.write("Output = Square\n")
    assert study.run_and_collect("--trust-old-results")[:2] == (first, [])


def test_fixing_slave_without_results_needs_no_confirmation(tmp_path: Path) -> None:
    study = Study(tmp_path / "job", "range(3)")
    slave = study / "app_slave.py"
    for mistake in ("no_name", "1 / 0"):
        slave.write_text(f"{mistake}\n{study.slave}")
        run = study.run("--max-errors=1")
        assert run.code == 1 and "3 of 3 jobs can not be done" in run.stderr, run
    slave.write_text(study.slave)
    answer, computed, stderr = study.run_and_collect()
    assert (answer, computed) == ("squares 0 1 4", [0, 1, 2])
    assert "app_slave.py changed: no job has succeeded yet, so all are tried again" in stderr
    slave.write_text(study.slave.replace("** 2", "** 3"))
    assert "--trust-old-results" in study.run_and_collect()[2]


def test_raised_limit_retries_call_and_keeps_results(tmp_path: Path) -> None:
    """A higher disk limit makes the failed jobs run again.  Lowering it later changes nothing."""
    study = Study(tmp_path / "job", "range(3)")
    writes = "if pyboinc_get_input().number: open('data', 'wb').write(bytes(20_000_000))\n"
    (study / "app_slave.py").write_text(study.slave + writes)
    master = study / "app_master.py"
    text = master.read_text()
    master.write_text(text.replace("Input(number)", "Input(number), disk='1MB'"))
    assert "disk limit 1 MB reached" in study.run("--max-errors=1").stderr
    for limit, computed in (("50MB", [1, 2]), ("2MB", [])):
        master.write_text(text.replace("Input(number)", f"Input(number), disk='{limit}'"))
        assert study.run_and_collect("--max-errors=1")[:2] == (squares(range(3)), computed)


def test_unused_slave_can_be_changed_or_removed(tmp_path: Path) -> None:
    study = Study(tmp_path / "job", "range(2)")
    (study / "other.py").write_text(study.slave)
    master = study / "app_master.py"
    either = '("app_slave.py", "other.py")[number]'
    master.write_text(master.read_text().replace('"app_slave.py"', either))
    assert study.run_and_collect()[:2] == ("squares 0 1", [0, 1])
    master.write_text(master.read_text().replace("range(2)", "[1]"))
    assert study.run_and_collect()[:2] == ("squares 1", [])
    (study / "app_slave.py").write_text("changed = 1")
    assert study.run_and_collect()[:2] == ("squares 1", [])


def test_comment_in_slave_is_not_change(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3)")
    study.run_and_collect()
    (tmp_path / "app_slave.py").write_text(f'"""Squares."""\n\n# squares\n{study.slave}\n')
    assert study.run_and_collect()[:2] == (squares(range(3)), [])


TWO_PHASES = (
    MASTER.format(inputs="(2, 3)", label="first")
    + """
import pathlib
slave = pathlib.Path("app_slave.py")
slave.write_text(slave.read_text().replace("** 2", "** 3").replace("** 1", "** 3"))
seen.clear()
pyboinc_master(make_calls, lambda output: seen.append(output.value))
print("second", *sorted(seen))
"""
)


def test_slave_replacement_applies_only_to_its_own_jobs(tmp_path: Path) -> None:
    """The user's edit (``** 1``) replaces the slave of the first phase's jobs.

    The program then rewrites the slave (``** 3``) for its second phase, which must get that one.
    """
    study = Study(tmp_path, "")
    (tmp_path / "app_master.py").write_text(TWO_PHASES)
    assert study.run(environ=crash("begin batch")).killed
    (tmp_path / "app_slave.py").write_text(study.slave.replace("** 2", "** 1"))
    assert study.run_and_collect("--trust-old-results")[:2] == (
        "first 2 3\nsecond 8 27",
        [2, 2, 3, 3],
    )


def test_changed_slave_of_later_phase_requires_confirmation(tmp_path: Path) -> None:
    second = MASTER.format(inputs="range(2, 6)", label="second").replace("app_slave", "slave_2")
    study = Study(tmp_path, "")
    (tmp_path / "slave_2.py").write_text(study.slave)
    (tmp_path / "app_master.py").write_text(MASTER.format(inputs="(2, 3)", label="first") + second)
    assert study.run(environ=crash("make jobs", number=2)).killed
    # Fake an outcome for the first job of the second phase.
    outcome = tmp_path / "new" / "1_2.out"
    outcome.write_bytes((tmp_path / "old" / "1_0.out").read_bytes())
    (tmp_path / "slave_2.py").write_text(study.slave.replace("** 2", "** 3"))
    _, computed, prompted = study.run_and_collect()
    assert (computed, "slave_2.py changed" in prompted) == ([], True), prompted
    with closing(sqlite3.connect(tmp_path / ".pyboinc/local/project.sqlite")) as project:
        assert project.execute("select count(*) from workunit").fetchone() == (2,)
    assert study.run_and_collect("--trust-old-results")[0] == "first 4 9\nsecond 4 27 64 125"
    assert "slave_2.py changed" in study.run_and_collect()[2]


@pytest.mark.parametrize("inputs", ["(2, 3)", "(2, 4)"])
def test_later_phase_jobs_are_withdrawn_if_first_phase_changes(tmp_path: Path, inputs: str) -> None:
    second = MASTER.format(inputs="(6, 7)", label="second")
    study = Study(tmp_path, "")
    (tmp_path / "app_master.py").write_text(MASTER.format(inputs="(2, 3)", label="first") + second)
    assert study.run(environ=crash("make jobs", number=2)).killed
    (tmp_path / "app_master.py").write_text(MASTER.format(inputs=inputs, label="one") + second)
    assert study.run_and_collect()[0].endswith("second 36 49")
    is_other = inputs != "(2, 3)"
    assert ("cancelled 2 jobs" in (tmp_path / ".pyboinc/log").read_text()) == is_other


def test_prepended_phase_keeps_existing_results(tmp_path: Path) -> None:
    study = Study(tmp_path, "(2, 3)")
    assert study.run_and_collect()[1] == [2, 3]
    text = (study / "app_master.py").read_text()
    first = MASTER.format(inputs="(6, 7)", label="first").replace("make_calls", "calibrate")
    (study / "app_master.py").write_text(first + text)
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == (f"first 36 49\n{squares((2, 3))}", [6, 7]), stderr
    assert study.run_and_collect()[:2] == (printed, [])


def test_killed_and_changed_master_reuses_finished_jobs(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(6)")
    killed = study.run(environ=crash("handle", number=4))
    assert killed.killed
    study.write("range(8)")
    printed, computed, _ = study.run_and_collect()
    assert printed == squares(range(8))
    assert set(computed) >= {6, 7}
    assert len(list((tmp_path / "old").iterdir())) == 8


def test_unrequested_jobs_are_withdrawn_until_requested_again(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(6)")
    assert study.run(environ=crash("handle", number=2)).killed
    study.write("[0, 7]")
    printed, computed, _ = study.run_and_collect()
    assert printed == squares([0, 7])
    assert 7 in computed
    status = study.run(command=(sys.executable, "-m", "pyboinc", "status", "--json"))
    assert status.code == 0
    counts = json.loads(status.stdout)["jobs"]
    assert (counts["total"], counts["done"], counts["failed"], counts["handled"]) == (2, 2, 0, 2)
    study.write("range(6)")
    printed, again, _ = study.run_and_collect()
    assert printed == squares(range(6))
    assert not set(again) & {0, 7}


DIES_BEFORE_WITHDRAWING_JOBS = """
import os, signal
from pyboinc.backends.local import LocalBackend

LocalBackend.withdraw = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
"""


def test_next_run_withdraws_jobs_after_master_is_killed(tmp_path: Path) -> None:
    """The unwanted jobs never end, so they would block the requested ones."""
    study = Study(tmp_path, "range(6)")
    endless = "import time\nwhile 0 < pyboinc_get_input().number < 6: time.sleep(0.1)\n"
    # Insert the loop before the lines that log the input.
    text, end = study.slave.rsplit("\n\n", 1)
    (tmp_path / "app_slave.py").write_text(f"{text}\n{endless}\n{end}")
    assert study.run(environ=crash("handle")).killed
    study.write("[0, 7]")
    program = (tmp_path / "app_master.py").read_text()
    (tmp_path / "app_master.py").write_text(DIES_BEFORE_WITHDRAWING_JOBS + program)
    assert study.run().killed
    (tmp_path / "app_master.py").write_text(program)
    assert study.run_and_collect()[0] == squares([0, 7])


PARSING = """
import argparse
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

parser = argparse.ArgumentParser()
parser.add_argument("first", type=int)
parser.add_argument("--seed", type=int, default=0)
arguments = parser.parse_args()
seen = []

def make_calls():
    for number in range(arguments.first, arguments.first + 3):
        pyboinc_call("app_slave.py", Input(number + arguments.seed))

pyboinc_master(make_calls, lambda output: seen.append(output.value))
print(*sorted(seen))
"""


def test_pyboinc_flags_are_hidden_from_program_parser(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_master.py": PARSING})
    assert workdir.run("0", "--workers=1").stdout == "0 1 4\n"
    prompted = workdir.run("5", "--workers", "1")
    assert prompted.code == 4 and "python app_master.py 5 --use-old-calls" in prompted.stderr
    accepted = workdir.run("5", "--use-old-calls")
    assert accepted.stdout == "0 1 4\n"
    assert "its arguments changed: continuing with the recorded calls" in accepted.stderr
    assert workdir.run("--fresh", "5").stdout == "25 36 49\n"
    # The program defines --seed itself, so PyBOINC leaves that flag to it.
    both = workdir.run("5", "--seed", "1")
    assert both.stdout == "36 49 64\n"
    assert workdir.run("5", "--frsh").code == 2


SCALED = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
with open("scale.txt") as file:
    pyboinc_return_output(float(file.read()) * pyboinc_get_input())
"""

WRITING = """
import sys
from pyboinc import pyboinc_call, pyboinc_master

seen = []

def make_calls():
    with open("scale.txt", "w") as file:
        file.write(sys.argv[1])
    for number in range(3):
        pyboinc_call("app_slave.py", number)

pyboinc_master(make_calls, seen.append)
print(*sorted(seen))
"""


def test_generated_slave_file_is_part_of_cache_key(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_slave.py": SCALED, "app_master.py": WRITING})
    assert workdir.run("1").stdout == "0.0 1.0 2.0\n"
    assert workdir.run("10").code == 4
    assert workdir.run("1").stdout == "0.0 1.0 2.0\n"
    assert workdir.run("10", "--fresh").stdout == "0.0 10.0 20.0\n"


ROUNDS = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range(3):
        pyboinc_call("app_slave.py", number)

scale = 1.0
for _ in range(3):
    with open("scale.txt", "w") as file:
        file.write(str(scale))
    seen = []
    pyboinc_master(make_calls, seen.append)
    scale += sum(seen)
    print(scale)
"""


def test_run_resumes_with_file_rewritten_in_each_phase(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_slave.py": SCALED, "app_master.py": ROUNDS})
    assert workdir.run(environ=crash("load", "1_4.out")).killed
    for _ in range(2):
        run = workdir.run()
        assert (run.stdout, run.code) == ("4.0\n16.0\n64.0\n", 0), run
    assert len(workdir.workunits("1")) == 9


HANDLERS_WRITE = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range(3):
        pyboinc_call("app_slave.py", number)

def handle_result(output):
    seen.append(output)
    with open("scale.txt", "w") as file:
        file.write(str(1.0 + sum(seen)))

seen = []
for _ in range(3):
    pyboinc_master(make_calls, handle_result)
    print(sum(seen))
"""


def test_run_resumes_with_file_written_by_handlers(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_slave.py": SCALED, "app_master.py": HANDLERS_WRITE})
    (workdir / "scale.txt").write_text("1.0")
    assert workdir.run("--include=scale.txt", environ=crash("load", "1_4.out")).killed
    assert workdir.crashed()
    for _ in range(2):
        run = workdir.resume()
        assert (run.stdout, run.code) == ("3.0\n15.0\n63.0\n", 0), run
    assert len(workdir.workunits("1")) == 9


SKIPS_STAGES = """
import os
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range(3):
        pyboinc_call("app_slave.py", 10 * len(stage) + number)

for stage in ("tin", "iron", "silver"):
    if not os.path.exists(f"{stage}.txt"):
        seen = []
        pyboinc_master(make_calls, seen.append)
        with open(f"{stage}.txt", "w") as file:
            print(*sorted(seen), file=file)
print(*(open(f"{stage}.txt").read().strip() for stage in ("tin", "iron", "silver")), sep=", ")
"""

IN_A_DATABASE = """
import sqlite3
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range(3):
        pyboinc_call("app_slave.py", 10 * len(stage) + number)

answers = sqlite3.connect("answers.db", isolation_level=None)
answers.execute("create table if not exists answer (stage primary key, text)")
for stage in ("tin", "iron", "silver"):
    if not answers.execute("select * from answer where stage = ?", (stage,)).fetchone():
        seen = []
        pyboinc_master(make_calls, seen.append)
        text = " ".join(map(str, sorted(seen)))
        answers.execute("insert into answer values (?, ?)", (stage, text))
print(*(text for (text,) in answers.execute("select text from answer order by rowid")), sep=", ")
"""

STAGES = "900 961 1024, 1600 1681 1764, 3600 3721 3844"

SKIPS_FIRST_PHASE = """
import json
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

def first():
    for number in (3, 4, 5):
        pyboinc_call("app_slave.py", number)

def second():
    for number in json.loads(saved.read_text()):
        pyboinc_call("app_slave.py", number)

saved, seen, last = Path("first.json"), [], []
if not saved.exists():
    pyboinc_master(first, seen.append)
    saved.write_text(json.dumps(sorted(seen)))
pyboinc_master(second, last.append)
print(*sorted(last))
"""


@pytest.mark.parametrize("step", ["make calls", "handled"])
@pytest.mark.parametrize(
    ("program", "answer"),
    [
        pytest.param(SKIPS_STAGES, STAGES, id="stages"),
        pytest.param("import random" + SKIPS_STAGES, STAGES, id="random"),
        pytest.param(IN_A_DATABASE, STAGES, id="database"),
        pytest.param(SKIPS_FIRST_PHASE, "81 256 625", id="first"),
    ],
)
def test_phase_after_skipped_phase_gets_its_own_results(
    tmp_path: Path, program: str, answer: str, step: str
) -> None:
    """The program is killed in its second phase, and skips the finished first one on restart.

    Its first ``pyboinc_master`` call then must not get the results of the skipped phase.  The case
    "random" imports that module, but draws nothing, so chance can't explain its different calls.
    """
    workdir = Workdir(tmp_path / "job", {"app_slave.py": SQUARE, "app_master.py": program})
    assert workdir.run(environ=crash(step, number=2 if step == "make calls" else 5)).killed
    for _ in range(2):
        run = workdir.run()
        assert (run.stdout, run.code) == (f"{answer}\n", 0), run


def test_unfinished_first_phase_is_not_skipped(tmp_path: Path) -> None:
    """The inputs are random, so making the calls again would create extra jobs."""
    program = "import random" + SKIPS_STAGES.replace("+ number", "+ random.random()")
    workdir = Workdir(tmp_path / "job", {"app_slave.py": SQUARE, "app_master.py": program})
    assert workdir.run(environ=crash("handled", number=2)).killed
    assert workdir.run().code == 0
    assert len(workdir.workunits("1")) == 9


def test_job_number_is_consistent_across_commands(tmp_path: Path) -> None:
    """Users see a job's position among the current calls, which an edit has changed.

    The call with 'seven' is now job 2, although its name is ``1_6``.  Job 3 reuses ``1_2``, and no
    call asks for ``1_0`` any more.
    """
    study = Study(tmp_path, "range(4)")
    study.run_and_collect()
    study.write("[9, 8, 'seven', 2]")

    def cli(*words: str) -> Run:
        return study.run(command=[sys.executable, "-m", "pyboinc", *words])

    run = study.run("--max-errors", "1")
    for report in (run.stderr, cli("errors").stdout):
        assert "jobs:    2\n" in report
        assert "replay:  pyboinc replay 2\n" in report
    cause = json.loads(cli("errors", "--json").stdout)["causes"][0]
    assert (cause["jobs"], cause["replay"]) == ([2], "pyboinc replay 2")
    for job, slave in (("2", "job 2, "), ("1_6", "job 2, "), ("1_0", "job 1_0, ")):
        assert slave in cli("replay", job).stderr
    assert cli("replay", "3").stdout == cli("replay", "1_2").stdout != ""
    assert "there is no job 4" in cli("replay", "4").stderr
    assert "1 job will be done again" in cli("rerun", "--job", "2").stdout
    assert cli("rerun", "--failed", "--job", "1_6").stdout.startswith("Job 2 has no outcome yet")


SEARCHING = """
import random
from pyboinc import pyboinc_call, pyboinc_master

seen = []

def make_calls():
    for _ in range(3):
        pyboinc_call("app_slave.py", random.random())

def handle_result(output):
    seen.append(output)
    if len(seen) == 3:
        pyboinc_call("app_slave.py", {best})

pyboinc_master(make_calls, handle_result)
print(*seen)
"""


def test_changed_handler_calls_keep_random_inputs(tmp_path: Path) -> None:
    slave = "from pyboinc import *\npyboinc_return_output(2 * pyboinc_get_input())\n"
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave})
    answers = []
    for best in (5, 6, 5):
        (workdir / "app_master.py").write_text(SEARCHING.format(best=best))
        run = workdir.run(*["--use-old-calls"] * bool(answers))
        assert run.code == 0, run
        answers.append(run.stdout.split())
        assert answers[-1][3] == str(2 * best)
    assert answers[0] == answers[2] and answers[0][:3] == answers[1][:3]
    assert len(workdir.workunits("1")) == 5


def test_renamed_slave_keeps_results(tmp_path: Path) -> None:
    program = MASTER.replace("lambda output: seen.append(output.value)", "handle").replace(
        "pyboinc_master(",
        "def handle(output):\n"
        "    seen.append(output.value)\n"
        '    if output.value == 1: pyboinc_call("app_slave.py", Input(5))\n\n'
        "pyboinc_master(",
    )
    study = Study(tmp_path, "range(3)")
    (study / "app_master.py").write_text(program.format(inputs="range(3)", label="squares"))
    assert study.run_and_collect()[:2] == (squares([0, 1, 2, 5]), [0, 1, 2, 5])
    (study / "app_slave.py").rename(study / "square.py")
    text = program.replace("app_slave.py", "square.py")
    (study / "app_master.py").write_text(text.format(inputs="range(4)", label="squares"))
    assert study.run_and_collect()[:2] == (squares([0, 1, 2, 3, 5]), [3])
    assert study.run_and_collect()[:2] == (squares([0, 1, 2, 3, 5]), [])


def test_suggested_commands_work_for_replaced_slave(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(3)")
    first = study.run_and_collect()[0]
    (study / "app_slave.py").unlink()
    (study / "other.py").write_text(study.slave.replace("** 2", "** 3"))
    text = MASTER.replace("app_slave.py", "other.py")
    (study / "app_master.py").write_text(text.format(inputs="range(3)", label="squares"))
    printed, computed, stderr = study.run_and_collect()
    assert (printed, computed) == ("", []) and "app_slave.py is gone" in stderr
    assert study.run_and_collect("--trust-old-results", "--use-old-calls")[:2] == (first, [])
    assert study.run_and_collect("--fresh")[:2] == ("squares 0 1 8", [0, 1, 2])


def test_renamed_data_directory_summarizes_missing_files(tmp_path: Path) -> None:
    study = Study(tmp_path, "range(1)")
    (study / "data/1900").mkdir(parents=True)
    for number in range(9):
        (study / f"data/1900/{number}.txt").write_text("a")
    study.run_and_collect("--include", "data/*/*.txt")
    (study / "data/1900").rename(study / "data/1901")
    stderr = study.run_and_collect()[2]
    assert "data/1900/1.txt is gone; data/1900/2.txt is gone and 6 more. Choose:" in stderr


SHARED_OPTIONS = """
import argparse
from pathlib import Path
import sys

HERE = Path(sys.argv[0]).parent

def read():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rate", type=float, default=1.0)
    return parser.parse_args()

{args}

if __name__ == "__main__":
    print(read())
"""

SHARING_MASTER = """
import options
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", options.read().rate), print)
"""

SHARING_SLAVE = """
import options
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input() * {factor})
"""


@pytest.mark.parametrize(
    ("args", "factor", "warns"),
    [
        ("args = read()", "options.args.rate", True),
        ("", "options.read().rate", True),
        ("", 2, False),
    ],
)
def test_slave_reading_master_arguments_warns(
    tmp_path: Path, args: str, factor: object, warns: bool
) -> None:
    """A slave gets no command-line arguments, so it silently uses the parser's defaults."""
    options = SHARED_OPTIONS.format(args=args)
    slave = SHARING_SLAVE.format(factor=factor)
    files = {"app_master.py": SHARING_MASTER, "app_slave.py": slave, "options.py": options}
    workdir = Workdir(tmp_path / "job", files)
    without, *runs = workdir.run(), workdir.run("--rate", "3"), workdir.run("--rate", "4")
    warning = "app_slave.py, or a module of it, reads the program's arguments; a slave has none"
    assert [warning in run.stderr for run in (without, *runs)] == [False, warns, warns], runs


SKIPS_DONE_FILES = """
import json, os, pathlib, random
from pyboinc import pyboinc_call, pyboinc_master

best = json.load(open("best.json")) if os.path.exists("best.json") else []
pathlib.Path("done").mkdir(exist_ok=True)
done = [*os.listdir("done"), *(path.name for path in pathlib.Path("done").glob("1*"))]
waiting = os.listdir("waiting")
seen = []

def make_calls():
    for name in waiting:
        if name not in done:
            pyboinc_call("app_slave.py", int(name) + random.random())

def handle_result(output, job):
    seen.append(output)
    name = str(int(job.input))
    if os.path.exists(f"waiting/{name}"):
        os.replace(f"waiting/{name}", f"done/{name}")
    with open("best.json", "w") as file:
        json.dump(max(seen), file)

pyboinc_master(make_calls, handle_result)
print(len(seen), sorted(map(int, seen)))
"""


APPENDS = """
import os, random
from pyboinc import pyboinc_call, pyboinc_master

{open}
seen = []

def make_calls():
    for number in range(6):
        if number not in done:
            pyboinc_call("app_slave.py", number + random.random())

def handle_result(output):
    seen.append(output)
    {write}

pyboinc_master(make_calls, handle_result)
print(len(seen), sorted(map(int, seen)))
"""

TO_A_TABLE = {
    "open": """
done = [int(line) for line in open("done.csv")] if os.path.exists("done.csv") else []
table = open("done.csv", "a")
""",
    "write": "print(int(output), file=table)",
}

TO_A_DATABASE = {
    "open": """
import sqlite3
database = sqlite3.connect("done.db")
database.execute("create table if not exists done (number)")
done = [number for number, in database.execute("select * from done")]
""",
    "write": """
    with database:
        database.execute("insert into done values (?)", [int(output)])
""",
}


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize("parts", [TO_A_TABLE, TO_A_DATABASE], ids=["table", "database"])
def test_handler_writes_to_already_open_file_are_not_changes(
    tmp_path: Path, parts: dict[str, str], has_file: bool
) -> None:
    program = APPENDS.format(**parts)
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n"
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": program})
    if has_file:
        (workdir / "first.py").write_text(parts["open"].replace("\n", "\nimport os\n", 1))
        assert workdir.run(command=[sys.executable, "first.py"]).code == 0
    assert workdir.run(environ=crash("handled", number=4)).killed
    for _ in range(2):
        run = workdir.resume()
        assert (run.code, run.stdout) == (0, "6 [0, 1, 2, 3, 4, 5]\n"), run


SAVES_ANSWERS = """
import json, os
from pyboinc import pyboinc_call, pyboinc_master

done = json.load(open("done.json")) if os.path.exists("done.json") else {}

def make_calls():
    for number in range(3):
        if str(number) not in done:
            pyboinc_call("app_slave.py", number)

def handle_result(output, job):
    done[str(job.input)] = output
    with open("done.json", "w") as file:
        json.dump(done, file)

pyboinc_master(make_calls, handle_result)
print(*sorted(done.values()))
"""


def test_deleted_answer_file_is_recomputed(tmp_path: Path) -> None:
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n"
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": SAVES_ANSWERS})
    (workdir / "done.json").write_text('{"0": 100}')
    assert [workdir.run().stdout, workdir.resume().stdout] == ["1 2 100\n"] * 2
    (workdir / "done.json").unlink()
    again = workdir.run()
    assert again.stdout == "0 1 2\n", again
    assert "2 of 3 calls were made before" in again.stderr


def test_files_changed_by_handlers_do_not_drop_results(tmp_path: Path) -> None:
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n"
    workdir = Workdir(tmp_path / "job", {"app_slave.py": slave, "app_master.py": SKIPS_DONE_FILES})
    (workdir / "waiting").mkdir()
    for number in range(6):
        (workdir / "waiting" / str(number)).touch()
    assert workdir.run(environ=crash("handled", number=4)).killed
    assert len(list((workdir / "done").iterdir())) == 4
    for _ in range(2):
        run = workdir.resume()
        assert (run.code, run.stdout) == (0, "6 [0, 1, 2, 3, 4, 5]\n"), run
    assert len(workdir.workunits("1")) == 6
    again = workdir.run()
    assert (again.code, "makes only 0 of its 6 calls" in again.stderr) == (4, True), again


def test_slave_reading_master_environment_warns(tmp_path: Path) -> None:
    slave = SHARING_SLAVE.format(factor='float(os.environ.get("RATE", "1"))')
    files = {"app_slave.py": f"import os{slave}", "options.py": SHARED_OPTIONS.format(args="")}
    workdir = Workdir(tmp_path / "job", {"app_master.py": SHARING_MASTER, **files})
    runs = [workdir.run("--fresh", environ=environ) for environ in ({}, {"RATE": "3"})]
    warning = "app_slave.py, or a module of it, reads RATE from the environment; hosts have their"
    assert [warning in run.stderr for run in runs] == [False, True], runs


SETS_MODULE_VARIABLES = """
import app_types
from app_types import *
from pyboinc import pyboinc_call, pyboinc_master

{sets}
seen = []

def make_calls():
    pyboinc_call("app_slave.py", Cell(1))

pyboinc_master(make_calls, seen.append)
print(*seen)
"""

SHARED = """
GAIN = 1.0
GAINS = {"low": 1.0}
made = 0
cache = None
try:
    from math import fsum
except ImportError:
    fsum = None

class Options:
    def __init__(self):
        self.gain = 1.0

class Table(dict):
    __getattr__ = dict.__getitem__

class Cell:
    size = 1.0

    def __init__(self, number):
        global made, cache
        made += 1
        cache = "filled"
        self.number = number

    def value(self):
        low = GAINS["low"] * options.gain
        return fsum([self.number * self.size * GAIN * low, 0 * made * len(cache or "")])

def use_gain(gain):
    global GAIN
    GAIN = gain

options = Options()
"""
"""An ``app_types.py`` with variables that a master may set, and some that it changes itself."""


@pytest.mark.parametrize(
    ("sets", "expected"),
    [
        ("app_types.GAIN = 2.0", "app_types.GAIN"),
        ("use_gain(2.0)", "app_types.GAIN"),
        ("GAINS['low'] = 2.0", "app_types.GAINS"),
        ("Cell.size = 2.0; options.gain = 3.0", "app_types.Cell.size, app_types.options.gain"),
        ("app_types.GAIN = 1.0; Cell.color = 'red'; cell = Cell(1); cell.size = 2.0", ""),
        ("table = Table()\nif table: table.mesh.size = 1", ""),
    ],
)
def test_setting_variable_in_slave_module_warns(tmp_path: Path, sets: str, expected: str) -> None:
    """A slave imports the module from its file, so it does not see the master's assignments."""
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input().value())\n"
    files = {"app_types.py": SHARED, "app_slave.py": slave}
    workdir = Workdir(
        tmp_path / "job", {"app_master.py": SETS_MODULE_VARIABLES.format(sets=sets), **files}
    )
    run = workdir.run()
    assert run.stdout == "1.0\n", run
    warning = f"the program has set {expected}, and its slaves don't see that"
    assert (warning in run.stderr, "has set" in run.stderr) == (bool(expected), bool(expected)), (
        run.stderr
    )


FROM_MASTER = """
import sys
from pyboinc import pyboinc_call, pyboinc_master

gain = 1.0
number = 1
{sets}

def scaled(value):
    return value * gain

def make_calls():
    {calls}
    pyboinc_call("app_slave.py", number)

if __name__ == "__main__":
    pyboinc_master(make_calls, print)
"""


@pytest.mark.parametrize(
    ("sets", "calls", "expected"),
    [
        ("if len(sys.argv) > 1: gain = float(sys.argv[1])", "", True),
        ("", "global gain; gain = 2.0", True),
        ("gain = 2.0 / 2", "", False),
        ("if len(sys.argv) > 1: number = int(sys.argv[1]) // 2", "", False),
    ],
)
def test_slave_importing_master_variables_warns(
    tmp_path: Path, sets: str, calls: str, expected: bool
) -> None:
    slave = (
        "from pyboinc import *\nfrom app_master import scaled\n"
        "pyboinc_return_output(scaled(pyboinc_get_input()))\n"
    )
    program = FROM_MASTER.format(sets=sets, calls=calls or "pass")
    workdir = Workdir(tmp_path / "job", {"app_master.py": program, "app_slave.py": slave})
    run = workdir.run("2")
    assert run.stdout == "1.0\n", run
    assert ("the program has set app_master.gain, and its slaves" in run.stderr) == expected, run
    assert expected or "has set" not in run.stderr


AVERAGES = """
from pyboinc import JobsFailed, pyboinc_call, pyboinc_master

roots, sums = {}, []

def first():
    for number in range(4):
        pyboinc_call("app_slave.py", number, max_errors=1)

def second():
    for number in range(0, len(roots), 2):
        pyboinc_call("sum.py", [roots[key] for key in sorted(roots)][number:number + 2])

try:
    pyboinc_master(first, lambda output, job: roots.update({job.input: output}))
except JobsFailed:
    pass
pyboinc_master(second, sums.append)
print(*sorted(sums))
"""

ROOT = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output((pyboinc_get_input() - {least}) ** 0.5 // 1)
"""

SUM = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(sum(pyboinc_get_input()))
"""


@pytest.mark.parametrize(
    ("again", "failed", "answers"),
    [
        ("rerun", 2, ("1.0\n", "1.0 1.0\n")),
        ("removed", 2, ("1.0\n", "1.0 1.0\n")),
        ("rerun", 4, ("\n", "1.0 2.0\n")),
    ],
)
def test_phase_depending_on_recomputed_results_remakes_calls(
    tmp_path: Path, again: str, failed: int, answers: tuple[str, str]
) -> None:
    """The first *failed* jobs fail, because the root of a negative number can't be rounded.

    After the slave is fixed, they run *again*: by ``pyboinc rerun``, or because their failure
    reports were removed.  The second phase then has more results to sum.
    """
    files = {"app_master.py": AVERAGES, "app_slave.py": ROOT.format(least=failed), "sum.py": SUM}
    workdir = Workdir(tmp_path / "job", files)
    assert workdir.run().stdout == answers[0]
    (workdir / "app_slave.py").write_text(ROOT.format(least=0))
    if again == "rerun":
        workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "--failed"])
    else:
        for report in (workdir / "old").glob("*.error"):
            report.unlink()
    run = workdir.run("--trust-old-results")
    assert (run.code, run.stdout) == (0, answers[1]), run.stderr
    assert workdir.run("--trust-old-results").stdout == run.stdout


GAIN = """
import glob, os, sqlite3
from pyboinc import pyboinc_call, pyboinc_master

{before}
scaled, squares = [], []

def first():
    pyboinc_call("app_slave.py", 2)

def scale(output):
    {read}
    scaled.append(output * scale)
    {after}

def second():
    if scaled[0] > 10:
        pyboinc_call("app_slave.py", scaled[0])

pyboinc_master(first, scale)
print(*scaled)
"""
"""A master whose handler reads a scale from a file, on which a later call depends."""

WAYS_TO_READ_SCALE = {
    "file": "scale = int(open('scale').read())",
    "database": "(scale,), = sqlite3.connect('scale.db').execute('select scale from scales')",
    "open database": "(scale,), = database.execute('select scale from scales')",
    "address": "(scale,), = sqlite3.connect('file:scale.db?mode=ro', uri=True)"
    ".execute('select scale from scales')",
    "folder": "scale = len(os.listdir('scales'))",
    "pattern": "scale = len(glob.glob('scales/*'))",
}


def write_scale(workdir: Workdir, scale: int) -> None:
    """Store *scale* in every place that the variants in WAYS_TO_READ_SCALE read."""
    (workdir / "scale").write_text(str(scale))
    with closing(sqlite3.connect(workdir / "scale.db")) as database, database:
        database.execute("create table if not exists scales (scale)")
        database.execute("delete from scales")
        database.execute("insert into scales values (?)", [scale])
    shutil.rmtree(workdir / "scales", ignore_errors=True)
    for number in range(scale):
        (workdir / f"scales/{number}").mkdir(parents=True)


SQUARE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""


@pytest.mark.parametrize(
    ("read", "after"),
    [
        ("file", "a call of the handler"),
        ("database", "a phase"),
        *((read, "a phase") for read in WAYS_TO_READ_SCALE if read != "database"),
    ],
)
def test_file_read_by_handler_is_tracked_for_later_calls(
    tmp_path: Path, read: str, after: str
) -> None:
    parts = {"before": "", "read": WAYS_TO_READ_SCALE[read], "after": ""}
    if read == "open database":
        parts["before"] = "database = sqlite3.connect('scale.db')"
    if after == "a phase":
        master = GAIN.format(**parts) + "pyboinc_master(second, squares.append)\nprint(squares)"
    else:
        parts["after"] = "if len(scaled) == 1: second()"
        master = GAIN.format(**parts)
    workdir = Workdir(tmp_path / "job", {"app_master.py": master, "app_slave.py": SQUARE})
    answers = {
        1: ("4\n[]\n", "4\n"),
        3: ("12\n[144]\n", "12 432\n"),
        5: ("20\n[400]\n", "20 2000\n"),
    }
    for scale in (1, 3, 3, 5, 3, 1) if read == "file" else (1, 3, 3):
        write_scale(workdir, scale)
        run = workdir.run()
        assert (run.code, run.stdout) == (0, answers[scale][after != "a phase"]), run.stderr


def test_later_phase_job_is_not_counted_before_delivery() -> None:
    """The project has 35 jobs, but the program has asked for only the first 20 so far.

    The project counts 21 as done, which includes one of the other jobs.
    """
    program = CallJobMap()
    program.add(0, phase=1, count=20)
    project = Counts(total=35, queued=12, running=2, done=21, failed=0)
    assert counts_of_called_jobs(project, program, 35, []) == Counts(total=20, done=20)
