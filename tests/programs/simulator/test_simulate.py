"""``pyboinc simulate app_master.py``: a real program on simulated volunteers, with random faults.

These tests select only the check *faults*; ``checks/test_checks.py`` covers the others.  A *step*,
or *crash point*, is a point at which the simulator can kill the master.  In the JSON report, "runs"
has an entry for each run with random faults, "same" says whether the answer was the same as without
faults, and "repeat" is a command that repeats a run or a finding.
"""

from __future__ import annotations

import gc
import json
import os
import random
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from job_hosts.computers import ISOLATION
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.campaign.master_program import MasterProgram
from pyboinc_simulator.campaign.slaves import Slaves
from pyboinc_simulator.checks import faults
from pyboinc_simulator.checks.running.experiments import Experiments
from runs.cli_apps import run_cli
from runs.masters import MASTER, SLAVE, Workdir
from simulations.quick_simulations import REAL_START_PYTHON
from source import ROOT

from pyboinc.cli.simulate import checking
from pyboinc.master.program_lookup import Program
from pyboinc.worker import processes

SUM_OF_SQUARES = ROOT / "examples" / "sum_of_squares" / "app_master.py"


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    """A program of six calls, in a directory of its own."""
    return Workdir(tmp_path / "app", calls=6)


def simulate(workdir: Workdir, *flags: str, hosts: int | str = 20, processes: int = 1) -> Result:
    """Run ``pyboinc simulate`` on the program in *workdir*, with only the check *faults*."""
    own = ("--select=faults", f"--hosts={hosts}", f"--processes={processes}")
    return run_cli("simulate", str(workdir / "app_master.py"), *own, *flags)


def simulate_json(workdir: Workdir, *flags: str, hosts: int | str = 20) -> dict[str, Any]:
    """Like :func:`simulate`, but return the report that ``--json`` prints."""
    result = simulate(workdir, "--json", *flags, hosts=hosts)
    report: dict[str, Any] = json.loads(result.stdout)
    assert result.exit_code == (0 if report["passed"] else 1 if report["findings"] else 3)
    return report


def write_master(
    workdir: Workdir, before: str = "", handler: str = "", call: str = "number"
) -> None:
    """Write a master with six jobs, and insert code into it.

    *before* goes at the top and *handler* at the end of ``handle_result``.  *call* is the
    expression for a job's input.
    """
    text = MASTER.format(calls=6).replace("Input(number)", f"Input({call})")
    text = text.replace("    total += output.value\n", f"    total += output.value\n{handler}")
    (workdir / "app_master.py").write_text(before + text)


# ---------------------------------------------------------------- the same answer


def test_robust_program_keeps_answer_under_faults(workdir: Workdir) -> None:
    (workdir / "new").mkdir()
    (workdir / "new" / "1_0.out").write_text("of a real run")
    before = {path: path.stat().st_mtime_ns for path in workdir.path.rglob("*")}
    result = simulate(workdir, "--failure-rate=0.4", "--seed=7")
    assert result.exit_code == 0, result.output
    assert result.stdout.startswith("without faults: exit code 0, 6 jobs")
    assert "The answer is 55" in result.stdout
    assert {path: path.stat().st_mtime_ns for path in workdir.path.rglob("*")} == before


def test_last_line_gives_the_command_that_plans_the_jobs(workdir: Workdir) -> None:
    printed = simulate(workdir, "--fpops=1.44e14", "--seed=7", "--quorum=2").stdout
    assert "days" not in printed
    command = "pyboinc plan --jobs=6 --job-gflop=144000 --hosts=20 --quorum=2"
    assert printed.splitlines()[-1] == f"To estimate how long these jobs take: {command}"


def test_plan_command_does_not_need_the_check_faults(workdir: Workdir) -> None:
    result = run_cli("simulate", workdir.path, "--select=order", "--fpops=1e14", "--processes=1")
    assert "pyboinc plan --jobs=6" in result.stdout.splitlines()[-1]


@pytest.mark.parametrize(
    ("words", "arguments"),
    [
        ("--select faults -- 2", ("2",)),
        ("-- --size 2", ("--size", "2")),
        ("-- --model=a.py", ("--model=a.py",)),
        ("-- app_master.py", ()),
        ("-- . 2", ("2",)),
        ("app_master.py -- 2 -- 3", ("2", "--", "3")),
    ],
)
def test_words_after_two_dashes_are_arguments_unless_they_name_a_program(
    workdir: Workdir, monkeypatch: pytest.MonkeyPatch, words: str, arguments: tuple[str, ...]
) -> None:
    checked = []
    monkeypatch.chdir(workdir.path)
    monkeypatch.setattr(checking, "check_program", lambda *args: checked.append(args[:2]))
    run_cli("simulate", *words.split())
    assert checked == [(Program(Path("app_master.py")), arguments)]


def test_program_reads_data_from_parent_directory(tmp_path: Path) -> None:
    """A program in scripts/ reads ../data.  What it writes there must go to a copy."""
    workdir = Workdir(tmp_path / "project" / "scripts", calls=6)
    (tmp_path / "project" / "data").mkdir()
    (tmp_path / "project" / "data" / "counts.txt").write_text("3")
    text = (workdir / "app_master.py").read_text()
    root = "ROOT = Path(__file__).resolve().parents[1]"
    begin = f'from pathlib import Path\n{root}\ncount = int(open(ROOT / "data/counts.txt").read())'
    end = '(ROOT / "data" / "total.txt").write_text("9")\n'
    text = f"{begin}\n{text}{end}".replace("range(6)", "range(count)")
    (workdir / "app_master.py").write_text(text)
    (run,) = simulate_json(workdir, "--seed=7")["runs"]
    assert (run["jobs"], run["compared"]) == (3, ["what it printed", "../data/total.txt"])
    assert os.listdir(tmp_path / "project" / "data") == ["counts.txt"]


POOL_READS_FROM_WORKING_DIRECTORY = """
from pathlib import Path
from pyboinc import Executor

def times(number):
    return int(Path("data/counts.txt").read_text()) * number

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(times, range(len(open("data/counts.txt").read()))))
"""


def test_program_reads_data_from_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The program is started as ``python scripts/fit.py``, and its calls read data/ too."""
    workdir = Workdir(
        tmp_path / "project" / "scripts", {"app_master.py": POOL_READS_FROM_WORKING_DIRECTORY}
    )
    (tmp_path / "project" / "data").mkdir()
    (tmp_path / "project" / "data" / "counts.txt").write_text("345")
    monkeypatch.chdir(tmp_path / "project")
    result = simulate(workdir, "--seed=7", "--master-crashes=1")
    assert result.exit_code == 0, result.output
    assert "0 345 690" in result.stdout


def test_program_reads_data_named_by_argument(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    workdir = Workdir(tmp_path / "project" / "scripts", calls=6)
    text = (workdir / "app_master.py").read_text().replace("range(6)", "range(count)")
    reads = "import sys\ncount = sum(int(open(a.split('=')[-1]).read()) for a in sys.argv[1:])\n"
    (workdir / "app_master.py").write_text(reads + text)
    (tmp_path / "project" / "data").mkdir()
    (tmp_path / "project" / "data" / "counts.txt").write_text("3")
    (tmp_path / "project" / "more.txt").write_text("1")
    monkeypatch.chdir(tmp_path / "project")
    (workdir / "own.txt").write_text("1")
    files = ("./data/counts.txt", "--more=more.txt", "scripts/own.txt")
    result = simulate(workdir, "--seed=7", "--", *files)
    assert result.stdout.startswith("without faults: exit code 0, 5 jobs"), result.output


MASTER_IMPORTS_FROM_PARENT = """
from common.powers import cube, exponent
from pyboinc import pyboinc_call, pyboinc_master

got = []
pyboinc_master(lambda: [pyboinc_call("job.py", i) for i in range(5)], got.append)
print(sum(got) == sum(map(cube, range(5))), exponent())
"""

POOL_IMPORTS_FROM_PARENT = """
import sys; sys.path.append("..")
from common.powers import cube, exponent
from pyboinc import Executor

if __name__ == "__main__":
    with Executor() as pool:
        print(sum(pool.map(cube, range(5))) == 100, exponent())
"""

_PACKAGES = (".", "common", "scripts")


@pytest.mark.parametrize(
    ("program", "packages"),
    [
        ('import sys; sys.path.append("..")' + MASTER_IMPORTS_FROM_PARENT, ()),
        (
            'import sys; sys.path.append("..")\nimport beside' + MASTER_IMPORTS_FROM_PARENT,
            ("common", "scripts"),
        ),
        (POOL_IMPORTS_FROM_PARENT, ("common",)),
        (
            f"from .local import power{MASTER_IMPORTS_FROM_PARENT}".replace("common.", "..common."),
            _PACKAGES,
        ),
        (
            f"import project.scripts.local{MASTER_IMPORTS_FROM_PARENT}".replace(
                "common.", "project.common."
            ),
            _PACKAGES,
        ),
    ],
)
def test_program_imports_modules_from_parent_directory(
    program: str, packages: Sequence[str], tmp_path: Path
) -> None:
    project = tmp_path / "project"
    files = {
        "scripts/run.py": program,
        "scripts/local.py": "def power(x): return x ** 3\n",
        "scripts/job.py": "from pyboinc import *\nfrom local import power\n"
        "pyboinc_return_output(power(pyboinc_get_input()))\n",
        "common/powers.py": "from pathlib import Path\ndef cube(x): return x ** 3\n"
        "def exponent(): return Path(__file__).with_name('exponent.txt').read_text()\n",
        "common/exponent.txt": "3",
        "beside.py": "",
        **{f"{package}/__init__.py": "" for package in packages},
    }
    if "scripts" in packages:
        files["scripts/job.py"] = files["scripts/job.py"].replace("from local", "from .local")
    for name, text in files.items():
        path = project / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    flags = ("--select=faults", "--seed=7", "--json")
    result = run_cli("simulate", project / "scripts" / "run.py", *flags)
    assert result.exit_code == 0, result.output
    (run,) = json.loads(result.stdout)["runs"]
    assert run["compared"] == ["what it printed"]
    left = {path for path in project.rglob("*") if path.is_file() and path.suffix != ".pyc"}
    assert left == {project / name for name in files}


def test_check_is_skipped_if_no_faults_are_requested(tmp_path: Path) -> None:
    """The directory's name also has a dot, which must not be mistaken for a package separator."""
    report = simulate_json(Workdir(tmp_path / "study-1.2", calls=2), "--seed=7")
    (check,) = report["checks"]
    assert (report["passed"], check["status"], check["exercised"]) == (True, "skipped", [])
    assert "--failure-rate" in check["not_checked"][0]


def test_extra_seed_is_tried_if_no_fault_occurs(tmp_path: Path) -> None:
    """The requested run meets no fault.  The check is still "ok", because it adds another run.

    The report does not list that run under "runs".
    """
    report = simulate_json(Workdir(tmp_path / "app", calls=2), "--fault=error=0.01", "--seed=1")
    assert [(run["seed"], run["faults"]) for run in report["runs"]] == [(1, {})]
    assert report["checks"][0]["status"] == "ok"


def test_each_seed_gets_requested_number_of_kills(
    workdir: Workdir, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The progress bar counts the six starts of a master: three for each seed, in two processes."""
    shown = []
    monkeypatch.setattr(checking.CheckProgress, "show", lambda _, done, *texts: shown.append(done))
    flags = ("--failure-rate=0.3", "--seed=3", "--seeds=2", "--master-crashes=2", "--json")
    result = simulate(workdir, *flags, processes=2)
    assert result.exit_code == 0, result.output
    runs = json.loads(result.stdout)["runs"]
    assert [run["seed"] for run in runs] == [3, 4]
    first, second = (run["killed_before"] for run in runs)
    assert (len(first), len(second)) == (2, 2)
    assert first != second
    assert [share for share in shown if share] == [starts / 6 for starts in range(1, 7)]


def test_every_crash_point_gives_same_answer(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the first, the last and one random step are tried here.

    ``make sweep PARTS=simulated`` tries all of them.
    """
    workdir = Workdir(tmp_path / "app", calls=2)
    all_cases = faults._cases

    def some_cases(experiments: Experiments) -> list[faults.FaultCase]:
        first, *between, last = all_cases(experiments)
        assert len(between) > 40
        return [first, random.Random(seed).choice(between), last]

    monkeypatch.setattr(faults, "_cases", some_cases)
    report = simulate_json(workdir, "--every-crash-point", "--seed=5")
    assert report["same"], report
    points = [point for run in report["runs"] for point in run["killed_before"]]
    assert len(points) == 3
    assert (points[0], points[-1]) == ("make directory .pyboinc", "end")


@pytest.mark.parametrize(
    "fault",
    [
        "server_outage",
        "restart",
        "suspend",
    ],
)
def test_delay_faults_slow_batch_without_failures(workdir: Workdir, fault: str) -> None:
    simulate_with = partial(
        simulate_json, workdir, "--seed=1", "--fpops=80e12", hosts="reference:1"
    )
    # Each job takes 4.5 hours, so the host's second request comes soon after a report, when an
    # outage would delay it.
    (without_fault,) = simulate_with()["runs"]
    (with_fault,) = simulate_with(f"--fault={fault}=1")["runs"]
    assert (with_fault["same"], with_fault["retries"]) == (True, 0)
    assert with_fault["days"] > without_fault["days"]


def test_vanished_hosts_job_is_reassigned_after_deadline(workdir: Workdir) -> None:
    report = simulate_json(workdir, "--fault=vanish=0.5", "--delay-bound=150d", "--seed=1")
    assert report["same"]
    assert report["runs"][0]["days"] > 150


def test_crash_point_beyond_last_step_kills_at_end(workdir: Workdir) -> None:
    result = simulate(workdir, "--seed=1", "--crash-at=9", "--crash-at=99999")
    assert "seed 1, killed at step 9, at its end: 6 jobs" in result.stdout


def test_master_killed_by_own_faults_is_restarted(workdir: Workdir) -> None:
    report = simulate_json(workdir, "--fault=master_killed=0.05", "--seed=1")
    assert report["same"]
    assert report["runs"][0]["killed_before"]


def test_the_same_seed_gives_the_same_trace(workdir: Workdir, tmp_path: Path) -> None:
    traces = []
    for name in ("one", "two"):
        flags = ("--failure-rate=0.5", "--master-crashes=1", "--seed=1", "--seeds=2")
        result = simulate(workdir, *flags, f"--trace={tmp_path / name}")
        assert result.exit_code == 0, result.output
        traces.append((tmp_path / name).read_bytes())
    assert traces[0] == traces[1]
    first, second = re.split(rb"(?<=master ended: 0)\n(?=.)", traces[0])
    assert first != second.rstrip()
    assert b"master killed before" in traces[0]


def test_design_document_program_can_be_simulated(tmp_path: Path) -> None:
    """That program calls PyBOINC's functions without importing them."""
    example = ROOT / "examples" / "design_document"
    files = {path.name: path.read_text() for path in example.glob("*.py")}
    assert "range(100)" in files["app_master.py"]
    files["app_master.py"] = files["app_master.py"].replace("range(100)", "range(4)")
    result = simulate(Workdir(tmp_path, files), "--failure-rate=0.2", "--seed=1")
    assert result.exit_code == 0, result.output


# ---------------------------------------------------------------- another answer


def test_repeat_command_keeps_the_programs_arguments(workdir: Workdir) -> None:
    write_master(
        workdir, before="import sys\n", handler="    total = 2 * total + len(sys.argv[2])\n"
    )
    first = simulate_json(workdir, "--failure-rate=0.5", "--seed=11", "--", "--deep", "a b")
    (run,) = first["runs"]
    (finding,) = first["findings"]
    assert (first["same"], finding["check"]) == (False, "order")
    for command in (run["repeat"], finding["repeat"]):
        assert command.startswith("pyboinc simulate ") and command.endswith(" -- --deep 'a b'")
    again = run_cli("simulate", "--json", *shlex.split(run["repeat"])[2:])
    assert (again.exit_code, json.loads(again.stdout)["runs"]) == (1, [run])


def test_duration_beside_the_answer_is_not_blamed(workdir: Workdir) -> None:
    """One line has an order-dependent value and a time.  The finding shows "..." for the time."""
    write_master(
        workdir, before="import time\nseen = []\n", handler="    seen.append(output.value)\n"
    )
    with (workdir / "app_master.py").open("a") as file:
        file.write("print('first', seen[0], time.time_ns())\n")
    (finding,) = simulate_json(workdir, "--failure-rate=0.5", "--seed=11")["findings"]
    assert finding["check"] == "order"
    assert re.search(r"\+ first \d+ \.\.\.$", finding["evidence"][-1]), finding


def test_failed_job_is_not_blamed_on_order(workdir: Workdir) -> None:
    text = MASTER.format(calls=6).replace("handle_result)", "handle_result, lambda failure: None)")
    (workdir / "app_master.py").write_text(text)
    report = simulate_json(workdir, "--fault=error=0.6", "--max-errors=1", "--seed=1")
    assert report["runs"][0]["failed"] > 1
    (finding,) = report["findings"]
    assert (finding["check"], finding["severity"]) == ("faults", "error")
    assert re.fullmatch(r"job \d fails", finding["scenario"])


def test_answer_that_differs_in_every_run_is_a_finding(workdir: Workdir) -> None:
    write_master(workdir, before="import time\n", call="time.time_ns()")
    report = simulate_json(workdir, "--seed=1", "--strict")
    (finding,) = report["findings"]
    assert (report["passed"], finding["check"]) == (False, "baseline")
    # This field is set if the answer differs even between runs without faults.
    assert report["unsteady"]


def test_clock_dependent_handler_is_reported(workdir: Workdir) -> None:
    """After a restart the handler submits another input, and the message names the field."""
    more = "    if output.value == 4: pyboinc_call('app_slave.py', Input(time.time_ns()))\n"
    write_master(workdir, before="import time\n", handler=more)
    (workdir / "app_master.py").write_text(
        (workdir / "app_master.py").read_text().replace('print("The answer is", total)', "")
    )
    result = simulate(workdir, "--seed=1", "--crash-at=1000000")
    assert result.exit_code == 1
    assert "exit code 4" in result.stdout
    assert "call 6 differs from the recorded one" in result.stdout
    assert "input.number was" in result.stdout
    assert "--select master-restart --scenario" in result.stdout


def test_set_order_in_handler_does_not_change_answer(workdir: Workdir) -> None:
    """A restarted master has another hash seed, so it submits the same calls in another order."""
    words = "'a bb ccc dddd eeeee ffffff ggggggg'.split()"
    more = (
        "    if output.value == 4:\n"
        f"        for name in set({words}): pyboinc_call('app_slave.py', Input(9 + len(name)))\n"
        "    names.append(output.value)\n"
    )
    write_master(workdir, before="names = []\n", handler=more)
    report = simulate_json(workdir, "--seed=1", "--crash-at=1000000")
    assert report["same"], report


def test_wrong_results_change_answer_only_without_quorum(workdir: Workdir) -> None:
    report = simulate_json(workdir, "--fault=wrong=0.5", "--seed=2")
    (finding,) = report["findings"]
    assert (report["same"], finding["check"]) == (False, "faults")
    assert re.fullmatch(r"job \d returns a wrong output", finding["scenario"])
    report = simulate_json(workdir, "--fault=wrong=0.3", "--seed=2", "--quorum=3")
    assert report["same"], report


def test_accepted_wrong_results_are_noted_if_answer_is_same(workdir: Workdir) -> None:
    text = (workdir / "app_master.py").read_text()
    (workdir / "app_master.py").write_text(text.replace("total += output.value", "total += 1"))
    report = simulate_json(workdir, "--fault=wrong=0.6", "--seed=2")
    accepted = report["runs"][0]["wrong_accepted"]
    assert not report["findings"] and 1 < accepted < 6
    assert "depends on the jobs' results" in report["checks"][1]["incomplete"][0]
    assert report["checks"][0]["not_checked"][0].startswith(f"{accepted} wrong outputs")


# ---------------------------------------------------------------- slaves that fail


FAILS_FOR_INPUT_4 = SLAVE.replace(
    "pyboinc_return_output(",
    "import json\nif pyboinc_get_input().number == 4: json.loads('no')\npyboinc_return_output(",
)

MASTER_END_WITH_ERROR_HANDLER = """
def handle_error(failure):
    first = failure.attempts[0]
    print(failure.index, failure.reason, failure.error_mask, failure.cause)
    print(first.outcome, first.exit_status, first.signal, first.stderr)

pyboinc_master(make_calls, handle_result, handle_error)
"""


def test_a_slave_that_raises_fails_as_on_the_emulator(workdir: Workdir) -> None:
    (workdir / "app_slave.py").write_text(FAILS_FOR_INPUT_4)
    text = MASTER.format(calls=6).replace(
        "pyboinc_master(make_calls, handle_result)\n", MASTER_END_WITH_ERROR_HANDLER
    )
    (workdir / "app_master.py").write_text(text)
    result = simulate(workdir, "--seed=1", "--master-crashes=1")
    assert result.exit_code == 0, result.output
    emulated = workdir.run("--seed=1").stdout
    assert "too many errors 2 json.decoder.JSONDecodeError" in emulated
    campaign = Campaign(MasterProgram(workdir / "app_master.py"), 1, ISOLATION, 64_000_000)
    try:
        assert campaign.baseline().last_exit.stdout == emulated
    finally:
        campaign.close()


def test_permanent_job_failure_is_reported(workdir: Workdir) -> None:
    (workdir / "app_slave.py").write_text(FAILS_FOR_INPUT_4)
    result = simulate(workdir, "--seed=1")
    assert result.exit_code == 1
    assert "app_slave.py:6: error [baseline]" in result.output
    assert "json.decoder.JSONDecodeError" in result.output
    # These would need the job directory, which has been deleted.
    for command in ("pyboinc replay", "pyboinc rerun"):
        assert command not in result.output


def test_broken_program_fails_simulation(workdir: Workdir) -> None:
    write_master(workdir)
    text = (workdir / "app_master.py").read_text().replace("app_slave.py", "app_slab.py")
    (workdir / "app_master.py").write_text(text)
    result = simulate(workdir, "--seed=1")
    assert result.exit_code == 1
    assert "error [baseline]" in result.output and "exit code 2" in result.output
    assert "app_slab.py" in result.output


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_terminated_simulation_leaves_nothing_behind(
    workdir: Workdir, tmp_path: Path, number: int
) -> None:
    """The handler opens a named pipe, which tells this test that the simulation is running."""
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    os.mkfifo(tmp_path / "at work")
    write_master(workdir, handler=f"    open({str(tmp_path / 'at work')!r}).close()\n")
    command = [sys.executable, "-m", "pyboinc", "simulate", "app_master.py"]
    environment = {**os.environ, "TMPDIR": str(scratch)}
    with subprocess.Popen(command, cwd=workdir.path, env=environment) as simulation:
        open(tmp_path / "at work", "w").close()
        assert len(os.listdir(scratch)) == 1
        simulation.send_signal(number)
    assert simulation.returncode == 128 + number
    assert os.listdir(scratch) == []


# ---------------------------------------------------------------- bad input


def assert_exits(result: Result, code: int, *messages: str) -> None:
    """Assert that the command has exited cleanly with *code*, and has printed the *messages*."""
    assert result.exit_code == code, result.output
    assert isinstance(result.exception, SystemExit)
    for text in messages:
        assert text in result.output


def test_missing_program_is_rejected(workdir: Workdir) -> None:
    assert_exits(
        run_cli("simulate", str(workdir / "app_mister.py")), 2, "did you mean app_master.py?"
    )
    (workdir / "app_master.py").unlink()
    assert_exits(run_cli("simulate", str(workdir.path)), 2, "is a directory")


def test_program_without_pyboinc_master_is_rejected(workdir: Workdir) -> None:
    (workdir / "app_master.py").write_text("import nonsense_that_is_not_there\n")
    messages = ["before it called pyboinc_master", "No module named 'nonsense_that"]
    assert_exits(simulate(workdir), 2, *messages)
    (workdir / "app_master.py").write_text(MASTER.format(calls=1).partition("pyboinc_master(m")[0])
    assert_exits(simulate(workdir), 2, "ended with exit code 0 and never called pyboinc_master")


def test_program_without_jobs_is_rejected(
    workdir: Workdir, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(workdir.path)  # from elsewhere, it would not find its result
    write_master(workdir, "import os\n")
    text = (workdir / "app_master.py").read_text()
    skips = text.replace(
        "def make_calls():\n",
        """def make_calls():
    if os.path.exists("result.txt"):
        return
""",
    )
    (workdir / "app_master.py").write_text(skips)
    (workdir / "result.txt").touch()
    result = simulate(workdir, "--json")
    assert (result.exit_code, result.stdout) == (2, "")
    assert "app_master.py made no job, so there is nothing to simulate. If it" in result.stderr


def test_traceback_names_the_users_own_files(workdir: Workdir) -> None:
    write_master(workdir, handler="    open('../3.txt')\n")
    result = simulate(workdir)
    assert "No such file or directory: '../3.txt'" in result.output
    assert f'File "{workdir.path}/app_master.py", line ' in result.output


def test_external_job_directory_is_rejected(workdir: Workdir, tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    text = MASTER.format(calls=2).replace(
        "pyboinc_master(make_calls, handle_result)",
        f"pyboinc_master(make_calls, handle_result, directory={str(elsewhere)!r})",
    )
    (workdir / "app_master.py").write_text(text)
    assert_exits(simulate(workdir), 2, "uses a job directory outside its own")
    assert os.listdir(elsewhere) == []


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--fault=disk_full=0.1"], "disk_full has no meaning in virtual time"),
        (["--select=checkpiont"], "did you mean checkpoint?"),
        (["--scenario=job 1 fails"], "the check faults takes no scenario"),
        (["--scenario=job 6 fails"], "names job 6"),
        (["--failure-rate=1.5"], "from 0 to 1"),
        (["--seeds=0"], "--seeds: '0' is out of range; give a whole number from 1 to 1000000"),
        (["--seeds=1,000"], "--seeds: '1,000' can be 1 or 1000; write the one that is meant"),
        (["--crash-at=late"], "--crash-at: 'late' is not a whole number; give one from 1 to"),
        (
            ["--every-crash-point", "--master-crashes=2"],
            "leave --master-crashes and --crash-at out",
        ),
        (["--quorum=21"], "a quorum of 21 needs as many hosts, and there are 20"),
        (["--trace=/nowhere/at/all"], "--trace /nowhere/at/all cannot be written"),
    ],
)
def test_invalid_flags_are_rejected(workdir: Workdir, flags: list[str], message: str) -> None:
    assert_exits(simulate(workdir, *flags), 2, message)


def test_worker_dropped_after_a_fork_does_not_close_its_descriptor_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``after_fork`` closes the descriptors of the inherited workers.

    The test reuses the number for another file, which must stay open when the worker is garbage
    collected.
    """
    # Start a real interpreter, instead of the shortcut that quick_simulations() has installed.
    monkeypatch.setattr(processes, "start_python", REAL_START_PYTHON)
    slaves = Slaves(tmp_path / "ours", 1, ISOLATION, 1_000_000)
    slaves.prepare_workers([])
    (worker,) = slaves._workers
    descriptor = worker.fileno()

    slaves.after_fork(tmp_path / "theirs")
    # There was no real fork, so no other process holds the channel open, and the keeper ends.
    worker._keeper.wait()
    opened = os.open(os.devnull, os.O_RDONLY)
    if opened != descriptor:
        os.dup2(opened, descriptor)
        os.close(opened)
    try:
        del worker
        gc.collect()
        os.fstat(descriptor)  # still open
    finally:
        os.close(descriptor)


def test_unreadable_master_output_does_not_hang(
    workdir: Workdir, monkeypatch: pytest.MonkeyPatch
) -> None:

    def unreadable(_: object) -> str:
        raise OSError(5, "Input/output error", "stdout")

    monkeypatch.setattr("pyboinc_simulator.campaign.masters.master_process._read_all", unreadable)
    result = simulate(workdir)
    assert result.exit_code == 2
    assert "Input/output error" in result.stderr
