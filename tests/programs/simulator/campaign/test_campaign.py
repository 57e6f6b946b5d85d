"""Simulated runs of a real program, and the parts that they are built from.

These are the fork server for masters, the slaves, the copy of the program, parallel runs, and the
choice of points at which a master is killed.

A *campaign* holds what the runs of one simulation share, such as its helper processes and the
cached outputs of its slaves.  A *step* is a named point in the master's code at which it can be
killed.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from disks.file_trees import write_tree
from job_hosts.computers import ISOLATION
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.campaign.master_program import MasterProgram
from pyboinc_simulator.campaign.masters.kill_points import (
    MAX_DOWNTIME_SECONDS,
    StepCount,
    choose_kill_points,
)
from pyboinc_simulator.campaign.masters.master_process import ForkServer
from pyboinc_simulator.campaign.masters.master_report import MasterReport
from pyboinc_simulator.campaign.masters.simulated_master import StartRequest
from pyboinc_simulator.campaign.simulated_run import MasterExit, SimulatedRun
from pyboinc_simulator.campaign.slaves import DistinctJob, Slaves
from pyboinc_simulator.checks.faults import summarise_run
from pyboinc_simulator.checks.for_pytest import Simulations
from pyboinc_simulator.fork_pool import OnProgress, run_in_forks
from pyboinc_simulator.volunteers.availability import DAY
from runs.cli_apps import run_cli
from runs.masters import MASTER, Workdir
from simulations.quick_simulations import REAL_START_PYTHON
from source import ROOT

from pyboinc import codec
from pyboinc.errors import BackendError
from pyboinc.shipping.archive import packing
from pyboinc.shipping.validation.differences import describe_difference
from pyboinc.worker import processes

Simulate = Callable[..., Any]
EXAMPLES = ROOT / "examples"


# ---------------------------------------------------------------- the examples


def test_example_keeps_answer_under_faults_and_kills(
    tmp_path: Path, pyboinc_simulate: Simulate, seed: int
) -> None:
    """``make sweep PARTS=simulated`` tests more examples, and kills them before each step."""
    program = (EXAMPLES / "evolution").copy_into(tmp_path) / "app_master.py"
    run = pyboinc_simulate(program, seed=seed, failure_rate=0.3, master_crashes=2, select="faults")
    assert run.stdout == program.with_name("expected_output.txt").read_text()
    assert len(run.killed_before) == 2


# ---------------------------------------------------------------- a master's requests


@pytest.fixture
def simulate_handler(tmp_path: Path, pyboinc_simulate: Simulate) -> Simulate:
    """A function that simulates a master with six jobs; *flags* go to ``pyboinc_simulate``.

    *handler* replaces the text "def handle_result(output)" in the master, whose body follows it.
    *arguments* is appended to the arguments of ``pyboinc_master``.
    """

    def simulate(handler: str, arguments: str = "", **flags: Any) -> Any:
        text = MASTER.format(calls=6).replace("def handle_result(output)", handler)
        text = text.replace("handle_result)", f"handle_result{arguments})")
        workdir = Workdir(tmp_path / "app", {"app_master.py": text})
        return pyboinc_simulate(
            workdir / "app_master.py", **{"hosts": 20, "select": "faults", **flags}
        )

    return simulate


def test_handlers_are_given_the_job(simulate_handler: Simulate) -> None:
    handler = """def handle_result(output, job):
    assert job.host.startswith("host-") and 0 <= job.sent < job.received
    assert job.input.number ** 2 == output.value
    assert [one.outcome for one in job.attempts][-1] == "success"
    add(output)

def add(output)"""
    assert simulate_handler(handler, failure_rate=0.4, seed=1).stdout == "The answer is 55\n"


def test_lost_outcome_is_recomputed(simulate_handler: Simulate) -> None:
    """The handler deletes another job's outcome from new/, once."""
    handler = """def handle_result(output):
    import os
    for name in sorted(os.listdir("new"))[1:2]:
        if not os.path.exists("removed.log"):
            open("removed.log", "w").close()
            os.remove("new/" + name)
    add(output)

def add(output)"""
    run = simulate_handler(handler, seed=2)
    assert (run.jobs, list(run.not_compared)) == (6, ["removed.log"])


def test_fresh_master_cancels_abandoned_batch(simulate_handler: Simulate) -> None:
    """With ``fresh=True``, the restarted master submits all six jobs again as a new batch.

    ``crash_at`` kills the first master before its 60th step, by which time it has submitted them.
    """
    handler = "def handle_result(output)"
    run = simulate_handler(handler, ", fresh=True", crash_at=[60], seed=1)
    assert run.stdout == "The answer is 55\n"
    assert run.jobs == 12


def test_simulation_works_with_spawn(simulate_handler: Simulate) -> None:
    run = simulate_handler("def handle_result(output)", isolation="spawn", master_crashes=1, seed=1)
    assert run.stdout == "The answer is 55\n"


def test_processes_are_reused_for_same_program_and_settings(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app", calls=2)
    simulations = Simulations()
    try:
        simulations(workdir / "app_master.py", 1, select="faults")
        first = simulations._campaign
        (workdir / "__pycache__").mkdir()  # No run sees this, so it is no change.
        simulations(workdir / "app_master.py", 2, select="faults")
        assert simulations._campaign is first
        simulations(workdir / "app_master.py", 2, workers=3, select="faults")
        assert simulations._campaign is not first
    finally:
        simulations.close()


def test_keyword_values_are_coerced(simulate_handler: Simulate) -> None:
    """A string is accepted for a number, a single item for a list, and None for the default."""
    simulate = partial(simulate_handler, "def handle_result(output)")
    assert simulate(seed="7", master_crashes="1", crash_at=None, quorum=None).killed_before
    assert simulate(crash_at=9, hosts=[10, "reference:5"]).killed_before


@pytest.mark.parametrize(
    ("keywords", "message"),
    [
        ({"seed": -1}, "seed=-1: this is out of range; give a whole number from 0 to"),
        ({"hosts": 10.5}, "--hosts 10.5: "),
        ({"master_crashes": "many"}, "master_crashes='many': this is not a whole number; give"),
        ({"crash_at": [0]}, "crash_at=0: this is out of range"),
        ({"failure_rate": 30, "hosts": None}, "failure_rate=30: this is not a probability; give"),
        ({"max_errors": "x"}, "max_errors='x': this is not a whole number"),
    ],
)
def test_invalid_keyword_value_fails_test(
    simulate_handler: Simulate, keywords: dict[str, Any], message: str
) -> None:
    with pytest.raises(pytest.fail.Exception, match=f"^{re.escape(message)}"):
        simulate_handler("def handle_result(output)", **keywords)


HOSTS_THAT_LEAVE = """
[[hosts]]
count = 3
speed_gflops = 5
lifetime_days = 0.1
availability = "always"
"""


def test_unfinishable_batch_is_reported(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app", calls=9)
    (tmp_path / "hosts.toml").write_text(HOSTS_THAT_LEAVE)
    words = ("--select=faults", "--hosts", str(tmp_path / "hosts.toml"), "--fpops=36e12")
    result = run_cli("simulate", str(workdir / "app_master.py"), "--seed=1", *words)
    assert result.exit_code == 3, result.output
    assert "nothing happens any more" in result.output
    assert "or a longer --delay-bound" in result.output


def test_hosts_that_join_late_are_waited_for(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app", calls=2)
    (tmp_path / "hosts.toml").write_text("[[hosts]]\ncount = 3\njoining_days = 180\n")
    words = ("--select=faults", "--hosts", tmp_path / "hosts.toml")
    result = run_cli("simulate", workdir / "app_master.py", *words)
    assert result.exit_code == 0, result.output


# ---------------------------------------------------------------- processes


def test_dead_fork_server_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "start_python", REAL_START_PYTHON)
    server = ForkServer(0, ())
    server.connect()
    assert server._running is not None
    process, _ = server._running
    # It has its own session, so Ctrl-C does not reach it.
    assert os.getsid(process.pid) == process.pid
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    with pytest.raises(BackendError, match="that starts masters has died"):
        server.start_master(StartRequest("app_master.py", "", "", (), ".", ".", ".", ()), [0, 1, 2])
    server.close()


def test_fork_server_launch_failure_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "start_python", REAL_START_PYTHON)
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    server = ForkServer(0, ())
    with pytest.raises(BackendError, match="a master cannot be started: No such file"):
        server.connect()
    server.close()


@pytest.mark.parametrize(
    "source",
    [
        "import threading as t, time; t.Thread(target=time.sleep, args=[60], daemon=True).start()",
        "open('run.log', 'w').close()",
    ],
    ids=["starts a thread", "writes a file"],
)
def test_installed_module_with_a_side_effect_is_not_preloaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    """The fork server starts again without the module."""
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/eager.py").write_text(source)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site-packages"))
    program = "import sys; print('eager' in sys.modules); import eager"
    workdir = Workdir(tmp_path / "app", {"app_master.py": program, "run.log": "mine"})
    monkeypatch.chdir(workdir.path)
    with closing(
        Campaign(MasterProgram(workdir / "app_master.py"), 1, ISOLATION, 1000)
    ) as campaign:
        assert campaign.baseline().last_exit.stdout == "False\n"
    assert (workdir / "run.log").read_text() == "mine"


def test_slave_that_kills_its_worker_fails_alone(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app")
    slave = (
        "import os, signal\nfor one in (os.getppid(), os.getpid()): os.kill(one, signal.SIGKILL)"
    )
    (workdir / "app_killer.py").write_text(slave)
    (workdir / "app_other.py").write_text(
        "from pyboinc import pyboinc_get_input, pyboinc_return_output\n"
        "pyboinc_return_output(pyboinc_get_input())"
    )
    slaves = Slaves(tmp_path / "slaves", 1, ISOLATION, 1_000)
    archives = {}
    for name in ("app_slave.py", "app_killer.py", "app_other.py"):
        packed = packing.pack(workdir.path, name)
        path = tmp_path / f"{packed.digest}.zip"
        path.write_bytes(packed.data)
        archives[name] = slaves.keep_archive(path)
    limits = (60.0, 5e8, 1e9)
    failed = slaves.exit_of(
        DistinctJob(archives["app_slave.py"], "app_slave.py", b"no pickle", *limits)
    )
    assert failed.exit_status == 1
    killer = DistinctJob(archives["app_killer.py"], "app_killer.py", b"", *limits)
    others = [
        DistinctJob(archives["app_other.py"], "app_other.py", codec.encode(n), *limits)
        for n in range(6)
    ]
    for job in (killer, *others):
        slaves.submit(job)
    killed = slaves.exit_of(killer)
    assert (killed.output_file, killed.exit_status) == (None, 1)
    assert "worker died" in killed.stderr
    outputs = [slaves.read_output(slaves.exit_of(other)) for other in others]
    assert outputs == [other.input for other in others]
    slaves.close()


def test_failed_copy_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    workdir = Workdir(tmp_path / "app", calls=1)
    monkeypatch.setenv("TMPDIR", str(tmp_path / "scratch"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "scratch"))
    (tmp_path / "scratch").mkdir()

    monkeypatch.setattr("shutil.copy2", Mock(side_effect=OSError(28, "No space left on device")))
    result = run_cli("simulate", str(workdir / "app_master.py"))
    assert result.exit_code == 2
    assert "No space left on device; fix that, or set TMPDIR" in result.stderr
    assert os.listdir(tmp_path / "scratch") == []


def test_forks_return_results_and_raise_errors() -> None:
    entered_here: list[int] = []

    @contextmanager
    def record_entry() -> Iterator[None]:
        entered_here.append(1)
        yield

    tasks = [lambda _, n=n: "x" * 100_000 * n for n in range(5)]
    results = dict(run_in_forks(tasks, 2, record_entry))
    assert results == {n: "x" * 100_000 * n for n in range(5)}
    assert entered_here == []  # the context is entered only in the forks
    with pytest.raises(BackendError, match="ZeroDivisionError"):
        list(run_in_forks([lambda _: 1, lambda _: 1 // 0], 2))


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_processes_exit_when_command_is_killed(tmp_path: Path) -> None:
    """The forks of `run_in_forks` must stop when their parent, here called *command*, dies."""

    def log_number(number: int, _: OnProgress) -> None:
        with (tmp_path / "done").open("a") as file:
            file.write(f"{number}\n")

    read_end, write_end = os.pipe()  # the pipe stays open for as long as any fork is alive
    command = os.fork()
    if not command:
        tasks = [partial(log_number, number) for number in range(100_000)]
        for _ in run_in_forks(tasks, 2):
            os.kill(os.getpid(), signal.SIGKILL)
    os.close(write_end)
    os.waitpid(command, 0)
    assert os.read(read_end, 1) == b""
    os.close(read_end)
    assert len((tmp_path / "done").read_text().splitlines()) < 100_000


SIGNALLED_DURING_A_FORK = """
import os, signal, sys
from pyboinc_simulator.fork_pool import run_in_forks

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
os.register_at_fork(before=lambda: os.kill(os.getpid(), signal.SIGTERM))
print(list(run_in_forks([id, id], 2)))
"""


def test_a_signal_during_a_fork_is_not_lost() -> None:
    """Python discards an exception that a signal handler raises while it forks."""
    command = [sys.executable, "-c", SIGNALLED_DURING_A_FORK]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (143, "", "")


@pytest.mark.linux  # elsewhere, the tasks run in this process
def test_killed_process_raises_backend_error() -> None:
    tasks = [lambda _: 0, lambda _: os.kill(os.getpid(), signal.SIGKILL), lambda _: 2]
    with pytest.raises(BackendError, match="was killed"):
        list(run_in_forks(tasks, 2))


# ---------------------------------------------------------------- without processes


def test_run_summary_uses_singular_for_one() -> None:
    master_exits = (
        MasterExit(-9, "", "", MasterReport(killed_before="end")),
        MasterExit(0, "", ""),
    )
    singular = SimulatedRun(master_exits, time=DAY, calls=(Mock(),), retries=1)
    assert summarise_run(singular) == "1 job, 1 retry, killed once"
    plural = replace(
        singular,
        master_exits=master_exits[1:],
        calls=singular.calls * 2,
        retries=0,
        failures={0: Mock(), 1: Mock()},
    )
    assert summarise_run(plural) == "2 jobs, 2 failed, 0 retries"


STEP_COUNTS = [
    StepCount("lock", "", 1),
    StepCount("call", "*", 9),
    StepCount("fsync", ".pyboinc/spool", 1),
    StepCount("make jobs", "", 1),
    StepCount("handle", "*.out", 9),
    StepCount("handled", "*.out", 9),
    StepCount("end", "", 1),
]


def test_kill_points_are_determined_by_seed(seed: int) -> None:
    points = choose_kill_points(seed, 5, STEP_COUNTS)
    assert (
        points
        == choose_kill_points(seed, 5, STEP_COUNTS)
        != choose_kill_points(seed + 1, 5, STEP_COUNTS)
    )
    assert all(1 <= point.occurrence <= 9 for point in points)
    # A point's fallback is the number of steps of any kind after which the master is killed anyway,
    # if it has not reached the chosen step by then.
    fallbacks = [point.fallback or 0 for point in points]
    assert fallbacks == sorted(fallbacks)
    # A restarted master is never killed at a step that it does not repeat, such as a call.
    steps_after_restart = {
        point.step for n in range(99) for point in choose_kill_points(n, 5, STEP_COUNTS)[1:]
    }
    assert steps_after_restart == {"lock", "make jobs", "handle", "handled"}


class Plain:
    """An object with the given attributes."""

    def __init__(self, **fields: Any) -> None:
        vars(self).update(fields)


CYCLIC_LIST: list[Any] = [1]
CYCLIC_LIST.append(CYCLIC_LIST)


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        (1, 2, "input was 1 then, and is 2 now"),
        (1, 1.0, "input was 1 then, and is 1.0 now"),
        ([1, [2]], [1, [3]], "input[1][0] was 2 then, and is 3 now"),
        ((1, 2), (1,), "input had 2 items then, and has 1 now"),
        ({"a": {1}}, {"a": {2}}, "input['a'] was {1} then, and is {2} now"),
        ({"a": 1}, {}, "input['a'] was there then, and is not now"),
        ({}, {"a": 1}, "input['a'] was not there then, and is now"),
        (Plain(x=1, y=Plain(z="a")), Plain(x=1, y=Plain(z="b")), "input.y.z was 'a' then, and is"),
        (MAX_DOWNTIME_SECONDS, MAX_DOWNTIME_SECONDS, None),
        (float("nan"), float("nan"), None),
        (CYCLIC_LIST, CYCLIC_LIST, None),
        ("a" * 99 + "b", "a" * 99 + "c", f"input was ...{'a' * 30}b' then, and is ...aaa"),
        (True, 1, "input was True then, and is 1 now"),
    ],
)
def test_diff_shows_path_and_both_values(before: Any, after: Any, message: str | None) -> None:
    description = describe_difference(before, after, "input")
    assert (
        description is None
        if message is None
        else description is not None and description.startswith(message)
    )


def test_array_diff_shows_shape_type_or_first_element() -> None:
    numpy = pytest.importorskip("numpy")
    zeros = numpy.zeros((2, 3))
    other = numpy.zeros((2, 3))
    other[1, 1] = 5
    assert describe_difference(zeros, zeros.copy()) is None
    assert describe_difference(zeros, other, "a") == "a.flat[4] was 0.0 then, and is 5.0 now"
    assert describe_difference(zeros[0, 0], other[1, 1], "a") == "a was 0.0 then, and is 5.0 now"
    wider = describe_difference(zeros, numpy.zeros(4), "a")
    assert wider == "a was an array float64[2, 3] then, and is float64[4] now"


class WithMethod(Plain):
    def method(self) -> None:
        """Do nothing."""


def test_diff_describes_tables_generators_and_methods() -> None:
    pandas = pytest.importorskip("pandas")
    random = pytest.importorskip("numpy").random
    table = pandas.DataFrame({"a": [1, 2], "b": ["x", "y"]})
    other = table.assign(b=["x", "z"])
    assert describe_difference(table, table.copy()) is None
    assert describe_difference(table, other, "t") == "t['b'].flat[1] was 'y' then, and is 'z' now"
    assert describe_difference(table.b, other.b, "s") == "s.flat[1] was 'y' then, and is 'z' now"
    days = map(pandas.Timestamp, ("2020-01-01", "2020-01-02"))
    assert "was Timestamp('2020-01-01 00:00:00') then" in (describe_difference(*days) or "")
    for make_generator in (random.default_rng, random.RandomState, random.SeedSequence, Random):
        assert describe_difference(make_generator(1), make_generator(1)) is None
        assert "another state then" in (
            describe_difference(make_generator(1), make_generator(2)) or ""
        )
    bound_methods = WithMethod(x=1).method, WithMethod(x=2).method
    assert describe_difference(*bound_methods, "f") == "f.x was 1 then, and is 2 now"


def test_unparsable_program_preloads_nothing(tmp_path: Path) -> None:
    (tmp_path / "app_master.py").write_text("def (")
    program = MasterProgram(tmp_path / "app_master.py")
    assert program.modules_to_preload() == []


def test_own_package_is_not_preloaded_but_its_imports_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"src/tides/__init__.py": "import json", "src/tides/fit.py": "import numpy"}
    write_tree(tmp_path, files | {"scripts/run.py": "import csv\nfrom tides import fit"})
    monkeypatch.syspath_prepend(tmp_path / "src")
    program = MasterProgram(tmp_path / "scripts/run.py")
    assert program.modules_to_preload() == ["csv", "json", "numpy"]
