"""The kernel keeps C code and subprocesses from changing any file outside a simulation's copy.

The files are on a disk, since a simulation may write in ``/dev/shm``.
"""

from __future__ import annotations

import json

import pytest
from disks.file_trees import read_tree, write_tree
from pyboinc_simulator.repository import mounts
from runs.cli_apps import run_cli

pytestmark = pytest.mark.landlock

MASTER = """
import ctypes, os
from pyboinc import pyboinc_call, pyboinc_master

results = []
pyboinc_master(lambda: [pyboinc_call("app_slave.py", n) for n in range(2)], results.append)
print(sum(results))
"""

SLAVE = """
import os
from pyboinc import pyboinc_get_input, pyboinc_return_output

{}
pyboinc_return_output(pyboinc_get_input() ** 2)
"""


@pytest.fixture
def study(on_disk, monkeypatch):
    files = {"disk/results": "of a week", "home/study/.git/": "", "home/study/sum": "of a week"}
    write_tree(on_disk, files)
    monkeypatch.setenv("HOME", str(on_disk / "home"))
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    monkeypatch.setattr(mounts, "can_mount", lambda: False)
    return (on_disk / "home/study").resolve()


def simulate(study, master="", slave="", select="baseline"):
    write_tree(study, {"app_master.py": MASTER + master, "app_slave.py": SLAVE.format(slave)})
    return run_cli("simulate", study / "app_master.py", f"--select={select}", "--json")


def test_no_process_changes_a_file_and_each_refusal_is_named(study):
    disk = study.parents[1] / "disk"
    # No wrapper sees the path into the repository, which the shell puts together.
    master = f"""
library = ctypes.CDLL(None)
print(library.unlink(b"{disk}/results"), library.mkdir(b"{disk}/new", 0o777))
os.system("echo master > {disk}/results; top=/; echo master > ${{top}}{str(study)[1:]}/sum")
"""
    rules = f"import os\ndef validate(output): os.system('rm {disk}/results'); return True"
    write_tree(study, {"app_types.py": rules})
    slave = f"os.system('echo job > {disk}/log')"
    report = json.loads(simulate(study, master, slave, "baseline,shared-host").stdout)
    assert read_tree(disk) == {"results": "of a week"}
    assert (study / "sum").read_text() == "of a week"
    assert report["answer"][-1] == "-1 -1"
    outside, inside, of_job = report["checks"][0]["incomplete"]
    assert outside.startswith(f"a write was refused: {disk}/results is outside the repository")
    assert outside.endswith(f"a path inside the repository, or a link there that leads to {disk}")
    assert f"changes {study}/sum by its absolute path" in inside
    assert f"{disk}/log is outside the repository" in of_job


def test_caches_semaphores_and_a_linked_directory_can_be_written(study, monkeypatch):
    disk = study.parents[1] / "disk"
    (study / "scratch").symlink_to(disk)
    monkeypatch.setenv("SCRATCH", str(disk))
    master = """
import multiprocessing
multiprocessing.Lock()
assert not os.system("echo fonts > ~/.cache/list && echo new > $SCRATCH/results 2> /dev/null")
"""
    result = simulate(study, master)
    assert result.exit_code == 0, result.output
    assert f"{disk}/results" in json.loads(result.stdout)["checks"][0]["exercised"][-1]
    assert (study.parent / ".cache/list").read_text() == "fonts\n"
    assert read_tree(disk) == {"results": "of a week"}


def test_installed_package_stays_as_it_is_and_is_compiled_only_once(study, monkeypatch):
    site = write_tree(study.parents[1] / "site-packages", {"tides.py": ""})
    monkeypatch.setenv("PYTHONPATH", str(site))
    monkeypatch.setenv("PACKAGE", "tides")  # so that it is not imported before the master starts
    master = """
import importlib, sys
sys.dont_write_bytecode = False
sys.addaudithook(lambda event, details: event == "compile" and print("compiled", details[1]))
importlib.reload(importlib.import_module(os.environ["PACKAGE"]))
"""
    result = simulate(study, master)
    assert result.exit_code == 0, result.output
    answer = json.loads(result.stdout)["answer"]
    assert answer.count(f"compiled {site}/tides.py") == 1
    assert read_tree(site) == {"tides.py": ""}
