"""The pytest plugin: what it gives the tests of somebody's own program."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path

from source import ROOT

EXAMPLE = ROOT / "examples" / "sum_of_squares"

TESTS = """
import pytest

def test_the_order(pyboinc_simulate):
    pyboinc_simulate("app_master.py", hosts=20, failure_rate=0.5)

@pytest.mark.pyboinc_seeds(2)
def test_of_its_own(pyboinc_simulate):
    simulated = pyboinc_simulate("app_master.py", hosts="reference:1")
    assert simulated.days < 0

def test_a_mistake(pyboinc_simulate):
    pyboinc_simulate("app_master.py", failure_rat=0.5)

def test_a_seed(pyboinc_seed):
    assert pyboinc_seed == 1

def test_found(pyboinc_project):
    assert pyboinc_project.add("app_master.py").is_file()

def test_not_there(pyboinc_project):
    pyboinc_project.run("app_mister.py")

def test_nothing_was_copied(pyboinc_project, tmp_path_factory):
    assert not list(tmp_path_factory.getbasetemp().glob("test_not_there*/*"))
"""

MARKED = "import pytest\n@pytest.mark.pyboinc_seeds({})\ndef test_it({}): pass\n"


def suite(path: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    """Run pytest in a directory of somebody's own, where no other plugin is installed."""
    environment = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    ours = {"PYTHONDONTWRITEBYTECODE": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "pyboinc", "-p", "no:cacheprovider", "-q", *flags],
        cwd=path,
        env=environment | ours,
        capture_output=True,
        text=True,
        check=False,
    )


def copy_example(target: Path) -> Path:
    """Copy the first example, with ten jobs; return its master."""
    shutil.copytree(EXAMPLE, target)
    program = target / "app_master.py"
    program.write_text(program.read_text().replace("range(100)", "range(10)"))
    return program


def test_pytest_finds_it() -> None:
    """Plugin: it is there wherever PyBOINC is installed."""
    (entry,) = entry_points(group="pytest11", name="pyboinc")
    assert entry.value == "pyboinc.pytest_plugin"


def test_the_example_of_the_document(tmp_path: Path) -> None:
    """docs/simulate.md: the example can be pasted, and every test in it passes."""
    app = copy_example(tmp_path / "app").parent
    text = (ROOT / "docs" / "simulate.md").read_text("utf-8")
    (example,) = re.findall(r"```python\n(# test_app.py\n.*?)```", text, re.DOTALL)
    example = example.replace("328350", "285").replace("seeds(5)", "seeds(2)")  # which is quicker
    (app / "test_app.py").write_text(example)
    before = sorted(os.listdir(app))
    run = suite(app, "-W", "error")
    assert run.returncode == 0, run.stdout + run.stderr
    assert "3 passed" in run.stdout
    assert sorted(os.listdir(app)) == before


def test_what_failing_tests_say(tmp_path: Path) -> None:
    """Plugin: a failure has its seed and the commands that repeat it, a mistake its cause.

    pytest is started elsewhere, and finds the program in its rootdir.
    """
    program = copy_example(tmp_path / "app")
    program.write_text(program.read_text().replace("squares.append(", "print("))
    (tmp_path / "app" / "pytest.ini").write_text("[pytest]\n")
    tests = tmp_path / "app" / "tests"
    tests.mkdir()
    (tests / "test_app.py").write_text(TESTS)
    (tests / "test_no_seed.py").write_text(MARKED.format(2, ""))
    (tests / "test_no_number.py").write_text(MARKED.format("'2'", "pyboinc_seed"))
    (tmp_path / "elsewhere").mkdir()
    flags = "--pyboinc-seed=11", "--continue-on-collection-errors"
    run = suite(tmp_path / "elsewhere", str(tests), *flags)
    for text in (
        "it printed something else (- without faults, + with them)",
        "--failure-rate=0.5 --seed 11",
        "seed 11\nrepeat:  pytest ../app/tests/test_app.py::test_the_order --pyboinc-seed 11",
        "repeat:  pytest '../app/tests/test_app.py::test_of_its_own[seed12]' --pyboinc-seed 11",
        "simulated:  pyboinc simulate",
        "'failure_rat' is not a setting of a simulation; did you mean failure_rate?",
        f"there is no program {tests}/app_mister.py; ",
        "pyboinc_seeds needs a test that uses pyboinc_simulate",
        "write pyboinc_seeds(20)",
        "6 failed, 2 passed, 2 errors",
    ):
        assert text in run.stdout, run.stdout
    assert "During handling of" not in run.stdout


def test_hooks_use_only_options_of_pluggy_1_0(tmp_path: Path) -> None:
    """pytest loads the plugin in every project, including those with an old pluggy."""
    (tmp_path / "old_pluggy.py").write_text("""
import pytest
marker = pytest.hookimpl
def hookimpl(*, hookwrapper=False, optionalhook=False, tryfirst=False, trylast=False):
    return marker(hookwrapper=hookwrapper)
pytest.hookimpl = hookimpl
import pyboinc.pytest_plugin
""")
    run = subprocess.run(
        [sys.executable, "old_pluggy.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert run.returncode == 0, run.stderr


def test_repeat_command_works_where_pytest_was_started(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_it's.py").write_text("def test_it(pyboinc_seed): assert 0")
    command = re.search("repeat:  pytest (.*)", suite(tmp_path / "tests").stdout)
    assert command
    assert "1 failed" in suite(tmp_path / "tests", *shlex.split(command[1])).stdout
