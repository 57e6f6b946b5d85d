"""Tests pool calls that need files, databases or packages that a volunteer's computer lacks."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from pools.served_pools import run
from runs.masters import Workdir

READS_OPTIONAL_FILES = """
import os
from pathlib import Path
from pyboinc import Executor

def correction(number):
    name = f"corrections/{number}.txt"
    if number == 1:
        return os.path.exists(name)
    if number == 2:
        return Path(name).is_file()
    if number == 3:
        try:
            return Path(name).read_text()
        except OSError:
            return 0
    if number == 4:  # an output of an earlier run, which the call writes again
        if not os.path.exists("output.txt"):
            Path("output.txt").touch()
    return os.path.exists(name)

if __name__ == "__main__":
    with Executor() as pool:
        for number in range(6):  # one by one, so that only the first is tried locally
            future = pool.submit(correction, number)
            print(future.exception() or future.result())
"""


def test_call_is_sent_again_with_a_file_that_it_has_missed(tmp_path: Path) -> None:
    files = [f"corrections/{number}.txt" for number in (1, 2, 3)]
    workdir = Workdir(tmp_path / "job", {"fit.py": READS_OPTIONAL_FILES, "output.txt": ""})
    (workdir / "corrections").mkdir()
    for name in files:
        (workdir / name).write_text("5")
    assert run(workdir, "fit.py").stdout.split() == ["False", "True", "True", "5", "False", "False"]

    (workdir / files[-1]).write_text("6")
    assert run(workdir, "fit.py").stdout.split()[3] == "6"


LATE_IMPORTS = """
import sqlite3
from pyboinc import Executor

db = sqlite3.connect("rates.db")

def scaled(number):
    return math.floor(Fraction(number, 2)) * db.execute("select rate from rates").fetchone()[0]

if __name__ == "__main__":
    import math
    from fractions import Fraction

    with Executor() as pool:
        print(list(pool.map(scaled, range(4))))
    db.close()
"""


def test_open_database_and_imports_under_main_are_available(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"fit.py": LATE_IMPORTS})
    with closing(sqlite3.connect(workdir / "rates.db")) as connection:
        connection.executescript("create table rates(rate); insert into rates values (5)")
    assert run(workdir, "fit.py").stdout == "[0, 0, 5, 5]\n"


LATE_PACKAGES = """
from pyboinc import Executor

def label(number):
    import helper
    if number < 0:
        from tqdm.std import tqdm
    return helper.NAME

if __name__ == "__main__":
    with Executor() as pool:
        print(pool.submit(label, 1).result())
"""


def test_packages_that_only_calls_import_are_needed(tmp_path: Path) -> None:
    files = {"fit.py": LATE_PACKAGES, "helper.py": "import simpy\nNAME = simpy.__name__\n"}
    assert "  they need     simpy, tqdm\n" in run(Workdir(tmp_path, files), "fit.py").stderr
