"""Tests that injected faults happen as the seed dictates and do not change the answer.

``plan.draw(job, instance)`` returns the faults that a seed gives to an instance, so a test can
predict them.  A row's ``outcome`` is BOINC's column that says how an instance ended.
"""

from __future__ import annotations

import random
from collections import Counter
from itertools import count
from pathlib import Path

import pytest
from runs.masters import MASTER, Run, Workdir

from pyboinc.config.faults import FaultKind, FaultPlan, format_faults, parse_faults
from pyboinc.jobs.project import ClientState, Outcome, ValidateState

JOBS = 8
ANSWER = f"The answer is {sum(number**2 for number in range(JOBS))}\n"


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    """A program with eight jobs."""
    return Workdir(tmp_path / "job", calls=JOBS)


def run_and_check(workdir: Workdir, *flags: str) -> Run:
    """Run the program, and check its answer and the state of its job directory."""
    run = workdir.run(*flags)
    assert (run.stdout, run.code) == (ANSWER, 0), run
    workdir.check()
    return run


def sent_instances(
    workdir: Workdir, columns: str = "outcome"
) -> dict[tuple[int, int], tuple[object, ...]]:
    """Return the database *columns* of each sent instance, keyed by job and instance number."""
    rows = workdir.select(
        f"select w.sequence, r.instance, {columns} from result r "
        "join workunit w on w.id = r.workunit where r.host is not null"
    )
    return {(int(str(row[0])), int(str(row[1]))): row[2:] for row in rows}


# For each fault, the possible (outcome, client state, validate state) of an affected instance.
STATES_BY_FAULT = {
    FaultKind.CRASH: {(Outcome.CLIENT_ERROR, ClientState.COMPUTE_ERROR, ValidateState.INVALID)},
    FaultKind.ERROR: {(Outcome.CLIENT_ERROR, ClientState.COMPUTE_ERROR, ValidateState.INVALID)},
    FaultKind.HANG: {(Outcome.NO_REPLY, ClientState.NEW, ValidateState.INIT)},
    FaultKind.VANISH: {(Outcome.NO_REPLY, ClientState.NEW, ValidateState.INIT)},
    FaultKind.GARBAGE: {
        (Outcome.VALIDATE_ERROR, ClientState.FILES_UPLOADED, ValidateState.INVALID),
        (Outcome.CLIENT_ERROR, ClientState.UPLOAD_FAILED, ValidateState.INVALID),
    },
    FaultKind.LOST_UPLOAD: {
        (Outcome.VALIDATE_ERROR, ClientState.FILES_UPLOADED, ValidateState.INVALID)
    },
}
VALID_STATE = (Outcome.SUCCESS, ClientState.FILES_UPLOADED, ValidateState.VALID)


def test_injected_faults_match_seeded_plan(workdir: Workdir) -> None:
    probabilities = dict.fromkeys(STATES_BY_FAULT, 0.08)
    plans = (FaultPlan(0.0, probabilities, seed) for seed in count())
    plan = next(plan for plan in plans if first_faults(plan) == set(STATES_BY_FAULT))

    flags = f"--fault={format_faults(probabilities)}", f"--seed={plan.seed}"
    run_and_check(workdir, *flags, "--max-output=100000")

    seen = sent_instances(workdir, "outcome, client_state, validate_state")
    for (job, instance), row in seen.items():
        drawn = plan.draw(job, instance)
        assert row in (STATES_BY_FAULT[drawn[0]] if drawn else {VALID_STATE}), (job, instance)
    assert len(seen) >= JOBS + len(STATES_BY_FAULT)


def first_faults(plan: FaultPlan) -> set[FaultKind]:
    """Return the kinds of fault that *plan* injects into the jobs' first instances."""
    return {kind for job in range(JOBS) for kind in plan.draw(job, 0)}


def test_delay_faults_cost_only_time(workdir: Workdir, seed: int) -> None:
    faults = "late=0.4,duplicate=0.5,suspend=0.5,server_outage=0.3"
    run_and_check(workdir, f"--fault={faults}", f"--seed={seed}")
    plan = FaultPlan(0.0, parse_faults(faults), seed)
    for (job, instance), (outcome,) in sent_instances(workdir).items():
        # The instance was late itself, or was still running when an earlier instance's late report
        # arrived.
        if outcome != Outcome.SUCCESS:
            assert any(FaultKind.LATE in plan.draw(job, number) for number in range(instance + 1))


def test_batch_completes_with_all_faults_combined(workdir: Workdir, seed: int) -> None:
    run_and_check(
        workdir,
        "--failure-rate=0.3",
        "--fault=duplicate=0.2,restart=0.2,suspend=0.2,server_outage=0.1",
        f"--seed={seed}",
        "--isolation=spawn",
    )


def test_wrong_values_are_outvoted(workdir: Workdir) -> None:
    quorum = 2
    # Find a seed that gives at least three instances a wrong value.
    for seed in range(100):
        plan = FaultPlan(0.0, {FaultKind.WRONG: 0.25}, seed)
        wrong = [n for n in range(JOBS) for i in range(quorum) if plan.draw(n, i)]
        if len(wrong) >= 3:
            break
    run_and_check(workdir, "--fault=wrong=0.25", f"--quorum={quorum}", f"--seed={seed}")
    verdicts = sent_instances(workdir, "validate_state, host")
    for (job, instance), (verdict, _) in verdicts.items():
        if plan.draw(job, instance):
            assert verdict != ValidateState.VALID
    assert (ValidateState.INVALID,) in {(verdict,) for verdict, _ in verdicts.values()}
    for job in range(JOBS):
        hosts = [host for (job_number, _), (_, host) in verdicts.items() if job_number == job]
        assert len(hosts) == len(set(hosts)) >= quorum


def test_a_wrong_value_is_delivered_without_a_quorum(workdir: Workdir) -> None:
    """A quorum of 1 cannot detect it, which is why ``--failure-rate`` never injects it."""
    run = workdir.run("--fault=wrong=1", "--seed=1")
    assert run.code == 0
    assert run.stdout.startswith("The answer is ")
    assert run.stdout != ANSWER


STEPS = 12

CHECKPOINTING_SLAVE = """
import time
from itertools import count
from pathlib import Path
from app_types import Output
from pyboinc import (
    pyboinc_fraction_done, pyboinc_get_input, pyboinc_load_checkpoint, pyboinc_return_output,
    pyboinc_save_checkpoint,
)

number = pyboinc_get_input().number
first, total = pyboinc_load_checkpoint() or (0, 0)
with open("PLACE/log", "a", buffering=1) as log:
    print(number, "begins at", first, file=log)
    for step in range(first, STEPS):
        time.sleep(0.01)  # the work that a real slave would do
        print(number, step, file=log)
        total += number
        pyboinc_save_checkpoint((step + 1, total))
        pyboinc_fraction_done((step + 1) / STEPS)
pyboinc_return_output(Output(total))
"""


def test_restarted_host_resumes_from_checkpoint(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", calls=3)
    slave = CHECKPOINTING_SLAVE.replace("PLACE", str(workdir.path)).replace("STEPS", str(STEPS))
    (workdir / "app_slave.py").write_text(slave)
    run = workdir.run("--fault=restart=1")
    assert (run.stdout, run.code) == (f"The answer is {STEPS * 3}\n", 0), run
    workdir.check()
    assert set(sent_instances(workdir)) == {(job, 0) for job in range(3)}
    lines = (workdir / "log").read_text().splitlines()
    for job in range(3):
        begun = [line for line in lines if line.startswith(f"{job} begins")]
        steps = Counter(line.split()[1] for line in lines if line.startswith(f"{job} "))
        del steps["begins"]
        assert len(begun) == 2, begun
        assert not begun[1].endswith(" at 0"), begun
        assert set(steps) == set(map(str, range(STEPS)))
        assert steps.total() <= STEPS + 1


def test_slave_resumes_from_checkpoint_after_master_is_killed(tmp_path: Path) -> None:
    """Each slave pauses after saving step 5 and writes to a pipe; the master is killed then."""
    workdir = Workdir(tmp_path / "job", calls=2)
    slave = CHECKPOINTING_SLAVE.replace("PLACE", str(workdir.path)).replace("STEPS", str(STEPS))
    kill = (
        "        if step == 5 and first == 0: Path('PLACE/pipe').write_text('x'); time.sleep(60)\n"
    )
    marker = "        pyboinc_fraction_done"
    slave = slave.replace(marker, kill.replace("PLACE", str(workdir.path)) + marker)
    (workdir / "app_slave.py").write_text(slave)
    workdir.mkfifo("pipe")
    master = workdir.start()
    (workdir / "pipe").read_text()
    master.kill()
    master.communicate()
    workdir.wait_for_processes()
    master = workdir.start()
    # Wait until the second job's slave has reached the same step.
    (workdir / "pipe").read_text()
    master.kill()
    master.communicate()
    workdir.wait_for_processes()
    run = workdir.run()
    assert (run.stdout, run.code) == (f"The answer is {STEPS}\n", 0), run
    workdir.check()
    assert set(sent_instances(workdir)) == {(0, 0), (1, 0)}
    steps = Counter((workdir / "log").read_text().splitlines())
    assert steps["0 begins at 6"] >= 1
    assert steps["1 begins at 6"] >= 1
    assert {steps[f"{job} {step}"] for job in (0, 1) for step in range(STEPS)} == {1}


def test_same_seed_injects_same_faults(tmp_path: Path, seed: int) -> None:
    rows = []
    for workers in (1, 2):
        workdir = Workdir(tmp_path / f"job{workers}", calls=JOBS)
        flags = "--fault=crash=0.1,error=0.1,vanish=0.1,garbage=0.1,lost_upload=0.1,hang=0.1"
        run_and_check(workdir, flags, "--max-errors=50", f"--seed={seed}", f"--workers={workers}")
        columns = "host, outcome, client_state, exit_status, signal, validate_state"
        rows.append(sent_instances(workdir, columns))
    assert rows[0] == rows[1]


def test_latency_delays_results(workdir: Workdir) -> None:
    run_and_check(workdir, "--latency=uniform:0.2,0.4")
    spans = sent_instances(workdir, "received_time - sent_time")
    assert len(spans) == JOBS
    assert all(float(str(span)) >= 0.2 for (span,) in spans.values())


def test_always_failing_job_raises_jobs_failed(workdir: Workdir) -> None:
    run = workdir.run("--fault=error=1", "--max-errors=1", "--seed=3")
    assert run.code == 1
    assert f"{JOBS} of {JOBS} jobs can not be done" in run.stderr
    assert "Traceback (most recent call last)" in run.stderr
    assert "too many errors" in run.stderr
    assert set(sent_instances(workdir)) == {
        (job, instance) for job in range(JOBS) for instance in (0, 1)
    }
    workdir.check()


def test_repeatedly_killed_master_finishes_batch(tmp_path: Path, seed: int) -> None:
    workdir = Workdir(tmp_path / "job", {"app_master.py": MASTER.format(calls=3)})
    flags = ("--fault=master_killed=0.04", f"--seed={seed}")
    killed = 0
    while (run := workdir.run(*flags)).killed:
        assert "(--fault master_killed)" in run.stderr
        killed += 1
        workdir.wait_for_processes()
        assert killed < 60
    assert (run.stdout, run.code) == ("The answer is 5\n", 0), run
    workdir.check()
    print(f"killed {killed} times")


def test_repeated_disk_full_is_reported_and_loses_nothing(tmp_path: Path, seed: int) -> None:
    workdir = Workdir(tmp_path / "job", {"app_master.py": MASTER.format(calls=3)})
    draw = random.Random(seed)
    stopped = 0
    for _ in range(60):
        run = workdir.run("--fault=disk_full=0.1", f"--seed={draw.randrange(10**6)}")
        if run.code == 0:
            break
        assert run.code == 2, run
        assert "(--fault disk_full)" in run.stderr
        assert "the disk is full; nothing is lost: free some space" in run.stderr
        assert "Traceback" not in run.stderr
        stopped += 1
    assert (run.stdout, run.code) == ("The answer is 5\n", 0), run
    workdir.check()
    print(f"stopped {stopped} times")
