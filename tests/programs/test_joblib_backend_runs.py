"""Runs scripts whose joblib calls share memory maps, variables and files with the program.

The quick tests are in ``test_joblib_backend.py``.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from runs.masters import Workdir

PROGRAM = """
import numpy as np
from joblib import Parallel, delayed
from pyboinc.joblib_backend import PyboincBackend

def double(number, found):
    found[number] *= 2

found = np.memmap("found", dtype=float, mode="w+", shape=4)
found[:] = range(4)
Parallel(2, PyboincBackend())(delayed(double)(number, found=FOUND) for number in range(4))
print(found.tolist())
"""


@pytest.mark.parametrize("array_expression", ["found", "found[:]"])
def test_calls_can_write_to_whole_memmap_but_not_to_slice(
    tmp_path: Path, array_expression: str
) -> None:
    workdir = Workdir(tmp_path, {"app.py": PROGRAM.replace("FOUND", array_expression)})
    for _ in range(2):  # the second run starts with whatever the first has cached
        ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
        if array_expression == "found":
            assert (ran.code, ran.stdout) == (0, "[0.0, 2.0, 4.0, 6.0]\n"), ran.stderr
        else:
            assert ran.code == 1
            assert "found[number] *= 2" in ran.stderr
            assert "give it the whole array" in ran.stderr


REUSED_PARALLEL = """
import os, time
from joblib import Parallel, delayed
from pyboinc.joblib_backend import PyboincBackend

def energy(size):
    # If joblib held tasks back until a result arrives, this would never end.
    while not os.path.exists(f"submitted_{temperature}"):
        time.sleep(0.01)
    return size * temperature

def tasks():
    for size in range(300):
        yield delayed(energy)(size)
    open(f"submitted_{temperature}", "w").close()

with Parallel(2, PyboincBackend()) as parallel:
    for temperature in (1, 10):
        print(sum(parallel(tasks())))
"""


def test_reused_parallel_submits_all_calls_with_current_variables(tmp_path: Path) -> None:
    """scikit-learn's ``GridSearchCV`` reuses one ``Parallel`` in this way."""
    workdir = Workdir(tmp_path, {"app.py": REUSED_PARALLEL})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout) == (0, "44850\n448500\n"), ran.stderr


SHARED_FILES = """
import multiprocessing
from pathlib import Path
from joblib import Parallel, delayed
from pyboinc.joblib_backend import PyboincBackend

both_running = multiprocessing.Barrier(2)

def count_files(number):
    Path(f"{number}.dat").touch()
    both_running.wait(60)
    count = len(list(Path().glob("*.dat")))
    both_running.wait(60)
    return count

backend = PyboincBackend(workers=2, SETTINGS)
print(Parallel(2, backend)(delayed(count_files)(number) for number in range(2)))
"""


@pytest.mark.linux  # the barrier reaches only forked workers
@pytest.mark.parametrize(("settings", "count"), [("", 2), ("private_files=True", 1)])
def test_calls_see_each_others_files_unless_they_are_private(
    tmp_path: Path, settings: str, count: int
) -> None:
    workdir = Workdir(tmp_path, {"app.py": SHARED_FILES.replace("SETTINGS", settings)})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout) == (0, f"{[count, count]}\n"), ran.stderr
    assert "private_files" not in ran.stderr
