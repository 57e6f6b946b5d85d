"""Tests that the results of hosts can be reused if they hold the objects of a library."""

import sys
from fractions import Fraction
from pathlib import Path

import pytest
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc.pools.cache.stored_jobs import StoredArchive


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


@pytest.mark.usefixtures("trusted_cache")
def test_stored_result_cannot_choose_a_module_to_import(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": ECHO, "sneaky.py": "print('imported')"})
    run(workdir, "fit.py")
    for output in (workdir / "old").iterdir():
        output.write_bytes(output.read_bytes().replace(b"string", b"sneaky"))

    again = workdir.run(command=[sys.executable, "fit.py"])
    assert again.stdout == "text\n"
    assert "the class sneaky.Template cannot be loaded" in again.stderr
