"""Tests a pool that writes files, and runs once on hosts and once on this computer."""

import sys

import pytest
from pools.served_pools import SERVED, run
from runs.masters import Workdir

SCRIPT = """
import string
from pathlib import Path
from pyboinc import {pool}

def call(number):
    Path(f"{{number}}.txt").write_text(vars(__import__("string"))["digits"] * {size})
    return number + 1

if __name__ == "__main__":
    {edit}
    with {pool}() as pool:
        print(list(pool.map(call, range(3))))
"""


def run_script(path, environ, pool="Pool", size=1, edit="pass"):
    workdir = Workdir(path, {"fit.py": SCRIPT.format(pool=pool, size=size, edit=edit)})
    if environ.items() >= SERVED.items():
        return run(workdir, "fit.py", **environ)
    return workdir.run(command=[sys.executable, "fit.py"], environ=environ)


LOCAL = {"PYBOINC_OUTPUTS": "*.txt"}
ON_HOSTS = LOCAL | SERVED


@pytest.mark.parametrize(("pool", "size"), [("Pool", 1), ("Executor", 200_000)])
@pytest.mark.parametrize(("first", "second"), [(ON_HOSTS, LOCAL), (LOCAL, ON_HOSTS)])
def test_spot_check_in_another_place_accepts_equal_files(tmp_path, pool, size, first, second):
    run_script(tmp_path, first, pool, size)
    ran = run_script(tmp_path, second, pool, size, edit="print('edited')")
    assert ran.stdout == "edited\n[1, 2, 3]\n"
    assert "recomputed" not in ran.stderr
    assert "reusing cached results" in ran.stderr


@pytest.mark.parametrize("pool", ["Pool", "Executor"])
def test_local_spot_check_rejects_a_hosts_different_file(tmp_path, pool):
    run_script(tmp_path, ON_HOSTS, pool)
    ran = run_script(tmp_path, LOCAL, pool, edit="string.digits = 'other'")
    assert "its result differs from the cached one" in ran.stderr
    assert {path.read_text() for path in tmp_path.glob("*.txt")} == {"other"}


def test_local_run_repeats_that_the_files_of_cached_calls_stayed_on_hosts(tmp_path):
    # The last call writes no file, so that a spot check of it passes.
    script = SCRIPT.format(pool="Pool", size=1, edit="pass").replace("Path(", "number or Path(")
    workdir = Workdir(tmp_path, {"fit.py": script, "pyboinc.toml": "outputs = []"})
    run(workdir, "fit.py")
    (workdir / "fit.py").write_text(script.replace("pass", "print('edited')"))
    ran = workdir.run(command=[sys.executable, "fit.py", "--quiet"])
    assert ran.stderr.count("which stays on the computer that runs it") == 1
