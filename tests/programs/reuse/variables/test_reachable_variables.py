"""Tests that a resumed master, which skips ``make_calls``, gets the variables that it had set.

Most constants below are parts of master programs, each of which changes variables in another way,
and prints them.  A second run must print the same as the first.  A variable is *reachable* if
``make_calls`` can get at it, directly or through the functions that it calls.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from runs.masters import Workdir, crash

from pyboinc.reuse.runs import start
from pyboinc.reuse.variables.reachable_variables import UNSET, reachable_variables
from pyboinc.reuse.variables.variable_values import ids_within, may_vary_between_runs

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input() ** 2)
"""

START = """
import random
from pyboinc import pyboinc_call, pyboinc_master

names, drawn, results, count = {}, [], [], 0
"""

END = """
pyboinc_master(make_calls, lambda output, job: results.append((job.index, output)))
print(count, names, drawn, sorted(results))
"""

COUNTS = """
def make_calls():
    global count
    for number, name in enumerate(["Ada", "Bo", "Cy"]):
        call(number, name)
        count += 1

def call(number, name):
    names[pyboinc_call("app_slave.py", number)] = name
"""

DRAWS = """
def make_calls():
    for _ in range(3):
        drawn.append((random.random(), np.random.random()))
        pyboinc_call("app_slave.py", sum(drawn[-1]))
"""

DRAWS_WITHOUT_A_SEED = """
def make_calls():
    dice = np.random.default_rng()
    for _ in range(3):
        drawn.append(dice.random())
        pyboinc_call("app_slave.py", drawn[-1])
"""

OWN_CLASSES = """
import logging
from collections import Counter, deque
from dataclasses import dataclass, field

@dataclass
class Point:
    x: float
    seen: list = field(default_factory=list)

class Study:
    def __init__(self):
        self.points, self.latest, self.log = {}, None, logging.getLogger("study")

study, kinds, order, grid, alias = Study(), Counter(), deque(), np.zeros(3), names
dice, others = random.Random(4), np.random.default_rng()

def make_calls():
    global drawn_first
    drawn_first = dice.random(), others.random()
    for number in range(3):
        study.points[number] = study.latest = Point(number / 2)
        kinds["odd" if number % 2 else "even"] += 1
        order.appendleft(number)
        grid[number] = number
        names[number] = str(number)
        pyboinc_call("app_slave.py", number)

def handle(output):
    study.latest.seen.append(output)

pyboinc_master(make_calls, handle)
print(study.points[0], sorted(study.points[2].seen), kinds, order, grid, alias)
print(drawn_first, dice.random(), others.random())
"""

CHANGES_ANOTHER_MODULE = """
import functools
import notes

class Study:
    jobs = {}

    def __call__(self, calls):
        for number in range(calls):
            notes.take(number)
            self.jobs[pyboinc_call("app_slave.py", number)] = f"number {number}"

pyboinc_master(functools.partial(Study(), 3), results.append)
print(notes.taken, notes.last, Study.jobs, sorted(results))
"""

NOTES = """
taken, last = [], None

def take(number):
    global last
    taken.append(number)
    last = number
"""

ODD_OBJECTS = """
class Answers(dict):
    __getattr__ = dict.__getitem__

class Refuses:
    def __getattr__(self, name):
        raise RuntimeError("not now")

    @property
    def __class__(self):
        raise RuntimeError("not now")

class Node:
    def __init__(self, following):
        self.following, self.visits = following, 0

node, settings, refuses = None, Answers(calls=3), Refuses()
for _ in range(5000):
    node = Node(node)

def make_calls():
    refuses, node
    node.following.visits += 1
    settings["made"] = settings.calls
    for number in range(settings.calls):
        pyboinc_call("app_slave.py", number)

pyboinc_master(make_calls, results.append)
print(settings.made, node.following.visits, sorted(results))
"""

SHARED_OBJECTS = """
class Star:
    def __init__(self, mass):
        self.mass, self.light = mass, None

stars = [Star(mass) for mass in range(3)]
rows = [{"mass": mass} for mass in range(3)]

def make_calls():
    for star, row in zip(stars, rows):
        names[pyboinc_call("app_slave.py", star.mass)] = star, row

def handle(output, job):
    star, row = names[job.index]
    star.light = row["light"] = output

pyboinc_master(make_calls, handle)
print([star.light for star in stars], rows)
"""

ALIASES = """
class Study:
    def __init__(self):
        self.total, self.log = 0, []

study, rows, index, latest, pair = Study(), [], {}, None, ()
start = current = [1, 2]

def make_calls():
    global current, latest, pair
    current = current + [3]  # `start` stays as it was
    rows.append("a row")
    latest, pair = rows, (study, rows)
    index.update(rows=rows, study=study)
    for number in range(3):
        pyboinc_call("app_slave.py", number)

def handle(output):
    index["rows"].append(output)
    index["study"].total += output

pyboinc_master(make_calls, handle)
print(start, current, sorted(rows[1:]), latest is rows, pair[0] is study, pair[1] is rows)
print(study.total, study.log, index["study"] is study, len(index["rows"]))
"""

FUNCTION_ATTRIBUTES = """
grid = np.zeros((2, 3))
first_row = grid[0]

def call(number, made=[]):
    made.append(number)
    call.count += 1
    pyboinc_call("app_slave.py", number)

call.count = 0

def make_calls():
    for number in range(3):
        grid[1, number] = first_row[number] = number
        call(number)

def handle(output, job):
    first_row[job.index] += output

pyboinc_master(make_calls, handle)
print(grid, call.count, call.__defaults__)
"""

WITH_SLOTS = """
from dataclasses import dataclass, field

@dataclass(slots=True)
class Study:
    jobs: dict = field(default_factory=dict)
    made: int = 0
    made_by_all = 0

    def make_calls(self):
        for number in range(3):
            self.jobs[pyboinc_call("app_slave.py", number)] = f"number {number}"
            self.made += 1
            self.count()

    @classmethod
    def count(cls):
        cls.made_by_all += 1

    def handle(self, output, job):
        self.jobs[job.index] += f": {output}"

study = Study()
held = {"study": study}
pyboinc_master(study.make_calls, study.handle)
print(study, Study.made_by_all, held)
"""

HANDLERS_SUBMIT_CALLS = """
open_calls = 0

def call(number):
    global open_calls
    open_calls += 1
    pyboinc_call("app_slave.py", number)

def make_calls():
    for _ in range(3):
        call(random.random())

def handle(output):
    global open_calls
    open_calls -= 1
    results.append(output)
    if not open_calls and len(results) < 9:
        for _ in range(3):
            call(max(results) + random.random())

pyboinc_master(make_calls, handle)
print(results)
"""

RUNS_A_SUBPROCESS = """
import subprocess

def make_calls():
    names["today"] = subprocess.run(["echo", "today"], capture_output=True).stdout
    for number in range(3):
        pyboinc_call("app_slave.py", number)

def handle(output, job):
    results.append((output, random.random()))
    if job.index < 3:
        pyboinc_call("app_slave.py", random.random())

pyboinc_master(make_calls, handle)
print(names, results)
"""

ADDS_ATTRIBUTES = """
class Study:
    def make_calls(self):
        self.labels = {}
        other.take(3)
        for number in range(other.count):
            self.labels[number] = f"number {number}"
            pyboinc_call("app_slave.py", number)

    def handle(self, output, job):
        results.append((self.labels[job.index], output))

class Other:
    taken = []

    def take(self, number):
        global count
        count += 1
        self.count = number
        self.taken.append(number)

study, other = Study(), Other()
pyboinc_master(study.make_calls, study.handle)
print(count, other.count, other.taken, sorted(results))
"""

REPLACES_FUNCTIONS = """
def fast(output):
    return "fast"

def slow(output):
    return "slow"

way, ways = fast, {"all": fast}

def make_calls():
    global way
    way, ways["all"] = slow, slow
    slow.calls = 3
    for number in range(3):
        pyboinc_call("app_slave.py", number)

def handle(output):
    results.append((way(output), ways["all"](output), slow.calls))

pyboinc_master(make_calls, handle)
print(results)
"""

TWO_PHASES = """
class Phase:
    def __init__(self, first):
        self.first, self.labels = first, []

    def make_calls(self):
        for number in range(3):
            self.labels.append(f"number {self.first + number}")
            pyboinc_call("app_slave.py", self.first + number)

for first in (0, 10):
    phase = Phase(first)
    pyboinc_master(phase.make_calls, results.append)
    print(phase.labels, sorted(results))
"""

PROCESS_SETTINGS = """
import locale, os

def make_calls():
    from decimal import getcontext, Inexact
    getcontext().prec = 50
    getcontext().traps[Inexact] = False
    locale.setlocale(locale.LC_ALL, "C.UTF-8")
    np.set_printoptions(precision=3)
    np.seterr(all="ignore")
    random.seed(3)
    np.random.seed(4)
    os.makedirs("results", exist_ok=True)
    os.chdir("results")
    for number in range(3):
        pyboinc_call("app_slave.py", number)

def handle_result(output):
    from decimal import Decimal
    results.append(Decimal(output) / 7)

pyboinc_master(make_calls, handle_result)
print(results, np.ones(1) / 7, np.geterr(), locale.setlocale(locale.LC_ALL), os.getcwd())
print(random.random(), np.random.random())
"""


def workdir_with(path: Path, program: str) -> Workdir:
    """Return a job directory whose master consists of ``START`` followed by *program*."""
    # Import NumPy only if it is needed, because that takes longer than the rest of the test.
    numpy = "import numpy as np\n" if "np." in program else ""
    master = numpy + START + program
    files = {"app_slave.py": SLAVE, "app_master.py": master, "notes.py": NOTES}
    return Workdir(path / "job", files)


@pytest.mark.parametrize(
    "program",
    [
        pytest.param(COUNTS + END, id="counts"),
        pytest.param(DRAWS + END, id="draws"),
        pytest.param(DRAWS_WITHOUT_A_SEED + END, id="without a seed"),
        pytest.param(OWN_CLASSES, id="own classes"),
        pytest.param(CHANGES_ANOTHER_MODULE, id="elsewhere"),
        pytest.param(ODD_OBJECTS, id="odd objects"),
        pytest.param(SHARED_OBJECTS, id="shares"),
        pytest.param(ALIASES, id="one object"),
        pytest.param(FUNCTION_ATTRIBUTES, id="of functions"),
        pytest.param(WITH_SLOTS, id="with slots"),
        pytest.param(HANDLERS_SUBMIT_CALLS, id="searches"),
        pytest.param(RUNS_A_SUBPROCESS, id="asks a program"),
        pytest.param(ADDS_ATTRIBUTES, id="adds attributes"),
        pytest.param(REPLACES_FUNCTIONS, id="replaces functions"),
        pytest.param(TWO_PHASES, id="two phases"),
        pytest.param(PROCESS_SETTINGS, id="for the whole process"),
    ],
)
def test_variables_changed_by_make_calls_are_restored(tmp_path: Path, program: str) -> None:
    workdir = workdir_with(tmp_path, program)
    first = workdir.run()
    assert first.code == 0, first
    jobs = workdir.workunits("1")
    again = workdir.resume()
    assert (again.code, again.stdout) == (0, first.stdout), again
    assert workdir.workunits("1") == jobs


DRAWN_BEFORE = """
import os, time
from dataclasses import dataclass

random.seed(), np.random.seed()

@dataclass
class Run:
    start: float
    name: str = "run"

class Study:
    def __init__(self):
        self.starts = np.random.rand(3)

    def make_calls(self):
        for start in self.starts:
            pyboinc_call("app_slave.py", float(start))
        for run in runs:
            pyboinc_call("app_slave.py", run.start)
        pyboinc_call("app_slave.py", seed)
        print(place, large, end="", file=open(os.devnull, "w"))

study, runs, seed = Study(), [Run(random.random()) for _ in range(2)], random.getrandbits(20)
starts, place = study.starts[:], f"run-{time.time_ns()}"
large = np.random.rand(200_000)
outputs = {}
pyboinc_master(study.make_calls, lambda output, job: outputs.update({job.index: output}))
inputs = [*starts, *(run.start for run in runs), seed]
print([outputs[job] == value**2 for job, value in enumerate(inputs)], *outputs.values())
assert place > open(".pyboinc/place").read() if os.path.exists(".pyboinc/place") else True
open(".pyboinc/place", "w").write(place)
"""


def test_random_values_drawn_before_make_calls_are_restored(tmp_path: Path) -> None:
    """The program draws new numbers in each run, but its jobs were made from the first run's.

    So the variables are reset to those numbers, except for ``large``, which is too large to store.
    The string ``place``, which holds the time, keeps its new value.
    """
    workdir = workdir_with(tmp_path, DRAWN_BEFORE)
    first = workdir.run()
    assert (first.code, first.stdout.count("True")) == (0, 6), first
    for _ in range(2):
        again = workdir.resume()
        assert (again.code, again.stdout) == (0, first.stdout), again
        assert "were reset to the values that the calls were made with" in again.stderr
        assert "values to large; the values that the calls were made with cannot" in again.stderr


MOVES_FILES = """
from pathlib import Path

inbox, seen = sorted(Path("inbox").glob("*")), []

def make_calls():
    for path in inbox:
        if path.name not in seen:
            pyboinc_call("app_slave.py", int(path.name))

def handle_result(output, job):
    path = inbox[job.index]
    results.append((path.name, output))
    if path.exists():
        path.rename(path.name)

seen += [path.name for path in Path().glob("[0-9]")]
pyboinc_master(make_calls, handle_result)
print(sorted(results), seen)
"""


def test_file_list_is_restored_after_handlers_move_files(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, MOVES_FILES)
    (workdir / "inbox").mkdir()
    for number in range(5):
        (workdir / "inbox" / str(number)).touch()
    assert workdir.run(environ=crash("handled", number=3)).killed
    for _ in range(2):
        ran = workdir.resume()
        expected = [(str(number), number**2) for number in range(5)]
        assert (ran.code, ran.stdout) == (0, f"{expected} []\n"), ran


DRAWS_FOR_A_STUDY = """
class Study:
    limits = []

    def __init__(self):
        self.drawn, self.shared, self.latest = {}, names, None

study, last, log = Study(), None, open(__file__)
held = {"names": names, "drawn": drawn}

def make_calls():
    global last
    dice = np.random.default_rng()
    for number in range(3):
        last = study.latest = study.drawn[number] = names[number] = dice.random()
        study.limits.append(last)
        study.first = study.drawn[0]
        held["latest"] = last
        pyboinc_call("app_slave.py", last)

pyboinc_master(make_calls, lambda output: results.append(output))
print(last, vars(study), study.limits, study.shared is names, sorted(results), random.random())
print(held["names"] is names, held["drawn"] is drawn)
"""


def test_accepted_change_keeps_variables_of_recorded_calls(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, DRAWS_FOR_A_STUDY)
    first = workdir.run()
    assert first.code == 0, first
    text = (workdir / "app_master.py").read_text()
    (workdir / "app_master.py").write_text(text.replace("range(3)", "range(1 + 2)"))
    stopped = workdir.run()
    assert (stopped.code, "--use-old-calls" in stopped.stderr) == (4, True), stopped
    for again in (workdir.run("--use-old-calls"), workdir.resume()):
        assert (again.code, again.stdout) == (0, first.stdout), again


OPENS_A_FILE = """
def make_calls():
    global stream
    stream = open("log.txt", "a")
    names["calls"] = 1
    pyboinc_call("app_slave.py", 5)

stream = None
"""


def test_missing_working_directory_is_reported(tmp_path: Path) -> None:
    """``make_calls`` changes to the folder ``results``.  It is first moved along with the program,
    which works, and then removed, which is reported."""
    workdir = workdir_with(tmp_path, PROCESS_SETTINGS)
    assert workdir.run().code == 0
    (tmp_path / "job").rename(tmp_path / "moved")
    workdir.path = tmp_path / "moved"
    assert workdir.resume().stdout.count(str(workdir / "results")) == 1
    (workdir / "results").rmdir()
    again = workdir.resume()
    assert (again.code, "0.142857142857142857142857142857142857" in again.stdout) == (0, True)
    assert "make_calls had set the working directory, which this run cannot" in again.stderr


COUNTER = """
from itertools import count as numbers
index, first = COUNTED, make_calls

def make_calls():
    first()
    for _ in range(3):
        pyboinc_call("app_slave.py", next(index) + DRAWN)

pyboinc_master(make_calls, lambda output: print(output, file=stream))
print(next(index), stream.name, names)
"""


EARLIER_PHASE = "pyboinc_master(lambda: None, print)\n"
AT_RANDOM = "random.Random().random()"
GENERATOR = "(number for number in numbers())"


@pytest.mark.parametrize(
    ("before", "offset", "iterator"),
    [  # any two values of different parameters occur together in one of these cases
        ("", "0", "numbers()"),
        ("", AT_RANDOM, GENERATOR),
        (EARLIER_PHASE, "0", GENERATOR),
        (EARLIER_PHASE, AT_RANDOM, "numbers()"),
    ],
)
def test_unserializable_variable_reruns_make_calls(
    tmp_path: Path, before: str, offset: str, iterator: str
) -> None:
    """An open file or an iterator cannot be saved, so ``make_calls`` runs again to create it.  The
    recorded calls must still be used."""
    program = COUNTER.replace("DRAWN", offset).replace("COUNTED", iterator)
    workdir = workdir_with(tmp_path, before + OPENS_A_FILE + program)
    first = workdir.run()
    assert (first.code, first.stdout) == (0, "3 log.txt {'calls': 1}\n"), first
    for _ in range(2):
        again = workdir.resume()
        assert (again.code, again.stdout) == (0, first.stdout), again
        assert len(workdir.workunits("1")) == 4
        is_reported = "make_calls had set stream, which this run cannot restore" in again.stderr
        assert is_reported == (offset != "0"), again


LARGE_VARIABLES = """
import sys
points = np.arange(120_000.0)

def make_calls():
    global grid
    grid = np.arange(450_000.0) + len(sys.argv)
    for _ in range(2):
        pyboinc_call("app_slave.py", float(points[len(results)]))

for _ in range(2):
    pyboinc_master(make_calls, results.append)
print(results, grid[0])
"""


def test_large_variables_are_stored_and_restored(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, LARGE_VARIABLES)
    first = workdir.run()
    again = workdir.run()
    assert (again.code, again.stdout) == (0, first.stdout), again
    assert (workdir / ".pyboinc/run.json").stat().st_size < 10_000
    # Each of these runs has other arguments, and so saves another grid.  Saved variables that no
    # later run can use are removed.
    for number in range(1, 4):
        assert workdir.run(*"abc"[:number]).code == 0
    assert len(list((workdir / ".pyboinc/variables").iterdir())) <= 4


def test_two_closures_from_one_factory_are_both_found() -> None:
    """Their variables have the same qualified name, and ``make_calls`` may change either."""
    namespace: dict[str, Any] = {"__name__": "__main__"}
    exec(
        "def collector(items): return lambda item: items.append(item)\n"
        "add_x, add_y = collector(['x']), collector(['y'])\n"
        "def make_calls(): add_x(1), add_y(2)\n",
        namespace,
    )
    values = [variable.value for variable in reachable_variables(namespace["make_calls"]).values()]
    assert ["x"] in values
    assert ["y"] in values


@pytest.mark.parametrize(("value", "is_fresh"), [("1", True), ("0", False)])
def test_pyboinc_fresh_asks_for_new_random_draws_unless_it_is_0(
    monkeypatch: pytest.MonkeyPatch, value: str, is_fresh: bool
) -> None:
    monkeypatch.setenv("PYBOINC_FRESH", value)
    assert start._is_given("fresh") == is_fresh


def test_an_unbound_name_is_not_recorded() -> None:
    """``UNSET`` is the value of a global name that the module does not define.

    It occurs for each built-in that ``make_calls`` uses, such as ``range``.
    """
    assert not may_vary_between_runs(UNSET)
    assert ids_within([UNSET]) == set()
