"""A pytest plugin that lets users test their programs on emulated and simulated volunteers.

pytest loads it wherever PyBOINC is installed (entry point ``pytest11``)::

    @pytest.mark.pyboinc_seeds(20)
    def test_survives_faults(pyboinc_simulate):
        pyboinc_simulate("app_master.py", failure_rate=0.3, master_crashes=3)

``pyboinc_project`` *emulates* a BOINC project, with real processes in real time.
``pyboinc_simulate`` *simulates* one in virtual time, so weeks pass in seconds.  The report of a
failing test includes its seed and the commands that reproduce it.

PyBOINC is imported inside the fixtures, so that it does not slow down unrelated test suites.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from pyboinc_simulator.checks.for_pytest import Simulated, Simulations

_REPEAT_COMMANDS = pytest.StashKey[list[str]]()
_SEEDS_MARK = "pyboinc_seeds"
_SEED_FIXTURE = "pyboinc_seed"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("pyboinc").addoption(
        "--pyboinc-seed",
        type=int,
        default=1,
        metavar="N",
        help="the (first) seed of tests that emulate or simulate volunteers (default: 1)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", f"{_SEEDS_MARK}(number): run the test with this many random seeds"
    )


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrise a test marked ``pyboinc_seeds`` with that many consecutive seeds."""
    mark = metafunc.definition.get_closest_marker(_SEEDS_MARK)
    if mark is None:
        return
    if _SEED_FIXTURE not in metafunc.fixturenames:
        raise pytest.UsageError(
            f"{metafunc.definition.nodeid}: pyboinc_seeds needs a test that uses pyboinc_simulate, "
            "pyboinc_project or pyboinc_seed"
        )
    if len(mark.args) != 1 or not isinstance(mark.args[0], int) or mark.args[0] < 1:
        raise pytest.UsageError(f"pyboinc_seeds{mark.args}: write pyboinc_seeds(20)")
    first: int = metafunc.config.getoption("--pyboinc-seed")
    seeds = range(first, first + mark.args[0])
    metafunc.parametrize(_SEED_FIXTURE, seeds, ids=[f"seed{seed}" for seed in seeds])


@pytest.fixture
def pyboinc_seed(request: pytest.FixtureRequest) -> int:
    """The random seed for the faults injected in this test."""
    seed: int = request.config.getoption("--pyboinc-seed")
    return seed


@dataclass(frozen=True)
class ProgramRun:
    """The exit code and captured output of a finished program."""

    exit_code: int
    stdout: str
    stderr: str


class EmulatedProject:
    """A job directory (``path``) with its own emulated BOINC project and random ``seed``."""

    def __init__(self, path: Path, seed: int, request: pytest.FixtureRequest) -> None:
        self.path = path
        self.seed = seed
        self._request = request

    def add(self, program: str | os.PathLike[str]) -> Path:
        """Copy the directory of *program* into this project; return the program's new path.

        *program* is relative to the directory of the test, the one where pytest was started, or
        pytest's ``rootdir``.
        """
        from pyboinc_simulator.campaign.copied_program import Program

        from pyboinc.errors import ConfigurationError
        from pyboinc.master.program_runner import read_source

        __tracebackhide__ = True
        path = _find_program(self._request, program)
        try:
            read_source(path)  # raises if it can't be run, before its whole directory is copied
        except ConfigurationError as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        Program(path).copy_directory(self.path)
        return self.path / path.name

    def run(self, program: str | os.PathLike[str], *arguments: str) -> ProgramRun:
        """Run *program* as ``python`` would, on the local emulator.

        The program is added first if necessary.  Running it again resumes its jobs.
        """
        name = Path(program).name
        if not (self.path / name).exists():
            self.add(program)
        command = [sys.executable, "-m", "pyboinc", "run", f"--seed={self.seed}", name, *arguments]
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1", "PYBOINC_BACKEND": "local"}
        run = subprocess.run(
            command, cwd=self.path, env=environment, capture_output=True, text=True, check=False
        )
        return ProgramRun(run.returncode, run.stdout, run.stderr)


@pytest.fixture
def pyboinc_project(
    tmp_path: Path, pyboinc_seed: int, request: pytest.FixtureRequest
) -> EmulatedProject:
    """A fresh job directory with an emulated project: its ``path``, its ``seed``, and ``run``.

    ``run("app_master.py", "--failure-rate=0.2")`` runs the program there, and returns its
    ``exit_code``, ``stdout`` and ``stderr``.  A second call resumes the first run.
    """
    return EmulatedProject(tmp_path / "project", pyboinc_seed, request)


@pytest.fixture(scope="session")
def _simulations() -> Iterator[Simulations]:
    """The simulator, shared by the whole test session because it is slow to start."""
    from pyboinc_simulator.checks.for_pytest import Simulations

    simulations = Simulations()
    yield simulations
    simulations.close()


@pytest.fixture
def pyboinc_simulate(
    _simulations: Simulations, pyboinc_seed: int, request: pytest.FixtureRequest
) -> Callable[..., Simulated]:
    """A function that checks on simulated volunteers that faults don't change a program's answer.

    ``pyboinc_simulate("app_master.py", hosts=50, failure_rate=0.3, master_crashes=3)``: the
    keywords are flags of ``pyboinc simulate``; ``arguments=["--size=4"]`` are the program's own.
    The test fails if the answer differs from that of a run without faults.  Otherwise the last run
    is returned, with ``stdout``, ``exit_code``, ``days``, ``jobs``, ``failed``, ``retries``,
    ``killed_before`` and ``not_compared``.
    """

    def simulate(program: str | os.PathLike[str], **flags: Any) -> Simulated:
        from pyboinc_simulator.checks.for_pytest import SimulationMismatch

        from pyboinc.errors import PyboincError

        __tracebackhide__ = True
        seed = flags.pop("seed", pyboinc_seed)
        path = _find_program(request, program)
        try:
            simulated = _simulations(path, seed, **flags)
        except (SimulationMismatch, PyboincError) as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        request.node.stash.setdefault(_REPEAT_COMMANDS, []).append(simulated.repeat)
        return simulated

    return simulate


def _find_program(request: pytest.FixtureRequest, name: str | os.PathLike[str]) -> Path:
    """Find the program *name* next to the test, in pytest's start directory or in its rootdir."""
    config = request.config
    directories = (request.path.parent, config.invocation_params.dir, config.rootpath)
    paths = [directory / name for directory in directories]
    return next(filter(Path.exists, paths), paths[0])


@pytest.hookimpl(hookwrapper=True)  # wrapper=True would crash every pytest run before pluggy 1.1
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the seed and the commands that reproduce the failure to a failing test's report."""
    outcome = yield
    seed = getattr(item, "funcargs", {}).get(_SEED_FIXTURE)
    if seed is None or outcome.excinfo or not outcome.get_result().failed:
        return
    from pyboinc.printed import shell_quote

    mark = item.get_closest_marker(_SEEDS_MARK)
    first_seed = seed if mark is None else item.config.getoption("--pyboinc-seed")
    # A node ID is relative to the rootdir, which need not be where pytest was started.
    file = os.path.relpath(item.path, item.config.invocation_params.dir)
    test = f"{file}::{item.nodeid.partition('::')[2]}"
    repeat = shell_quote("pytest", test, "--pyboinc-seed", first_seed)
    lines = [f"seed {seed}", f"repeat:  {repeat}"]
    lines += [f"simulated:  {command}" for command in item.stash.get(_REPEAT_COMMANDS, [])]
    outcome.get_result().sections.append(("PyBOINC", "\n".join(lines)))
