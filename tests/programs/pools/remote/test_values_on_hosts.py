"""Runs pools whose arguments and variables are large, or need pickle, on a served project."""

from __future__ import annotations

from pools.served_pools import run
from runs.masters import Workdir

SCRIPT = """
import array
from functools import partial

import numpy

from pyboinc import Pool

def remember(table):
    global initial
    initial = table

def look_up(bound, argument, row):
    argument[row[0]] += 100  # no other call may see this
    return int(TABLE[1] + initial[1] + bound["table"][2] + argument[1]) + len(WORDS)

if __name__ == "__main__":
    TABLE = numpy.arange(2_200_000)
    WORDS = [(str(number) * 1000,) for number in range(500)]
    table = TABLE.copy()
    function = partial(look_up, {"table": table})
    with Pool(initializer=remember, initargs=[TABLE]) as pool:
        print(pool.starmap(function, [(table, array.array("i", [1]))] * 3, chunksize=2))
        table[2] = 0
        print(pool.starmap(function, [(table, array.array("i", [row])) for row in (1, 3)]))
"""


def test_large_array_is_stored_once_in_all_its_roles_until_it_changes(tmp_path):
    workdir = Workdir(tmp_path)
    (workdir / "look.py").write_text(SCRIPT)
    assert run(workdir, "look.py").stdout == "[605, 605, 605]\n[603, 503]\n"
    files = [path.stat() for path in (workdir / ".pyboinc").rglob("*") if path.is_file()]
    assert len({file.st_ino for file in files if file.st_size > 10**7}) == 2
