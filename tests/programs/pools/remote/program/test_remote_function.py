"""Tests that a pool's calls work on volunteers' computers, which have only what is sent to them.

Each test runs a script with a served project, whose emulated hosts run the jobs from the function's
archive.  ``run`` starts the script with its upper-case keywords as environment variables, and
checks the exit ``code``.  ``stderr_messages`` returns the messages that PyBOINC printed, without
the progress lines.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest
from pools.served_pools import run, stderr_messages
from runs.masters import Workdir

ALL_KINDS_OF_FUNCTIONS = """
import functools, operator
from types import SimpleNamespace
from pyboinc import Executor

factor = 2

class Line:
    def __init__(self, slope):
        self.slope = slope

    def at(self, x):
        return self.slope * x

    def __call__(self, x):
        return self.slope + x

    @staticmethod
    def twice(x):
        return factor * x

def power(exponent):
    def of(x):
        return x**exponent
    return of

def apply(function, *values, **named):
    return function(*values, **named)

def parts(settings):
    return settings.size, settings.kind("7")

CALLS = [
    (lambda x: factor * x, 4),
    *((power(exponent), 2) for exponent in range(2)),
    (Line(3).at, 4),
    (Line(3), 4),
    (Line.twice, 4),
    (functools.partial(operator.mul, 3), 4),
    (",".join, ["a", "b"]),
    (apply, lambda x: x + factor, 4),
    (apply, power(2), 5),
    (apply, Line(2).at, 5),
    (apply, int, "7"),
    (apply, len, "caat"),
    (apply, parts, SimpleNamespace(size=3, kind=int)),
]

if __name__ == "__main__":
    with Executor() as pool:
        futures = [pool.submit(function, *values) for function, *values in CALLS]
    for future, (function, *values) in zip(futures, CALLS):
        assert future.result() == function(*values), function
    print("all right")
"""


def test_all_kinds_of_functions_can_be_sent(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": ALL_KINDS_OF_FUNCTIONS})
    assert run(workdir, "fit.py").stdout == "all right\n"


MODEL = """
from . import constants
from pathlib import Path

TABLE = Path(__file__).with_name("table.txt")

class TooFar(Exception):
    pass

class Place:
    def __init__(self, x):
        self.x = x

    def __eq__(self, other):
        return self.x == other.x

    def __repr__(self):
        return f"Place({self.x})"

class Walk:
    def __init__(self, length):
        self.length = length

    def go(self, steps):
        place = Place(self.length * steps + constants.begin + int(TABLE.read_text()))
        if steps > 2:
            raise TooFar("turn back", place)
        with open("data/bias.txt") as file:
            return place, int(file.read())
"""

APP = """
import tools
from pyboinc import Executor
from .model import Walk, constants

def use(steps):
    return tools.scaled(steps)

if __name__ == "__main__":
    constants.begin = 100
    with Executor(quorum=2) as pool:
        futures = [pool.submit(Walk(10).go, steps) for steps in range(4)]
        print(*(future.exception() or future.result() for future in futures))
        print(*pool.map(use, range(3)))
"""


def test_package_run_as_module_can_be_sent(tmp_path: Path) -> None:
    files = {
        "trip/__init__.py": "",
        "trip/app.py": APP,
        "trip/model.py": MODEL,
        "trip/constants.py": "begin = 0\n",
        "trip/table.txt": "5",
        "data/bias.txt": "3",
        "others/tools.py": "factor = 4\n\ndef scaled(x):\n    return factor * x\n",
    }
    for folder in ("trip", "data", "others"):
        (tmp_path / folder).mkdir()
    workdir = Workdir(tmp_path, files)
    ran = run(workdir, "-m", "trip.app", PYTHONPATH=str(tmp_path / "others"), PYBOINC_HOSTS="2")
    places = "(Place(105), 3) (Place(115), 3) (Place(125), 3)"
    assert ran.stdout == f"{places} ('turn back', Place(135))\n0 4 8\n"


CELLS = """
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple
from pyboinc import Executor

rate = 3

class Kind(Enum):
    NEAR = "near"

class Size(NamedTuple):
    width: int

@dataclass
class Point:
    x: float
    kind: Kind = Kind.NEAR
# %%
def scaled(x):
    return rate * x

def make(x):
    return Point(scaled(x)), Size(x), (lambda y: y + rate)(x)

with Executor() as pool:
    print(*pool.map(make, [1, 2]))
# %%
rate = 5
import asyncio
await asyncio.sleep(0)

def half(x):
    with open("/dev/null") as nothing:
        return x / 2 + len(nothing.read())

with Executor() as pool:
    print(*pool.map(make, [1]))
    print(*pool.map(half, [1]))
"""

KERNEL = """
import ast, asyncio, functools, linecache, sys, types
from pathlib import Path

main = types.ModuleType("__main__")
main.open = functools.wraps(open)(eval('lambda file: __import__("io").open(file)', {}))
sys.modules["__main__"], sys.ps1, main._ih = main, "In: ", [""]
for number, cell in enumerate(Path("cells.txt").read_text().split("# %%\\n")):
    name = f"<cell {number}>"
    linecache.cache[name] = len(cell), None, cell.splitlines(True), name
    main._ih.append(cell)
    ran = eval(compile(cell, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), vars(main))
    if ran:
        asyncio.run(ran)
"""
"""A minimal imitation of IPython, which runs the cells and also replaces ``open``."""


def test_notebook_functions_and_classes_can_be_sent(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"kernel.py": KERNEL, "cells.txt": CELLS})
    first = "Point(x=3, kind=<Kind.NEAR: 'near'>), Size(width=1), 4"
    second = "Point(x=6, kind=<Kind.NEAR: 'near'>), Size(width=2), 5"
    third = "Point(x=5, kind=<Kind.NEAR: 'near'>), Size(width=1), 6"
    assert run(workdir, "kernel.py").stdout == f"({first}) ({second})\n({third})\n0.5\n"


def test_code_run_with_python_c_can_be_sent(tmp_path: Path) -> None:
    text = """
from pyboinc import Executor
rate = 3
def scaled(x): return rate * x
with Executor() as pool: print(*pool.map(scaled, range(3)))
"""
    assert run(Workdir(tmp_path, {}), "-c", text).stdout == "0 3 6\n"


SENDS_DATA = """
import os, sys
import numpy
from pyboinc import Executor

table = numpy.zeros((100, 3))
names = {"ada": 1, "bob": 2}
password = "open sesame"
unused = "stays at home"

def look(row):
    with open("prices.csv") as file:
        prices = file.read()
    return float(table[row].sum()), len(names), len(password), prices, os.environ["RATE"]

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(look, range(int(sys.argv[1]))))
"""


def test_everything_sent_is_reported_once(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": SENDS_DATA, "prices.csv": "1,2\n"})
    environ = {"RATE": "5", "TZ": "Asia/Tokyo", "PYBOINC_ALLOW_CREDENTIALS": "fit.py,password"}
    environ |= {"PYBOINC_INCLUDE": "prices.csv", "PYBOINC_SEND_ENV": "RATE"}
    first = run(workdir, "fit.py", "1", **environ)
    assert stderr_messages(first) == [
        "pyboinc: look() takes this to your computers, where others can read it:",
        "  files         fit.py (453 bytes), prices.csv (4 bytes)",
        "  variables     names (ada, bob), password (text, 11 characters), table (100 x 3 float64)",
        "  environment   RATE, TZ, your other variables except secrets",
        "  they need     numpy",
    ]
    row = "(0.0, 2, 11, '1,2\\n', '5')"
    assert first.stdout == f"{row}\n"
    more = run(workdir, "fit.py", "3", **environ)
    assert (stderr_messages(more), more.stdout) == (stderr_messages(first), f"{row} {row} {row}\n")
    (workdir / "prices.csv").write_text("3,4,5\n")
    changed = run(workdir, "fit.py", "1", **environ)
    assert changed.stdout == "(0.0, 2, 11, '3,4,5\\n', '5')\n"
    assert "  files         fit.py (453 bytes), prices.csv (6 bytes)" in stderr_messages(changed)


CAPTURES = """
from functools import partial
from pyboinc import Executor

SEEDS = range(2**64)  # len() fails for it

class Database:
    def connect(self, password, ports):
        pass

def main():
    table = "patient-A,17"
    steps = range(2**64)
    connect = partial(Database().connect, ports=[1])
    with Executor(initializer=connect, initargs=("fish"[::-1],)) as pool:
        print(pool.submit(lambda: len(table) + steps[1] + SEEDS[1]).result())

if __name__ == "__main__":
    main()
"""


def test_closures_and_initargs_are_reported(tmp_path: Path) -> None:
    ran = run(Workdir(tmp_path, {"fit.py": CAPTURES}), "fit.py")
    (variables,) = (line for line in stderr_messages(ran) if line.startswith("  variables"))
    assert variables.endswith(
        "  initializer argument 1 (str), ports (list), steps (range), table (str), SEEDS (range)"
    )


FILES = """
import subprocess, sys
from glob import glob
from pathlib import Path
from pyboinc import Executor

HERE = Path(__file__).resolve().parent

def total(name, factor):
    with open(name) as file, open(HERE / "bias.txt") as bias:
        return name, factor * int(file.read()) + int(bias.read())

def by_number(number):
    with open(f"data/{number}.txt") as file:
        return int(file.read())

def solved(pressure):
    with open("input.txt", "w") as file:
        file.write(str(pressure))
    text = subprocess.check_output(["./solver"], text=True)
    with open("report.txt", "w") as file:
        file.write(text)
    return int(text)

if __name__ == "__main__":
    with Executor() as pool:
        names = sorted(glob("data/*.txt"))
        print(*pool.map(total, names, [2] * 3))
        found = list(pool.map(total, sorted(HERE.glob("data/*.txt")), [2] * 3))
        print(all(path.parent == HERE / "data" for path, _ in found), *dict(found).values())
        (HERE / "bias.txt").write_text("1000")
        print(*pool.map(total, names[:1], [2]))
        print(*pool.map(solved, [1, 2]))
        print(*pool.map(by_number, range(3)))
"""


def test_calls_can_read_and_write_files_on_hosts(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    data = {f"data/{number}.txt": str(number) for number in range(3)}
    solver = "#!/bin/sh\necho $((10 * $(cat input.txt)))\n"
    workdir = Workdir(tmp_path, {"fit.py": FILES, "bias.txt": "100", "solver": solver, **data})
    (workdir / "solver").chmod(0o755)

    ran = run(workdir, "fit.py")
    assert ran.stdout.splitlines() == [
        "('data/0.txt', 100) ('data/1.txt', 102) ('data/2.txt', 104)",
        "True 100 102 104",
        "('data/0.txt', 1000)",
        "10 20",
        "0 1 2",
    ]
    assert (tmp_path / "report.txt").read_text() in ("10\n", "20\n")


BOUND_KEYWORD = """
import functools, os, sys
from pyboinc import Executor
from pyboinc.pools.remote.program.remote_function import RemoteFunction

def shifted(x, offset=0):
    return x + offset

if __name__ == "__main__":
    offset = int(sys.argv[1])
    if os.environ.get("AS_RELEASED"):
        encode = RemoteFunction._encode_call
        RemoteFunction._encode_call = lambda self, local, variant, arguments: encode(
            self, local, variant, (arguments[0], {})
        )
    with Executor() as pool:
        print(*pool.map(functools.partial(shifted, offset=offset), range(3)))
"""


@pytest.mark.usefixtures("trusted_cache")
def test_results_that_lacked_the_keywords_of_a_partial_are_not_reused(tmp_path: Path) -> None:
    """Earlier releases did not send these keywords with a call whose arguments were numbers."""
    workdir = Workdir(tmp_path, {"fit.py": BOUND_KEYWORD})
    run(workdir, "fit.py", "0", AS_RELEASED="1")
    assert "reusing cached results" not in run(workdir, "fit.py", "0").stderr
    assert "3 calls are those of an earlier run" in run(workdir, "fit.py", "0").stderr
    assert run(workdir, "fit.py", "10").stdout == "10 11 12\n"


OVERWRITES_A_FILE = """
from pathlib import Path
from pyboinc import Executor

def save(x):
    return Path("frame.txt").write_text(Path("frame.txt").read_text() + str(x))

if __name__ == "__main__":
    with Executor() as pool:
        pool.submit(save, 1).result()
"""


def test_lost_write_is_reported_although_the_file_exists(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": OVERWRITES_A_FILE, "frame.txt": "0"})
    stderr = run(workdir, "fit.py").stderr
    assert "frame.txt on a host, which is left out: it would replace an input" in stderr
    assert (workdir / "frame.txt").read_text() == "0"


LARGE_RESULT = """
from pyboinc import Executor

def zeros(count):
    return bytes(count)

if __name__ == "__main__":
    with Executor() as pool:
        print(len(pool.submit(zeros, 70_000_000).result()))
"""


def test_max_output_raises_the_limit_on_a_result(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": LARGE_RESULT})
    assert run(workdir, "fit.py", "--max-output=141MB").stdout == "70000000\n"


DATABASE = """
import sqlite3
from pyboinc import Executor

def price(row):
    return sqlite3.connect("prices.db").execute("select price from prices").fetchone()[0] * row

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(price, [1, 2]))
"""


@pytest.mark.usefixtures("trusted_cache")
def test_database_opened_by_calls_is_sent(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": DATABASE})
    with closing(sqlite3.connect(workdir / "prices.db")) as database, database:
        database.execute("create table prices as select 7 as price")
    assert run(workdir, "fit.py").stdout == "7 14\n"
    command = [sys.executable, "fit.py", "--fresh"]
    assert workdir.run(command=command).stdout == "7 14\n"
    again = workdir.run(command=command[:2])
    assert "2 calls are those of an earlier run" in again.stderr


RETURNS_A_TABLE = """
from dataclasses import dataclass
from typing import Generic, TypeVar
import pandas
from pyboinc import Executor

T = TypeVar("T")

@dataclass
class Box(Generic[T]):
    content: T

def packed(x):
    table = pandas.DataFrame({"name": list("abca"), "x": range(x, x + 4)})
    sums = table.groupby("name").x.sum().rename("sum")
    return Box[pandas.DataFrame](table[table.x > x].merge(sums, on="name"))

if __name__ == "__main__":
    with Executor() as pool:
        print(pool.submit(packed, 0).result().content["sum"].sum())
"""


def test_table_in_a_generic_dataclass_comes_back(tmp_path: Path) -> None:
    pytest.importorskip("pandas")
    assert run(Workdir(tmp_path, {"script.py": RETURNS_A_TABLE}), "script.py").stdout == "6\n"


SUBCLASSES = """
import random
import numpy as np
from pyboinc import Executor

class Die(random.Random):
    def __init__(self, sides, seed):
        super().__init__(seed)
        self.sides, self.draw = sides, self.randrange

class Noise(np.random.RandomState):
    def sample(self):
        return self.normal()

die, noise = Die(6, seed=1), Noise(2)

def roll(_):
    return die.draw(die.sides), noise.sample()

if __name__ == "__main__":
    die.sides = 10**9
    with Executor() as pool:
        print(len(set(rolls := list(pool.map(roll, range(3))))), rolls)
"""


def test_random_generator_subclasses_draw_the_same_numbers_on_hosts(tmp_path: Path) -> None:
    ran = run(Workdir(tmp_path / "away", {"dice.py": SUBCLASSES}), "dice.py")
    local = Workdir(tmp_path / "home", {"dice.py": SUBCLASSES})
    assert ran.stdout.startswith("3 [(")
    assert ran.stdout == local.run(command=[sys.executable, "dice.py"]).stdout


IMPORTS_A_MODULE = """
import service
from pyboinc import Executor

PASSWORD = "swordfish"

def ask(number):
    return open("account.txt").read(), PASSWORD, service.name

if __name__ == "__main__":
    with Executor(1) as pool:
        assert pool.submit(ask, 1).result() == ("ada", "swordfish", "db")
"""


def test_list_of_what_is_sent_is_logged_without_values(tmp_path: Path) -> None:
    script = """
import sys
from pyboinc import Pool

word = sys.argv[1]

def count(n):
    return n * len(word + sys.argv[2])

if __name__ == "__main__":
    with Pool(1) as pool:
        print(pool.map(count, [1]))
"""
    workdir = Workdir(tmp_path, {"fit.py": script})
    lines = stderr_messages(run(workdir, "fit.py", "aardvark", "zebra"))

    assert {"  variables     word = 'aardvark'", "  arguments     aardvark zebra"} <= set(lines)
    log = (workdir / ".pyboinc/log").read_text()
    assert "variables     word\n" in log
    assert not re.search("aardvark|zebra", log)


def test_imported_modules_are_named_before_they_are_sent(tmp_path: Path) -> None:
    workdir = Workdir(
        tmp_path, {"fit.py": IMPORTS_A_MODULE, "service.py": "name = 'db'\n", "account.txt": "ada"}
    )
    messages = "\n".join(
        stderr_messages(run(workdir, "fit.py", PYBOINC_ALLOW_CREDENTIALS="fit.py,PASSWORD"))
    )
    for name in ("fit.py", "service.py", "account.txt", "PASSWORD"):
        assert name in messages


CHANGING_CLOSURE = """
import pyboinc

def make_step(state):
    return lambda x: x * state["rate"]

def apply(function, x):
    return function(x)

if __name__ == "__main__":
    state = {}
    step = make_step(state)
    with pyboinc.ProcessPoolExecutor() as pool:
        futures = []
        for state["rate"] in (1, 2, 3):
            futures.append(pool.submit(apply, step, 10))
        print(*(future.result() for future in futures))
"""


def test_closure_in_an_argument_is_sent_as_it_was_at_each_submit(tmp_path: Path) -> None:
    assert run(Workdir(tmp_path, {"fit.py": CHANGING_CLOSURE}), "fit.py").stdout == "10 20 30\n"


ATTRIBUTES = """
import functools, pyboinc

def passes_on(function):
    seen = []
    wrapper = functools.wraps(function)(lambda x: seen.append(x) or function(x))
    wrapper.seen = seen
    return wrapper

def plain(x):
    return x * plain.factor
plain.factor = 1

@passes_on
def decorated(x):
    return decorated.seen[-1] * decorated.factor

@functools.cache
def cached(x):
    return x * cached.factor

if __name__ == "__main__":
    def late(x):
        return x * late.factor + plain(x) + decorated(x) + cached(x)

    plain.factor, decorated.factor, cached.factor, late.factor = 2, 30, 400, 5000
    with pyboinc.ProcessPoolExecutor() as pool:
        print(*pool.map(late, range(3)))
"""


def test_attributes_that_the_main_block_sets_on_functions_reach_hosts(tmp_path: Path) -> None:
    assert run(Workdir(tmp_path, {"fit.py": ATTRIBUTES}), "fit.py").stdout == "0 5432 10864\n"


USES_A_COMPILED_MODULE = """
import labtools
from pyboinc import ProcessPoolExecutor

def quote(text):
    return labtools.encode_basestring(text)

if __name__ == "__main__":
    from pyboinc.jobs.backend_api import hosts
    from pyboinc.backends import local
    local.LocalBackend.describe_hosts = lambda self: hosts.LAB
    with ProcessPoolExecutor() as pool:
        print(*pool.map(quote, ["a"]))
"""


def test_lab_gets_compiled_module_of_the_users_package(tmp_path: Path) -> None:
    """The package is also listed as needed, so that the lab picks hosts that can load it."""
    library = getattr(pytest.importorskip("_json"), "__file__", None)
    if library is None:
        pytest.skip("this Python has no extension module to copy")
    package = tmp_path / "source" / "labtools"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("from ._json import encode_basestring\n")
    shutil.copy(library, package)
    workdir = Workdir(tmp_path / "run", {"fit.py": USES_A_COMPILED_MODULE})
    ran = run(workdir, "fit.py", PYTHONPATH=str(package.parent))
    assert ran.stdout == '"a"\n'
    assert "  they need     labtools" in stderr_messages(ran)
