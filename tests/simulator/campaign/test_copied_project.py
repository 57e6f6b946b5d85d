"""Tests the simulation of programs that use more of their project than their own directory."""

from __future__ import annotations

import json
import os
import tempfile
from pathlib import Path

import pytest
from cli_apps import run_cli
from pyboinc_simulator.campaign import copied_project
from pyboinc_simulator.campaign.copied_project import copy_project, project_directories
from quick_simulations import quick_simulations

from pyboinc.system.short_paths import MAX_SOCKET_PATH_BYTES

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""

MASTER = """
import multiprocessing, os, sys
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

ROOT = Path(__file__).resolve().parents[1]
{start}
squares = []

def make_calls():
    for number in range(count):
        pyboinc_call("app_slave.py", number)

def handle_result(output):
    squares.append(output)
    {handler}

pyboinc_master(make_calls, handle_result)
{end}
"""
COUNT = "count = int(next(Path({}).glob('*.txt'), Path('none')).read_text())"


@pytest.fixture(scope="module", autouse=True)
def _share_processes():
    with quick_simulations():
        yield


@pytest.fixture
def project(tmp_path):
    for name in ("scripts", "data", "results"):
        (tmp_path / "project" / name).mkdir(parents=True)
    (tmp_path / "project/data/count.txt").write_text("3")
    (tmp_path / "project/scripts/app_slave.py").write_text(SLAVE)
    return tmp_path / "project"


@pytest.fixture
def simulate(project, monkeypatch):
    def simulate(start, end="print(sum(squares))", handler="", select="baseline", directory="."):
        program = project / "scripts/app_master.py"
        program.write_text(MASTER.format(start=start, end=end, handler=handler))
        monkeypatch.chdir(project / directory)
        return run_cli("simulate", os.path.relpath(program), f"--select={select}", "--json")

    return simulate


def baseline_of(result):
    assert result.exit_code == 0, result.output
    report = json.loads(result.stdout)
    return report["answer"], "; ".join(report["checks"][0]["exercised"])


@pytest.mark.parametrize(
    ("directory", "data"),
    [(".", "'data'"), ("scripts", "'..', 'data'"), ("results", "ROOT, 'data'")],
)
def test_program_runs_in_its_project_as_from_the_current_directory(
    simulate, project, directory, data
):
    end = "(ROOT / 'results/sum').write_text(str(sum(squares))); print(os.getcwd(), sys.argv[0])"
    answer, exercised = baseline_of(simulate(COUNT.format(data), end, directory=directory))
    assert answer == [f"{Path.cwd()} {os.path.relpath(project / 'scripts/app_master.py')}"]
    assert exercised == (
        "3 jobs without faults, in a copy of the project; compares what it printed, ../results/sum"
    )
    assert not os.listdir(project / "results")


@pytest.mark.slow
def test_program_that_only_exits_with_an_error_is_tried_in_its_project(simulate):
    end = "print(count); sys.exit(not (ROOT / 'results').exists())"
    assert "in a copy of the project" in baseline_of(simulate("count = 3", end))[1]


def test_program_that_works_in_its_own_directory_stays_there(simulate):
    answer, exercised = baseline_of(simulate("count = 3", "print(Path.cwd().name)"))
    assert answer == ["scripts"]
    assert "project" not in exercised


@pytest.mark.slow
def test_restart_bug_is_found_in_another_directory_of_the_project(simulate):
    handler = "with open('results/rows', 'a') as file: print(output, file=file)"
    result = simulate(COUNT.format("'data'"), handler=handler, select="master-restart")
    (finding,) = json.loads(result.stdout)["findings"]
    assert "../results/rows" in finding["cause"]
    assert finding["location"] == "app_master.py:16"


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    [COUNT.format("ROOT, 'data'"), "count = len(open('app_' + 'slave.py').read())"],
    ids=["needs the project", "needs its own directory"],
)
def test_error_is_that_of_the_copy_in_which_the_program_gets_further(simulate, start):
    result = simulate(f"{start}; 1 / 0")
    assert "ZeroDivisionError" in result.output
    assert "FileNotFoundError" not in result.output


def test_project_that_is_too_large_is_not_copied(simulate, monkeypatch):
    monkeypatch.setattr(copied_project, "MAX_PROJECT_FILES", 2)
    result = simulate(COUNT.format("ROOT, 'data'"))
    assert result.exit_code == 2
    assert "or else of its project, if that has at most" in result.output


@pytest.mark.parametrize(
    ("program", "current", "copied"),
    [
        ("study/scripts", "study", ["study"]),
        ("study/scripts", "study/scripts", ["study"]),
        ("study/src/fits", "study/work", ["study"]),
        ("study", "study", ["study"]),
        ("study", ".", ["study"]),
        ("study", "data/today", ["data/today", "study"]),
    ],
)
def test_project_never_includes_the_home_directory(tmp_path, monkeypatch, program, current, copied):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in (program, current):
        (tmp_path / name).mkdir(parents=True, exist_ok=True)
    directories = project_directories(tmp_path / program, tmp_path / current)
    assert directories == [tmp_path / name for name in copied]


def test_copy_has_neither_environments_nor_itself(project, monkeypatch):
    monkeypatch.chdir(project)
    for name in ("env/conda-meta", "venv", "scratch"):
        (project / name).mkdir(parents=True)
    (project / "venv/pyvenv.cfg").touch()
    copy = copy_project(project / "scripts/app_slave.py", project / "scratch/project")
    assert sorted(os.listdir(copy.working_directory)) == ["data", "results", "scripts"]


@pytest.mark.slow
def test_master_can_start_a_manager_in_a_long_temporary_directory(simulate, tmp_path, monkeypatch):
    temporary = tmp_path / ("t" * MAX_SOCKET_PATH_BYTES)
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setattr(tempfile, "tempdir", None)
    manages = "count = 3; manager = multiprocessing.Manager()"
    (address,), _ = baseline_of(simulate(manages, "print(manager.address)"))
    assert not os.path.lexists(os.path.dirname(address))
