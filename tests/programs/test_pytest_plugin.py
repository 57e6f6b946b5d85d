"""Tests the pytest plugin, with which users test their own programs.

Some tests use its fixtures directly.  Others write a user's test suite, and run pytest on it in a
subprocess.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

import pytest
from disks.file_trees import write_tree
from pyboinc_simulator.checks import for_pytest
from pyboinc_simulator.testing.slave_runs import SlaveFailed
from runs.cli_apps import run_cli
from source import ROOT

from pyboinc import Job, pyboinc_master
from pyboinc.cli import init
from pyboinc.errors import ConfigurationError
from pyboinc.shipping.analysis.job_files import MAX_ARCHIVE_BYTES

EXAMPLE = ROOT / "examples" / "sum_of_squares"

USER_TESTS = """
import pytest

def test_the_order(pyboinc_simulate):
    pyboinc_simulate("app_master.py", hosts=20, failure_rate=0.5, select="faults")

@pytest.mark.pyboinc_seeds(2)
def test_of_its_own(pyboinc_simulate):
    simulated = pyboinc_simulate("app_master.py", hosts="reference:1", select="faults")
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

MARKED_TEST = "import pytest\n@pytest.mark.pyboinc_seeds({})\ndef test_it({}): pass\n"


def run_pytest(
    path: Path, *flags: str, runner: str = "", stdin: str = "", asserts: str = "plain"
) -> subprocess.CompletedProcess[str]:
    """Run pytest in the directory *path*, with no other plugin loaded automatically.

    *runner* holds extra arguments for Python, such as "-m coverage run".  With pytest's default
    for *asserts*, "rewrite", it compiles all of PyBOINC again, which takes seconds.
    """
    environment = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    overrides = {"PYTHONDONTWRITEBYTECODE": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    plugins = "-p", "pyboinc", "-p", "no:cacheprovider"
    flags = "-q", f"--assert={asserts}", *flags
    if runner or "pytest_cov" in flags:  # don't nest two coverage measurements
        environment = {name: environment[name] for name in environment if "COVERAGE" not in name}
    return subprocess.run(
        [sys.executable, *runner.split(), "-m", "pytest", *plugins, *flags],
        input=stdin,
        cwd=path,
        env=environment | overrides,
        capture_output=True,
        text=True,
        check=False,
    )


def copy_example(target: Path) -> Path:
    """Copy the example app to *target*, reduced to ten jobs, and return the path of its master."""
    shutil.copytree(EXAMPLE, target)
    program = target / "app_master.py"
    program.write_text(program.read_text().replace("range(100)", "range(10)"))
    return program


SLAVE_WITH_FILES = """
import os
from pathlib import Path
from pyboinc import pyboinc_cores, pyboinc_get_input, pyboinc_return_output

with open(f"parts/{pyboinc_get_input()}.bin", "rb") as large:
    Path("first.txt").write_bytes(large.read(3))
Path("scratch").write_text(str(os.listdir("parts")))
pyboinc_return_output((pyboinc_cores(), os.stat(large.name).st_ino))
"""


def test_slave_gets_large_files_and_cores_and_returns_files(
    tmp_path: Path, pyboinc_slave: Any
) -> None:
    (slave := tmp_path / "app_slave.py").write_text(SLAVE_WITH_FILES)
    (tmp_path / "parts").mkdir()
    for name in ("one", "two"):
        (tmp_path / "parts" / f"{name}.bin").write_text(name)
    os.truncate(tmp_path / "parts" / "one.bin", MAX_ARCHIVE_BYTES + 1)

    run, again = (
        pyboinc_slave(slave, "one", call_files="parts/one.bin", outputs="*.txt", cores=cores)
        for cores in (3, 1)
    )

    assert run.returned_files == {"first.txt": b"one"}
    assert run.files == {"first.txt": b"one", "scratch": b"['one.bin']"}
    assert (run.output[0], again.output[0]) == (3, 1)
    assert run.output[1] == again.output[1], "both runs use the same copy of the large file"


def test_pytest_discovers_plugin() -> None:
    (entry,) = entry_points(group="pytest11", name="pyboinc")
    assert entry.value == "pyboinc.pytest_plugin"


def test_examples_in_the_manual_pass(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "pytest.md").read_text("utf-8")
    blocks = re.findall(r"```python\n(?:# (\w+\.py)\n)?(.*?)```", page, re.DOTALL)
    for name, code in blocks:
        with (tmp_path / (name or "test_app.py")).open("a") as file:
            file.write(code.replace("seeds(5)", "seeds(2)") + "\n")
    before = sorted(os.listdir(tmp_path))
    run = run_pytest(tmp_path, "-W", "error", asserts="rewrite")
    assert run.returncode == 0, run.stdout + run.stderr
    assert "7 passed" in run.stdout
    assert sorted(os.listdir(tmp_path)) == before


def test_tests_that_init_writes_pass_and_cover_master_and_slave(tmp_path: Path) -> None:
    assert run_cli("init", tmp_path).exit_code == 0
    run = run_pytest(tmp_path, "-W", "error", "-p", "pytest_cov", "--cov=.", "--cov-branch")
    assert "3 passed" in run.stdout, run.stdout + run.stderr
    assert coverage_by_file(run.stdout) == dict.fromkeys([*init.APP_FILES, init.TEST_FILE], 100)


def test_init_keeps_existing_tests(tmp_path: Path) -> None:
    (tmp_path / init.TEST_FILE).write_text("mine")
    assert run_cli("init", tmp_path).exit_code == 0
    assert (tmp_path / init.TEST_FILE).read_text() == "mine"


def test_failure_shows_seed_and_repeat_command(tmp_path: Path) -> None:
    """pytest is started in another directory, and must find the program in its rootdir.

    The master is edited so that its answer depends on the order of the results.
    """
    program = copy_example(tmp_path / "app")
    program.write_text(program.read_text().replace("sum(squares)", "squares[0] - squares[-1]"))
    (tmp_path / "app" / "pytest.ini").write_text("[pytest]\n")
    tests = tmp_path / "app" / "tests"
    tests.mkdir()
    (tests / "test_app.py").write_text(USER_TESTS)
    (tests / "test_no_seed.py").write_text(MARKED_TEST.format(2, ""))
    (tests / "test_no_number.py").write_text(MARKED_TEST.format("'2'", "pyboinc_seed"))
    (tmp_path / "elsewhere").mkdir()
    flags = "--pyboinc-seed=11", f"--basetemp={tmp_path}/kept", "--continue-on-collection-errors"
    run = run_pytest(tmp_path / "elsewhere", str(tests), *flags)
    for text in (
        "error [order]: the answer changes",
        "app_master.py --failure-rate=0.5 --select order --scenario",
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
    kept = [Path(line) for line in re.findall("^files:  (.*)", run.stdout, re.MULTILINE)]
    assert len(kept) == 3
    assert all((path / "app" / ".pyboinc").is_dir() for path in kept)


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
    """After a failed test, the plugin prints "repeat:" and a command that runs that test again."""
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_it's.py").write_text("def test_it(pyboinc_seed): assert 0")
    command = re.search("repeat:  pytest (.*)", run_pytest(tmp_path / "tests").stdout)
    assert command
    assert "1 failed" in run_pytest(tmp_path / "tests", *shlex.split(command[1])).stdout


MASTER = """
import os, sys
from pyboinc import pyboinc_call, pyboinc_master
totals = []
def make_calls():
    for number in range(3):
        pyboinc_call("slave.py", number)
pyboinc_master(make_calls, totals.append)
print(sum(totals), os.environ.get("LABEL"), *sys.argv[1:])
"""

SLAVE = """
import sys
from pyboinc import *
number = pyboinc_get_input()
first, total = pyboinc_load_checkpoint() or (0, 0)
print("from", first, file=sys.stderr)
for step in range(first, 3):
    total += number
    pyboinc_save_checkpoint((step + 1, total))
if first:
    print("resumed", file=sys.stderr)
pyboinc_return_output(total)
"""

POOL = """
from pyboinc import Executor
def square(number):
    if number < 0:
        raise ValueError(number)
    return number**2
if __name__ == "__main__":
    with Executor() as pool:
        print(sum(pool.map(square, range(3))))
"""


def write_app(directory: Path, master: str = MASTER, slave: str = SLAVE) -> Path:
    directory.mkdir(exist_ok=True)
    (directory / "slave.py").write_text(slave)
    (directory / "master.py").write_text(master)
    return directory / "master.py"


def coverage_by_file(report: str) -> dict[str, int]:
    """Return the percentage of each file in a coverage *report*."""
    rows = re.findall(r"^(\S+\.py) [ \d]* (\d+)%", report, re.MULTILINE)
    return {name: int(percent) for name, percent in rows}


def test_slave_is_resumed_from_its_checkpoints(pyboinc_slave: Any, tmp_path: Path) -> None:
    write_app(tmp_path, slave=SLAVE + 'if first: open("resumed.txt", "w").write(str(first))')
    run = pyboinc_slave(tmp_path / "slave.py", 5)
    assert (run.output, run.checkpoints, run.stderr, run.files) == (15, 3, "from 0\n", {})
    resumed = run.resume(after=[1, 1])
    assert (resumed.output, resumed.checkpoints, resumed.stderr) == (15, 3, "from 2\nresumed\n")
    assert resumed.files == {"resumed.txt": b"2"}
    with pytest.raises(ConfigurationError, match="after checkpoint 4, because it saves 3"):
        run.resume(after=4)
    with pytest.raises(ConfigurationError, match="numbered from 1"):
        run.resume(after=0)


def test_wrong_checkpoint_changes_the_resumed_output(pyboinc_slave: Any, tmp_path: Path) -> None:
    write_app(tmp_path, slave=SLAVE.replace("step + 1", "step"))
    run = pyboinc_slave(tmp_path / "slave.py", 5)
    assert [resumed.output for resumed in run.resume_each()] == [20, 20, 20]


def test_failing_slave_fails_the_test_unless_expected(pyboinc_slave: Any, tmp_path: Path) -> None:
    write_app(tmp_path, slave=SLAVE.replace("if first:", "assert not first\nif first:"))
    with pytest.raises(pytest.fail.Exception, match=r"exit code 1(.|\n)*TypeError"):
        pyboinc_slave(tmp_path / "slave.py", "five")
    run = pyboinc_slave(tmp_path / "slave.py", "five", check=False)
    assert (run.output, run.exit_code) == (None, 1)
    with pytest.raises(SlaveFailed, match="when it is resumed after checkpoint 2"):
        pyboinc_slave(tmp_path / "slave.py", 5).resume(after=2)


def test_scenario_must_keep_the_answer_unless_unchecked(
    pyboinc_simulate: Any, tmp_path: Path
) -> None:
    """A changed answer fails the user's test, unless it passes ``check=False``."""
    master = write_app(tmp_path / "app")
    scenario = "job 2 returns a wrong output, then the master dies after 1 result"
    with pytest.raises(pytest.fail.Exception, match="the answer changes in this scenario"):
        pyboinc_simulate(master, scenario=scenario)
    run = pyboinc_simulate(master, scenario=scenario, check=False)
    assert run.stdout != "9 None\n"
    assert (len(run.killed_before), [finding.severity for finding in run.findings]) == (
        1,
        ["error"],
    )
    with pytest.raises(pytest.fail.Exception, match="job 1 does not reach checkpoint 9"):
        pyboinc_simulate(master, scenario="job 1 is resumed after checkpoint 9")


def test_simulation_sees_a_changed_environment_and_directory(
    pyboinc_simulate: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    master = write_app(tmp_path / "app", MASTER + "print(open(sys.argv[1]).read())")
    for label, directory in ("a", "first"), ("b", "first"), ("b", "second"):
        (tmp_path / directory).mkdir(exist_ok=True)
        (tmp_path / directory / "data.txt").write_text(directory)
        monkeypatch.chdir(tmp_path / directory)
        monkeypatch.setenv("LABEL", label)
        run = pyboinc_simulate(master, "data.txt", select="baseline")
        assert run.stdout == f"9 {label} data.txt\n{directory}\n"


def test_only_faults_are_repeated_for_another_seed(
    pyboinc_simulate: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of the selected checks, *order* runs only for the first seed, and *faults* runs for each."""
    master = write_app(tmp_path / "app")
    selected = []
    run_checks = for_pytest.run_checks

    def record(options: Any, campaign: Any) -> Any:
        selected.append(options.select)
        return run_checks(options, campaign)

    monkeypatch.setattr(for_pytest, "run_checks", record)
    for seed in (1, 2):
        run = pyboinc_simulate(master, seed=seed, failure_rate=0.2, select="order,faults")
        assert run.faults  # seed 1 injects no fault here, so the simulator adds a run
    assert selected == [("order",), ("faults",), ("faults",)]
    with pytest.raises(pytest.fail.Exception, match="no fault struck"):
        pyboinc_simulate(master, failure_rate=1e-12, select="faults", strict=True)


def test_keywords_are_the_flags_of_the_command(pyboinc_simulate: Any, tmp_path: Path) -> None:
    master = write_app(tmp_path / "app")
    keywords = {"select": ["order", "faults"], "ignore": "order", "time_budget": 60, "timeout": 60}
    run = pyboinc_simulate(master, seed=4, seeds=3, keep=tmp_path / "kept", **keywords)
    assert run.repeat.endswith("--seed 6")
    kept = sorted(path.stem for path in (tmp_path / "kept").iterdir())
    assert kept == ["baseline", "seed-4", "seed-5", "seed-6"]
    for wrong, message in ({"select": "odrer"}, "order"), ({"scenario": ""}, "is empty"):
        with pytest.raises(pytest.fail.Exception, match=message):
            pyboinc_simulate(master, **wrong)


def test_warnings_of_passing_tests_are_listed(tmp_path: Path) -> None:
    write_app(tmp_path)
    call = 'pyboinc_simulate("master.py", failure_rate=1e-12, select="faults", check=False)'
    (tmp_path / "test_it.py").write_text(f"def test_it(pyboinc_simulate): {call}")
    run = run_pytest(tmp_path, "-W", "error")
    assert run.returncode == 0, run.stdout
    assert "test_it.py::test_it: incomplete [faults]: no fault struck" in run.stdout


def test_job_can_be_made_for_a_handler() -> None:
    job = Job(3, input=[1, 2], host="alice")
    assert (job.index, job.input, job.host, len(job.attempts)) == (3, [1, 2], "alice", 1)
    assert (Job(0).input, Job(0).host, Job(0).attempts) == (None, "", ())


def test_coverage_run_measures_killed_masters_slaves_and_pools(tmp_path: Path) -> None:
    app = write_app(tmp_path / "app").parent
    (app / "pool.py").write_text(POOL)
    (app / "emulated.py").write_text(MASTER.replace("slave.py", "echo.py"))
    (app / "echo.py").write_text("from pyboinc import *\npyboinc_return_output(1)\n")
    (app / "app_types.py").write_text("def validate(output):\n    return True\n")
    (app / ".coveragerc").write_text("[run]\nbranch = true\npatch = subprocess\n")
    (app / "test_it.py").write_text("""
def test_it(pyboinc_simulate, pyboinc_project):
    scenario = "job 1 is resumed after checkpoint 1, then the master dies after 1 result"
    pyboinc_simulate("master.py", scenario=scenario)
    pyboinc_simulate("pool.py", select="faults")
    assert pyboinc_project.run("emulated.py").exit_code == 0
""")
    run = run_pytest(app, runner="-m coverage run")
    assert run.returncode == 0, run.stdout + run.stderr
    for command in ("combine", "report"):
        words = [sys.executable, "-m", "coverage", command]
        run = subprocess.run(words, cwd=app, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    measured = {
        name: share for name, share in coverage_by_file(run.stdout).items() if "/" not in name
    }
    # In pool.py, the line that raises ValueError never runs.
    assert measured == {path.name: 100 for path in app.glob("*.py")} | {"pool.py": 83}


@pytest.mark.parametrize(
    ("call", "program"),
    [
        ('pyboinc_simulate("master.py", select="order")', "master"),
        ('pyboinc_simulate("master.py", select="order")', "slave"),
        ('pyboinc_slave("slave.py", 0)', "slave"),
        ('pyboinc_project.run("master.py")', "master"),
    ],
)
def test_breakpoint_stops_once(call: str, program: str, tmp_path: Path) -> None:
    source = {"master": MASTER, "slave": SLAVE}[program]
    write_app(tmp_path, **{program: f"{source}secret = 6 * 7\nbreakpoint()\npass\n"})
    fixture = re.split(r"\W", call)[0]
    (tmp_path / "test_it.py").write_text(f"def test_it({fixture}): {call}")
    run = run_pytest(tmp_path, stdin="p secret\ncontinue\n")
    assert "1 passed" in run.stdout, run.stdout
    assert (run.stdout.count("(Pdb) 42"), run.stdout.count("(Pdb)")) == (1, 2)


USUAL_LAYOUT = {
    ".git/": "",
    "pyproject.toml": '[tool.pytest.ini_options]\npythonpath = ["src"]\n',
    "src/tides/__init__.py": "def height(hour):\n    return hour * hour\n",
    "study/app_slave.py": """\
from pyboinc import pyboinc_get_input, pyboinc_return_output, pyboinc_save_checkpoint
from tides import height
pyboinc_save_checkpoint(0)
pyboinc_return_output(height(pyboinc_get_input()))
""",
    "study/app_master.py": """\
from pyboinc import pyboinc_call, pyboinc_master
pyboinc_master(lambda: pyboinc_call("app_slave.py", 3), print)
""",
    "study/tests/test_beside_a_fake_disk.py": """
from pathlib import Path

def test_it(fs, pyboinc_slave, pyboinc_simulate, pyboinc_project):
    fs.create_file("/settings/hour", contents="3")
    run = pyboinc_slave(Path("app_slave.py"), 3)
    assert run.output == run.resume(after=1).output == 9
    assert pyboinc_simulate("app_master.py", select="baseline").stdout == "9\\n"
    assert pyboinc_project.run("app_master.py").stdout == "9\\n"
    assert Path("/settings/hour").read_text() == "3"
""",
}


def test_fixtures_work_in_a_usual_layout_from_anywhere_with_xdist_and_pyfakefs(
    tmp_path: Path,
) -> None:
    checkout = write_tree(tmp_path / "checkout", USUAL_LAYOUT)
    plugins = "-p", "xdist", "-p", "fakefs", "-p", "pytest_cov"
    run = run_pytest(tmp_path, str(checkout), *plugins, "-n1", "--cov=checkout/src")
    assert run.returncode == 0, run.stdout + run.stderr
    assert coverage_by_file(run.stdout)["checkout/src/tides/__init__.py"] == 100


def test_coverage_run_measures_the_jobs_of_the_command(tmp_path: Path) -> None:
    checkout = write_tree(tmp_path, USUAL_LAYOUT)
    environment = {name: value for name, value in os.environ.items() if "COVERAGE" not in name}
    simulate = "-m", "pyboinc", "simulate", "study", "--select=baseline"
    for words in ("run", "--source=.", "--omit=*/tests/*", *simulate), ("report",):
        run = subprocess.run(
            [sys.executable, "-m", "coverage", *words],
            cwd=checkout,
            env=environment | {"PYTHONPATH": "src"},
            capture_output=True,
            text=True,
            check=False,
        )
        assert run.returncode == 0, run.stdout + run.stderr
    names = "src/tides/__init__.py", "study/app_master.py", "study/app_slave.py"
    assert coverage_by_file(run.stdout).items() >= dict.fromkeys(names, 100).items()


def test_master_on_a_fake_disk_says_what_to_do(fs: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"pyfakefs.*fs\.pause\(\)"):
        pyboinc_master(lambda: None, print)
