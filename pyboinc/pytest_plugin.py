"""This pytest plugin lets users test their programs on emulated and simulated volunteers.

pytest loads it wherever PyBOINC is installed (entry point ``pytest11``)::

    @pytest.mark.pyboinc_seeds(20)
    def test_survives_faults(pyboinc_simulate):
        pyboinc_simulate("app_master.py", failure_rate=0.3, master_crashes=3)

``pyboinc_project`` *emulates* a BOINC project, with real processes in real time.
``pyboinc_simulate`` *simulates* one in virtual time, so weeks pass in seconds.  ``pyboinc_slave``
runs one job without a master.  The report of a failing test includes its seed, the commands that
reproduce it, and the directories with its files.  ``docs/pytest.md`` is the manual.

PyBOINC is imported inside the fixtures, so that it does not slow down unrelated test suites.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from pyboinc_simulator.checks.for_pytest import Simulated, Simulations
    from pyboinc_simulator.testing.measurement import CoverageMeasurement
    from pyboinc_simulator.testing.project_runs import CopiedScript, MirroredProgram
    from pyboinc_simulator.testing.slave_runs import SlaveRun

    from pyboinc.master.program_lookup import Program

# Keys for two things that each test stores in case it fails: the lines to add to its report, and a
# function that saves the files of its simulation and returns their directory.
_FAILURE_LINES = pytest.StashKey[list[str]]()
_KEEP_FILES = pytest.StashKey[Callable[[], Path]]()
_WARNINGS_SECTION = "PyBOINC warnings"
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
    """The random seed for the faults injected in this test.

    For example::

        def test_random_input(pyboinc_seed, pyboinc_slave):
            number = random.Random(pyboinc_seed).randrange(100)
            assert pyboinc_slave("app_slave.py", Input(number)).output == Output(number**2)
    """
    seed: int = request.config.getoption("--pyboinc-seed")
    return seed


@dataclass(frozen=True)
class ProgramRun:
    """The exit code and captured output of a finished program, and the files that it wrote.

    For example::

        run = pyboinc_project.run("app_master.py")
        assert run.exit_code == 0, run.stderr
    """

    exit_code: int
    stdout: str
    stderr: str
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)


class EmulatedProject:
    """A job directory (``path``) with its own emulated BOINC project and random ``seed``.

    Tests get one from the fixture ``pyboinc_project``::

        def test_prints_the_answer(pyboinc_project):
            run = pyboinc_project.run("app_master.py", "--failure-rate=0.2")
            assert "The answer is" in run.stdout
    """

    def __init__(self, path: Path, seed: int, request: pytest.FixtureRequest) -> None:
        self.path = path
        self.seed = seed
        self._request = request
        self._original = path  # where the program was copied from, for the coverage report
        self._place: CopiedScript | MirroredProgram | None = None
        self._measurement: CoverageMeasurement = request.getfixturevalue("_pyboinc_measurement")
        self._terminal: tuple[int, int] | None = request.getfixturevalue("_pyboinc_terminal")

    def add(self, program: str | os.PathLike[str]) -> Path:
        """Copy the directory of *program* into this project; return the program's new path.

        *program* is looked up in the directory of the test, where pytest was started, in pytest's
        ``rootdir``, and then in the directories of the checkout above the test.
        """
        __tracebackhide__ = True
        with _running(self._request):
            return self._add(_find_file(self._request, program))

    def _add(self, path: Path) -> Path:
        from pyboinc_simulator.testing.project_runs import CopiedScript

        from pyboinc.master.program_runner import read_source

        read_source(path)  # raises for an unusable program, before we copy its directory
        place = self._place = CopiedScript(self.path, self._new_scratch())
        place.add(path)
        self._original = path
        return self.path / path.name

    def _new_scratch(self) -> Path:
        factory: pytest.TempPathFactory = self._request.getfixturevalue("tmp_path_factory")
        return factory.mktemp("pyboinc")

    def _place_for(self, program: Program) -> CopiedScript | MirroredProgram:
        from pyboinc_simulator.testing.project_runs import CopiedScript, MirroredProgram

        if program.is_script:
            if not (self.path / program.path.name).exists():
                self._add(program.path)
            self._place = self._place or CopiedScript(self.path, self._new_scratch())
        elif not isinstance(self._place, MirroredProgram):
            self._place = MirroredProgram(program, self._new_scratch())
            self.path = self._place.directory
            self._original = program.path
        return self._place

    def run(self, program: str | os.PathLike[str], *arguments: object) -> ProgramRun:
        """Run *program* as ``python`` would, on the local emulator.

        A script is added first if necessary.  A console script, or ``"-m"`` and a module, runs in a
        copy of its repository, to which ``path`` then moves.  Running it again resumes its jobs.
        """
        __tracebackhide__ = True
        with _running(self._request):
            return self._run(*_find_program(self._request, program, arguments, self.path))

    def _run(self, found: Program, arguments: tuple[object, ...]) -> ProgramRun:
        from pyboinc_simulator.probes import debugger

        place = self._place_for(found)
        words = [found.path.name] if found.is_script else [*found.words, "--"]
        command = [sys.executable, "-m", "pyboinc", "run", f"--seed={self.seed}", *words]
        variables = {"PYTHONDONTWRITEBYTECODE": "1", "PYBOINC_BACKEND": "local"}
        if self._terminal is not None and "PYTHONBREAKPOINT" not in os.environ:
            variables["PYTHONBREAKPOINT"] = f"{debugger.__name__}.stop_on_inherited_descriptors"
            variables[debugger.DESCRIPTORS_VARIABLE] = " ".join(map(str, self._terminal))
        _add_failure_line(self._request, f"files:  {self.path}")
        files_written = place.watch()
        with self._measurement.of(self._original):
            variables |= place.view.startup_variables() if place.view else {}
            run = subprocess.run(
                [*command, *map(str, arguments)],
                cwd=place.working_directory,
                env=os.environ | variables,
                pass_fds=self._terminal or (),
                capture_output=True,
                text=True,
                check=False,
            )
        return ProgramRun(run.returncode, run.stdout, run.stderr, files_written())


@pytest.fixture
def pyboinc_project(pyboinc_seed: int, request: pytest.FixtureRequest) -> EmulatedProject:
    """Provide an :class:`EmulatedProject` in a fresh job directory.

    Its method ``run`` runs a program there, and returns its ``exit_code``, ``stdout``, ``stderr``
    and ``files``.  A second call resumes the first run::

        first = pyboinc_project.run("app_master.py")
        assert pyboinc_project.run("app_master.py").stdout == first.stdout
    """
    with _real_files():
        path = Path(request.getfixturevalue("tmp_path"), "project")
        return EmulatedProject(path, pyboinc_seed, request)


@pytest.fixture(scope="session")
def _pyboinc_terminal(pytestconfig: pytest.Config) -> Iterator[tuple[int, int] | None]:
    """Provide copies of pytest's stdin and stdout, for a ``breakpoint()`` in another process."""
    if hasattr(pytestconfig, "workerinput") or os.environ.get("PYTHONBREAKPOINT") == "0":
        yield None  # a worker of pytest-xdist has no terminal
        return
    capture = pytestconfig.pluginmanager.getplugin("capturemanager")
    if capture is not None:
        capture.suspend_global_capture(in_=True)
    try:
        descriptors = os.dup(0), os.dup(1)
    finally:
        if capture is not None:
            capture.resume_global_capture()
    yield descriptors
    for descriptor in descriptors:
        os.close(descriptor)


@pytest.fixture(scope="session")
def _pyboinc_measurement() -> Iterator[CoverageMeasurement]:
    """Adds masters and slaves to the coverage report, if one is being made."""
    from pyboinc_simulator.testing.measurement import CoverageMeasurement

    measurement = CoverageMeasurement()
    yield measurement
    measurement.close()


@pytest.fixture(scope="session")
def _simulations(_pyboinc_terminal: tuple[int, int] | None) -> Iterator[Simulations]:
    """The simulator, shared by the whole test session because it is slow to start."""
    from pyboinc_simulator.checks.for_pytest import Simulations

    simulations = Simulations(_pyboinc_terminal)
    yield simulations
    simulations.close()


@pytest.fixture
def pyboinc_simulate(
    _pyboinc_measurement: CoverageMeasurement,
    _simulations: Simulations,
    pyboinc_seed: int,
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
) -> Callable[..., Simulated]:
    """Provide a function that runs the checks of ``pyboinc simulate`` on a program.

    The test fails if the checks do.  For example::

        run = pyboinc_simulate("app_master.py", "--size=4", failure_rate=0.3, seeds=3)

    The program is a script, the name of a console script, or ``"-m"`` and a module.  Positional
    arguments after it are passed on to it.  Most flags of the command are
    available as keyword arguments.  For example, ``scenario="job 3 fails"`` runs that scenario
    instead of the checks.  With ``check=False``, the test goes on whatever they report.

    The function returns the last run, which has the attributes ``stdout``, ``stderr``,
    ``exit_code``, ``files``, ``days``, ``jobs``, ``failed``, ``retries``, ``faults``,
    ``killed_before``, ``not_compared``, ``findings`` and ``incomplete``.  ``days`` is its duration
    in virtual time, and ``killed_before`` lists the points at which the master was killed.
    ``not_compared`` has the printed lines and files that were left out of the comparison with the
    run without faults.  ``incomplete`` has the checks that could not test all that they should.
    """

    def keep_files(path: Path) -> Path:
        directory = tmp_path_factory.mktemp("pyboinc")
        with _with_pythonpath(request.config), _pyboinc_measurement.of(path):
            _simulations.keep_files(directory)
        return directory

    def simulate(program: str | os.PathLike[str], *arguments: object, **flags: Any) -> Simulated:
        __tracebackhide__ = True
        seed = flags.pop("seed", pyboinc_seed)
        with _running(request):
            from pyboinc_simulator.checks.reports.report_text import heading_of

            found, arguments = _find_program(request, program, arguments)
            request.node.stash[_KEEP_FILES] = lambda: keep_files(found.path)
            with _pyboinc_measurement.of(found.path):
                simulated = _simulations(found, seed, *arguments, **flags)
        _add_failure_line(request, f"simulated:  {simulated.repeat}")
        _add_notes(request, simulated.notes)
        lines = [heading_of(finding) for finding in simulated.findings if flags.get("check", True)]
        lines += [f"incomplete [{name}]: {reason}" for name, reason in simulated.incomplete.items()]
        if lines:
            request.node.add_report_section("call", _WARNINGS_SECTION, "\n".join([*lines, ""]))
        return simulated

    return simulate


@pytest.fixture(scope="session")
def _pyboinc_large_files(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Provide a directory with one copy of each large input file, for all tests of slaves."""
    directory = tmp_path_factory.mktemp("pyboinc-large-files")
    yield directory
    shutil.rmtree(directory, ignore_errors=True)  # pytest would keep it for several sessions


@pytest.fixture
def pyboinc_slave(
    _pyboinc_large_files: Path,
    _pyboinc_measurement: CoverageMeasurement,
    _pyboinc_terminal: tuple[int, int] | None,
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
) -> Callable[..., SlaveRun]:
    """Provide a function that runs a slave on one input, in a real process and without a master.

    For example::

        run = pyboinc_slave("app_slave.py", Input(7))
        assert run.output == Output(49)

    The run also has ``stderr``, ``exit_code``, ``files``, ``returned_files`` and the number of
    ``checkpoints``.  ``run.resume(after=2)`` kills the job after its second checkpoint and resumes
    it.  ``run.resume_each()`` does so for each checkpoint in turn.

    The keyword arguments are ``include``, ``call_files``, ``outputs``, ``cores``, ``gpus``,
    ``timeout``, and ``check=False`` for a slave that is expected to fail.
    """

    @contextmanager
    def around(path: Path) -> Iterator[None]:
        with _real_files(), _with_pythonpath(request.config), _pyboinc_measurement.of(path):
            yield

    def run(slave: str | os.PathLike[str], input: Any = None, **keywords: Any) -> SlaveRun:
        __tracebackhide__ = True
        with _running(request):
            from pyboinc_simulator.testing.slave_runs import SlaveRunner

            path = _find_file(request, slave)
            scratch = tmp_path_factory.mktemp("pyboinc")
            _add_failure_line(request, f"files:  {scratch}")
            keywords |= {"terminal": _pyboinc_terminal, "around": lambda: around(path)}
            keywords["large_files"] = _pyboinc_large_files
            runner = SlaveRunner(path, input, scratch, **keywords)
            _add_notes(request, runner.notes)
            return runner.run()

    return run


@contextmanager
def _running(request: pytest.FixtureRequest) -> Iterator[None]:
    """Prepare for running the user's code, and turn a PyBOINC error into a test failure.

    That shows only the message, because the traceback has PyBOINC's code rather than the user's.
    """
    with _real_files(), _with_pythonpath(request.config):
        from pyboinc_simulator.checks.for_pytest import SimulationMismatch

        from pyboinc.errors import PyboincError
        from pyboinc.utils.messages.formatting import for_log

        try:
            yield
        except (SimulationMismatch, PyboincError) as error:
            raise pytest.fail.Exception(for_log(str(error)), pytrace=False) from None


@contextmanager
def _real_files() -> Iterator[None]:
    """Pause pyfakefs, whose files no other process can see."""
    module = sys.modules.get("pyfakefs.fake_filesystem_unittest")
    patcher = module.Patcher.PATCHER if module else None
    with ExitStack() as stack:
        if patcher is not None and patcher.is_patching:
            patcher.pause()
            stack.callback(patcher.resume)
        yield


@contextmanager
def _with_pythonpath(config: pytest.Config) -> Iterator[None]:
    """Let other processes import from the directories of pytest's option ``pythonpath`` too."""
    given = list(filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep)))
    missing = [path for path in map(str, config.getini("pythonpath")) if path not in given]
    with pytest.MonkeyPatch.context() as patch:
        if missing:
            patch.setenv("PYTHONPATH", os.pathsep.join([*missing, *given]))
        yield


def _add_failure_line(request: pytest.FixtureRequest, line: str) -> None:
    """Add *line* to the report that is shown if the current test fails."""
    request.node.stash.setdefault(_FAILURE_LINES, []).append(line)


def _add_notes(request: pytest.FixtureRequest, notes: Iterable[str]) -> None:
    for note in notes:
        request.node.add_report_section("call", _WARNINGS_SECTION, f"note: {note}\n")


def _find_program(
    request: pytest.FixtureRequest,
    name: str | os.PathLike[str],
    arguments: tuple[object, ...],
    project: Path | None = None,
) -> tuple[Program, tuple[object, ...]]:
    """Return the program that a fixture's first arguments name, and the remaining arguments."""
    from pyboinc.master.program_lookup import MODULE_FLAG, Program, find_program

    if name == MODULE_FLAG and arguments:
        return find_program(str(arguments[0]), is_module=True), arguments[1:]
    if (text := os.fspath(name)).startswith(f"{MODULE_FLAG} "):
        return find_program(text.removeprefix(MODULE_FLAG).strip(), is_module=True), arguments
    path = _find_file(request, name)
    is_file = path.is_file() or (project is not None and (project / path.name).is_file())
    program = Program(path) if is_file else find_program(text)
    return (Program(path) if program.is_script else program), arguments


def _find_file(request: pytest.FixtureRequest, name: str | os.PathLike[str]) -> Path:
    """Find the file *name* next to the test, where pytest started, in its rootdir, or above."""
    from pyboinc_simulator.repository.survey import checkout_of

    config = request.config
    beside = request.path.parent
    top = checkout_of(beside) or beside.parent
    above = (directory for directory in beside.parents if directory.is_relative_to(top))
    directories = (beside, config.invocation_params.dir, config.rootpath, *above)
    paths = [Path(directory, os.fspath(name)) for directory in directories]
    return next(filter(Path.exists, paths), paths[0])


# The newer option wrapper=True needs version 1.1 of pluggy, pytest's plugin library.  With an older
# version it would crash every pytest run, since this plugin is always loaded.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add to a failing test's report its seed, its files, and commands that repeat the failure."""
    outcome = yield
    if outcome.excinfo or not (report := outcome.get_result()).failed:
        return
    lines = [*_seed_lines(item), *dict.fromkeys(item.stash.get(_FAILURE_LINES, []))]
    if report.when == "call" and _KEEP_FILES in item.stash:
        from pyboinc.errors import PyboincError

        # The test's own failure is what matters.
        with _real_files(), suppress(PyboincError, OSError):
            lines += [f"files:  {path}" for path in sorted(item.stash[_KEEP_FILES]().iterdir())]
    if lines:
        report.sections.append(("PyBOINC", "\n".join(lines)))


def _seed_lines(item: pytest.Item) -> list[str]:
    seed = getattr(item, "funcargs", {}).get(_SEED_FIXTURE)
    if seed is None:
        return []
    from pyboinc.utils.messages.formatting import shell_quote

    mark = item.get_closest_marker(_SEEDS_MARK)
    first_seed = seed if mark is None else item.config.getoption("--pyboinc-seed")
    # A node ID is relative to the rootdir, which need not be where pytest was started.
    file = os.path.relpath(item.path, item.config.invocation_params.dir)
    test = f"{file}::{item.nodeid.partition('::')[2]}"
    repeat = shell_quote("pytest", test, "--pyboinc-seed", first_seed)
    return [f"seed {seed}", f"repeat:  {repeat}"]


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """List the warnings and incomplete checks of passing tests, whose reports pytest hides."""
    tests: dict[str, str] = {}  # maps each warning to the first test that had it
    for report in terminalreporter.stats.get("passed", ()):
        for title, text in report.sections:
            if _WARNINGS_SECTION in title:
                tests |= {line: tests.get(line, report.nodeid) for line in text.splitlines()}
    if tests:
        from pyboinc.utils.messages.formatting import for_log

        terminalreporter.section(_WARNINGS_SECTION, yellow=True)
        for line, test in tests.items():
            terminalreporter.line(for_log(f"{test}: {line}"))
        terminalreporter.line("With strict=True a warning fails its test, and is explained.")
