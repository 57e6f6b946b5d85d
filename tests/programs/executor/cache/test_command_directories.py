"""Tests the reuse of hosts' results whose files land where the calls start a subprocess."""

import pytest
from pools.served_pools import run
from runs.masters import Workdir

pytestmark = pytest.mark.linux

PIPELINE = """
import os, sys
from pyboinc import Pool

def solve(number):
    return os.system(f"echo {number} > {number}.part; mkdir -p run{number}; echo > run{number}/a")

def merge():
    return os.popen("cat *.part | tee total.txt").read().split()

if __name__ == "__main__":
    with Pool(outputs=["*.part", "run*/", "total.txt"]) as pool:
        for step in sys.argv[1:]:
            if step == "merge":
                print(*pool.apply(merge))
            else:
                pool.map(solve, step)
"""


def test_returned_files_outdate_only_the_stage_that_could_read_them(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": PIPELINE})
    for _ in ("computed", "cached"):
        ran = run(workdir, "fit.py", "01", "merge")
        assert (ran.stdout, "recomputed" in ran.stderr) == ("0 1\n", False), ran.stderr
    assert run(workdir, "fit.py", "012", "merge", "3").stdout == "0 1 2\n"
    assert run(workdir, "fit.py", "merge").stdout == "0 1 2 3\n"

    (workdir / "9.part").write_text("9\n")
    assert run(workdir, "fit.py", "merge").stdout == "0 1 2 3 9\n"


OWN_DIRECTORIES = """
import os, subprocess
from pyboinc import Pool

def solve(name):
    os.makedirs(name, exist_ok=True)
    return subprocess.call("echo 1 > out", shell=True, cwd=name)

if __name__ == "__main__":
    with Pool(outputs=["run*/"]) as pool:
        pool.map(solve, ["run1", "run2"])
"""


def test_directory_that_a_call_has_made_for_its_subprocess_does_not_outdate_it(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": OWN_DIRECTORIES})
    run(workdir, "fit.py")
    assert "recomputed" not in run(workdir, "fit.py").stderr
