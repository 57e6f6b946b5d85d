"""Simulated plans agree with formulas, are repeatable, and leave no process behind.

The quick tests are in ``test_plan.py``.
"""

from __future__ import annotations

import math
import multiprocessing
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from pyboinc_simulator.fork_pool import run_in_forks
from pyboinc_simulator.plan.metrics import (
    PlanRun,
)
from pyboinc_simulator.plan.plan import (
    Plan,
)
from pyboinc_simulator.plan.simulation import MAX_SAMPLES, Progress, simulate
from simulations.plans import write_hosts_file

from pyboinc.errors import BackendError

SMALL_PLAN = Plan(("seti-2016-all:30",), jobs=100, quorum=2, days=60)


@pytest.fixture(scope="module")
def run() -> PlanRun:
    """A run of the small plan that records the activity of some hosts."""
    return simulate(SMALL_PLAN, 7, record_hosts=True)


# ---------------------------------------------------------------- one run


def test_long_runs_keep_few_samples() -> None:
    plan = Plan(("reference/0.5:2",), jobs=2_000, job_gflop=20_000, days=300)
    samples = simulate(plan, 1).samples
    assert MAX_SAMPLES / 3 < len(samples) <= MAX_SAMPLES + 1


def test_reliable_host_throughput_matches_formula() -> None:
    """A job takes 720 s at 5 GFLOPS, so ten perfect hosts need two days for 2,400 jobs.

    The upper limit adds an hour for the last report, and time in which not all hosts are busy.
    """
    run = simulate(Plan(("reference:10",), jobs=2_400, days=30), 1)
    assert 2.0 <= run.metrics["days"] <= 2.0 + (3_600 + 10 * 720) / 86_400
    assert run.metrics["results_per_job"] == 1
    assert run.metrics["results_per_day"] == run.metrics["jobs_per_day"]
    assert run.metrics["wasted"] == pytest.approx(0, abs=1e-9)


def test_error_overhead_matches_formula(tmp_path: Path) -> None:
    """With error rate e, a quorum of q needs q / (1 - e) instances on average.

    The tolerance is 4.5 standard errors, and the seed is fixed.
    """
    hosts = "[[hosts]]\ncount = 60\npreset = 'reference'\nerror_rate = 0.2\n"
    plan = Plan((write_hosts_file(tmp_path, hosts),), jobs=2_000, quorum=2, max_errors=1_000)
    run = simulate(plan, 3)
    error = math.sqrt(2 * 0.2) / 0.8 / math.sqrt(2_000)
    assert run.metrics["results_per_job"] == pytest.approx(2 / 0.8, abs=4.5 * error)


def test_wrong_outputs_are_accepted_only_without_quorum() -> None:
    """These hosts return a wrong output for about one instance in a hundred."""
    without_quorum = simulate(Plan(("seti-2016-all/always:50",), jobs=1_000), 1)
    assert 1 <= without_quorum.metrics["wrong"] <= 30
    assert simulate(Plan(("seti-2016-all/always:50",), jobs=300, quorum=2), 1).metrics["wrong"] == 0


# ---------------------------------------------------------------- many runs


def test_a_seed_gives_the_same_run_in_any_process(run: PlanRun) -> None:
    progress: dict[int, Progress] = {}
    tasks = [partial(simulate, SMALL_PLAN, 7, record_hosts=True), partial(simulate, SMALL_PLAN, 8)]
    runs = dict(run_in_forks(tasks, 2, on_progress=progress.__setitem__))
    assert runs[0] == run
    assert runs[1] == simulate(SMALL_PLAN, 8)
    assert runs[1].metrics != run.metrics
    assert [progress[0].share, progress[1].share] == [1.0, 1.0]


LONG_TASKS = [
    partial(simulate, Plan(("seti-2016-all:300",), jobs=5_000), seed) for seed in range(3)
]


def test_interrupt_stops_child_processes() -> None:

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        list(run_in_forks(LONG_TASKS, 2, on_progress=interrupt))
    assert multiprocessing.active_children() == []


def test_killed_process_is_reported() -> None:

    def kill_one(*_: object) -> None:
        for child in multiprocessing.active_children()[:1]:
            child.kill()

    with pytest.raises(BackendError, match="was killed, perhaps for lack of memory"):
        list(run_in_forks(LONG_TASKS, 2, on_progress=kill_one))
    assert multiprocessing.active_children() == []


KILLED_WHILE_SIMULATING = """
import os, signal
from functools import partial
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.simulation import simulate
from pyboinc_simulator.fork_pool import run_in_forks

plan = Plan(("reference:5",), jobs=20_000)
tasks = [partial(simulate, plan, seed) for seed in range(3)]
list(run_in_forks(tasks, 2, on_progress=lambda *_: os.kill(os.getpid(), signal.SIGKILL)))
"""


def test_no_process_outlives_a_command_that_was_killed(tmp_path: Path) -> None:
    program = tmp_path / "killed.py"
    program.write_text(KILLED_WHILE_SIMULATING)
    # run() waits for the end of stdout, which stays open for as long as any fork is alive.
    run = subprocess.run([sys.executable, program], stdout=subprocess.PIPE, timeout=60, check=False)
    assert run.returncode == -signal.SIGKILL
