"""The examples are real: each prints its expected output, whatever happens to it."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from measuring import unmeasured
from source import ROOT

pytestmark = pytest.mark.unmeasured

EXAMPLES = ROOT / "examples"

NAMES = ["sum_of_squares", "hyper_parameters", "evolution"]

PROGRAMS = sorted([*EXAMPLES.glob("*/app_master.py"), *EXAMPLES.glob("pools/*.py")])
QUICK = EXAMPLES / "evolution" / "app_master.py"
"""The example that every run of the suite simulates; sweeps take the others."""

FAILING = ["--failure-rate", "0.2", "--seed", "7"]

KILLED_AT = """
import functools, os, runpy, signal, sys
import pyboinc

last, real_master = int(sys.argv.pop(1)), pyboinc.pyboinc_master

def master_that_is_killed(make_calls, handle_result):
    handled = []

    @functools.wraps(handle_result)
    def handle(*output_and_job):
        handled.append(None)
        if len(handled) == last:
            os.kill(os.getpid(), signal.SIGKILL)
        handle_result(*output_and_job)

    real_master(make_calls, handle)

pyboinc.pyboinc_master = master_that_is_killed
del sys.argv[0]
sys.path.insert(0, "")
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a master that is killed, as by ``kill -9``, when its handler gets its *last* result."""


@pytest.fixture
def example(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A copy of the example that the test asks for by name."""
    return Path(shutil.copytree(EXAMPLES / request.param, tmp_path / request.param))


def expected(example: Path) -> str:
    return (example / "expected_output.txt").read_text()


def python(example: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    # Not measured: to watch the imports of scikit-learn takes longer than to do them.
    environment = {**unmeasured(), "PYTHONDONTWRITEBYTECODE": "1"}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=example,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize("example", ["evolution"], indirect=True)
@pytest.mark.sweep
def test_an_example_can_be_killed_half_way_and_run_again(example: Path) -> None:
    """Recovery: killed in handle_result and started again, with faults, the answer is the same."""
    killed = python(example, "-c", KILLED_AT, "31", "app_master.py", *FAILING)
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    assert not expected(example).endswith(killed.stdout or "nothing")
    run = python(example, "app_master.py")
    assert (run.stdout, run.returncode) == (expected(example), 0), run.stderr


@pytest.mark.slow
@pytest.mark.parametrize("example", ["sum_of_squares"], indirect=True)
def test_unreported_instances_rerun_in_own_slots_after_kill(example: Path) -> None:
    """Recovery: instances that ended but are not reported yet run again, each in a slot of its own.

    On a slow network many of them once had the same slot; started again side by side there,
    they returned one another's outputs.
    """
    slow = ("--latency", "0.3", "--seed", "3")
    killed = python(example, "-c", KILLED_AT, "20", "app_master.py", *slow)
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    run = python(example, "app_master.py", *slow)
    assert (run.stdout, run.returncode) == (expected(example), 0), run.stderr


@pytest.mark.slow
@pytest.mark.parametrize("example", ["design_document"], indirect=True)
def test_the_program_of_the_design_document_runs_as_printed(example: Path) -> None:
    """Design document: its program, with nothing imported but app_types, gives the answer."""
    run = python(example, "-m", "pyboinc", "run", "app_master.py")
    assert (run.stdout, run.returncode) == (expected(example), 0), run.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("example", "program"),
    [
        pytest.param(path.parent.name, path.name, marks=() if path == QUICK else pytest.mark.sweep)
        for path in PROGRAMS
    ],
    indirect=["example"],
)
def test_example_passes_all_checks_strictly(example: Path, program: str) -> None:
    flags = (*FAILING, "--strict", "--time-budget=600")  # so that no check is cut short
    run = python(example, "-m", "pyboinc", "simulate", program, *flags)
    assert run.returncode == 0, run.stdout + run.stderr


def test_design_document_program_has_no_added_imports() -> None:
    """Design document: the program imports none of the names that the page leaves out."""
    for name in ("app_master.py", "app_slave.py"):
        source = (EXAMPLES / "design_document" / name).read_text()
        imports = [line for line in source.splitlines() if "import" in line]
        assert imports == ["import app_types"]


def test_every_example_is_tested() -> None:
    """Examples: each folder has its expected output and is named in this file."""
    folders = {path.name for path in EXAMPLES.iterdir() if path.is_dir()}
    assert folders == {*NAMES, "design_document", "pools"}  # these by test_pool_examples.py
    for folder in folders:
        assert (EXAMPLES / folder / "expected_output.txt").exists()
