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


SCRATCH_FILE = """
import multiprocessing, os, subprocess, time
from pathlib import Path
from joblib import Parallel, delayed
from pyboinc.joblib_backend import PyboincBackend

written = [multiprocessing.Event(), multiprocessing.Event()]
devices = multiprocessing.Queue()
devices.put(0)
devices.put(1)

def take_device():
    devices.get(timeout=30)  # a third worker would get none

def with_a_program(number):
    subprocess.run(f"echo {number} > input.dat", shell=True)
    written[number % 2].set()
    assert all(event.wait(60) for event in written)
    return read(number)

def with_python(number):
    Path("input.dat").write_text(str(number))
    time.sleep(0.1)  # without turns, the other worker overwrites it meanwhile
    return read(number)

def with_a_child(number):
    Path(f"result_{number}").write_text("begun")
    child = multiprocessing.Process(target=Path(f"result_{number}").write_text, args=[str(number)])
    child.start()
    child.join(30)
    child.kill()
    return f"result_{number}"

def read(number):
    Path(f"result_{number}").write_text(Path("input.dat").read_text())
    return f"result_{number}"

backend = PyboincBackend(workers=2, SETTINGS)
names = Parallel(2, backend)(delayed(SOLVE)(number) for number in range(4))
print([int(Path(name).read_text()) for name in names])
"""


@pytest.mark.parametrize(
    ("solve", "settings"),
    [
        pytest.param("with_a_program", "", marks=pytest.mark.linux),  # private files
        ("with_python", "initializer=take_device"),
        # A spawned child would run the script, which has no `if __name__` guard, again.
        pytest.param("with_a_child", "initializer=take_device", marks=pytest.mark.linux),
    ],
)
def test_calls_can_share_a_scratch_file(tmp_path: Path, solve: str, settings: str) -> None:
    """Calls that all write and then read input.dat must not get each other's data.

    By default, each call has *private files*: the others do not see what it writes while it runs.
    With an initializer, calls use the real files and *take turns*: a call waits to overwrite a file
    until the running call that has overwritten it has ended.
    """
    program = SCRATCH_FILE.replace("SOLVE", solve).replace("SETTINGS", settings)
    workdir = Workdir(tmp_path, {"app.py": program})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout) == (0, "[0, 1, 2, 3]\n"), ran.stderr
