"""Tests that the results of hosts can be reused if they hold the objects of a library."""

import re
import sys
from fractions import Fraction
from pathlib import Path

import pytest
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc.executor.cache.stored_jobs import StoredArchive

SCRIPT = """
import os, signal
from pyboinc import Pool

def wrapper(width):
    from textwrap import TextWrapper
    return TextWrapper(width)

def sorter(node):
    from graphlib import TopologicalSorter  # the script itself never imports this
    return TopologicalSorter({node: []})

if __name__ == "__main__":
    with Pool() as pool:
        print([each.width for each in pool.map(wrapper, [1, 2])])
    with Pool(max_output="10MB") as pool:
        for number in (3, 4):
            print(*pool.apply(sorter, [number]).static_order(), flush=True)
            if os.environ.get("_POWER_CUT"):  # such a name does not count as a change
                os.kill(os.getpid(), signal.SIGKILL)
"""
ANSWER = "[1, 2]\n3\n4\n"


@pytest.mark.parametrize(
    ("manifest", "classes"),
    [
        ({}, []),
        ({"result_classes": ["fractions.Fraction"]}, [Fraction]),
        ({"allowed_classes": ["fractions:Fraction"], "result_classes": []}, [Fraction]),
        ({"allowed_classes": ["absent:Model", "os:system", "os:f.<locals>.Model"]}, []),
    ],
)
def test_archive_yields_the_listed_classes_that_exist(manifest, classes):
    assert list(StoredArchive(Path(), "", manifest, {}).import_classes()) == classes


def test_killed_run_is_resumed_and_repeated_on_hosts_and_locally(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    run(workdir, "fit.py", code=-9, _POWER_CUT="1")
    workdir.wait_for_processes()

    resumed = run(workdir, "fit.py")
    assert resumed.stdout == ANSWER
    assert re.findall(r"(\d+) from the cache, in", resumed.stderr) == ["2", "1"]
    for environ in {}, {"PYBOINC_SERVE": ""}:
        again = run(workdir, "fit.py", PYBOINC_TRUST_OLD_RESULTS="1", **environ)
        assert again.stdout == ANSWER
        assert re.findall(r"(\d+) from the cache, in", again.stderr) == ["2", "2"]
    assert not workdir.quarantined()


@pytest.mark.usefixtures("trusted_cache")
def test_stored_result_cannot_choose_a_module_to_import(tmp_path):
    files = {"fit.py": SCRIPT, "intruder.py": "print('imported')\nclass TopologicalSorter: ..."}
    workdir = Workdir(tmp_path, files)
    run(workdir, "fit.py")
    for output in (workdir / "old").iterdir():
        output.write_bytes(output.read_bytes().replace(b"graphlib", b"intruder"))

    again = workdir.run(command=[sys.executable, "fit.py"])
    assert again.stdout == ANSWER
    assert "the class intruder.TopologicalSorter cannot be loaded" in again.stderr


ECHO = """
from string import Template
from pyboinc import Pool

def echo(value):
    return value

if __name__ == "__main__":
    with Pool() as pool:
        print(pool.map(echo, [1, Template("text")])[1].template)
"""


@pytest.mark.usefixtures("trusted_cache")
def test_class_that_only_a_later_call_returns_is_reused(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": ECHO})
    run(workdir, "fit.py")
    again = run(workdir, "fit.py", PYBOINC_SERVE="")
    assert again.stdout == "text\n"
    assert "2 from the cache" in again.stderr
