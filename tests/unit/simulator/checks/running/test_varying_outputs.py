"""How the check *checkpoint* judges a resumed job whose output varies even without a kill.

The programs are functions that run in this process (``imitated_campaign.py``).  The tests in
``test_hidden_differences.py`` show that real probes give the check the same kinds of output.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from pyboinc_simulator.checks.findings import CheckResult
from simulations.imitated_campaign import Batch, Job, Master, Slave, check_in_process


def check_checkpoints(tmp_path: Path, *program: Slave | Master, **options: Any) -> CheckResult:
    return check_in_process(tmp_path, "checkpoint", *program, **options).results["checkpoint"]


def print_first_value(batch: Batch) -> list[str]:
    return [f"result {batch.outputs[0][0]}"]


def print_value_and_duration(batch: Batch) -> list[str]:
    value, seconds = batch.outputs[0]
    return [f"result {value}", f"took {seconds}"]


def print_sum(batch: Batch) -> list[str]:
    return [str(sum(batch.outputs))]


# ---------------------------------------------------------------- times and random numbers

SECOND_VALUES: dict[str, Callable[[Job, float], object]] = {
    "timestamp": lambda job, began: int(job.time()),
    "duration": lambda job, began: round((job.time() - began) * 1e9),
    "time of day": lambda job, began: f"{job.now():%H:%M:%S}",
    "pid": lambda job, began: job.pid,
    "random number": lambda job, began: job.random.random(),
    "seeded by the clock": lambda job, began: Random(job.time()).random(),
    "seeded by datetime": lambda job, began: Random(job.now().timestamp()).random(),
    "seeded by the pid": lambda job, began: Random(job.pid).random(),
}


@pytest.mark.parametrize(
    ("value", "is_printed", "status", "reason"),
    [
        ("timestamp", True, "ok", "differs from run to run"),
        ("duration", True, "ok", "differs from run to run"),
        ("time of day", False, "ok", "differs from run to run"),
        ("pid", False, "ok", "differs from run to run"),
        ("random number", False, "incomplete", "depends on unseeded random numbers"),
        ("seeded by the clock", True, "incomplete", "varies even without faults"),
        ("seeded by datetime", True, "incomplete", "varies even without faults"),
        ("seeded by the pid", True, "incomplete", "varies even without faults"),
    ],
)
def test_varying_value_makes_the_check_incomplete_only_if_it_may_be_a_result(
    tmp_path: Path, value: str, is_printed: bool, status: str, reason: str
) -> None:
    def slave(job: Job) -> object:
        began = job.time()
        job.save_checkpoint(1)
        job.sleep(0.2)
        return job.number, SECOND_VALUES[value](job, began)

    def master(batch: Batch) -> list[str]:
        output = batch.outputs[0]
        return [str(output if is_printed else output[0])]

    result = check_checkpoints(tmp_path, slave, master)
    assert result.status == status
    (note,) = result.incomplete + result.not_checked
    assert reason in note


@pytest.mark.parametrize(("prints_starts", "status"), [(False, "warning"), (True, "error")])
def test_changed_output_is_an_error_only_if_more_than_a_duration_changes_in_the_answer(
    tmp_path: Path, prints_starts: bool, status: str
) -> None:
    def count_starts(job: Job) -> object:
        began = job.time()
        starts = (job.load_checkpoint() or 0) + 1
        job.save_checkpoint(starts)
        job.sleep(0.001)
        return {"value": job.number, "starts": starts, "seconds": job.time() - began}

    def master(batch: Batch) -> list[str]:
        output = batch.outputs[0]
        value = output["starts" if prints_starts else "value"]
        return [f"result {value}", f"took {output['seconds']}"]

    result = check_checkpoints(tmp_path, count_starts, master)
    assert (result.status, result.incomplete) == (status, [])


def test_tiny_change_from_zero_in_an_output_is_not_taken_for_a_rounding_error(
    tmp_path: Path,
) -> None:
    def slave(job: Job) -> object:
        value = job.load_checkpoint() or 0.0
        job.save_checkpoint(7e-12)
        return value

    (finding,) = check_checkpoints(tmp_path, slave).findings
    assert finding.title == "a job returns another output when it is resumed"


# ---------------------------------------------------------------- files


def use_a_cache_and_a_log(job: Job) -> object:
    job.write("job.log", "started\n", "append")
    output = job.number, ".table" in job.files, job.time()
    job.write(".table", "")
    return output


def return_appended_rows(job: Job) -> object:
    job.write("rows.txt", "".join(f"{row}\n" for row in range(200)), "append")
    return (job.files["rows.txt"],)


def return_appended_size_and_duration(job: Job) -> object:
    began = job.time()
    job.write("rows.txt", "row\n", "append")
    job.sleep(0.001)
    return len(job.files["rows.txt"]), job.time() - began


def test_cache_hit_is_an_error_only_if_the_answer_shows_it(tmp_path: Path) -> None:
    shown = check_in_process(tmp_path, "checkpoint", use_a_cache_and_a_log)
    hidden = check_in_process(tmp_path, "checkpoint", use_a_cache_and_a_log, print_first_value)
    assert {finding.severity for finding in shown.findings} == {"error"}
    assert {finding.severity for finding in hidden.findings} == {"warning"}


@pytest.mark.parametrize("slave", [return_appended_rows, return_appended_size_and_duration])
def test_output_that_each_kill_extends_is_an_error(tmp_path: Path, slave: Slave) -> None:
    assert check_checkpoints(tmp_path, slave, print_first_value).status == "error"


# ---------------------------------------------------------------- jobs that act on the time


def log_until_a_time_limit(job: Job) -> object:
    job.write("progress.log", "")
    began = job.time()
    for step in range(6):
        seconds = job.time() - began
        if seconds > 60:
            job.write("progress.log", "")
        if seconds > 9000:
            return step
    return step


def save_by_the_clock_and_return_a_timestamp(job: Job) -> object:
    began = job.time()
    for step in range(job.load_checkpoint() or 0, 3):
        if job.time() - began > 300:
            job.save_checkpoint(step + 1)
    return job.number, job.time()


def count_timed_saves(job: Job) -> object:
    saves = 0
    began = job.time()
    for _ in range(3):
        if job.time() - began > 300:
            saves += 1
            job.write("state", "")
    return saves


def repeat_a_step_until_a_time_limit(job: Job) -> object:
    began = job.time()
    start, total = job.load_checkpoint() or (0, 0)
    for step in range(start, 2):
        total += job.number + step
        job.save_checkpoint((step, total))
        if job.time() - began > 600:
            break
    return total


def save_once_before_a_time_limit(job: Job, offset: int) -> object:
    """With the *offset* 0, a resumed job repeats a step."""
    began = job.time()
    start, total = job.load_checkpoint() or (0, 0)
    for step in range(start, 200):
        if job.time() - began > 20_000:
            break
        total += step
        if step == 100:
            job.save_checkpoint((step + offset, total))
    return total


def save_by_the_clock_until_a_time_limit(job: Job) -> object:
    began = saved = job.time()
    start, total = job.load_checkpoint() or (0, 0)
    for step in range(start, 200):
        total += step
        if job.time() - saved > 600:
            job.save_checkpoint((step + 1, total))
            saved = job.time()
        if job.time() - began > 100_000:
            break
    return total


@pytest.mark.parametrize(
    ("slave", "tolerance", "status"),
    [
        (log_until_a_time_limit, None, "ok"),
        (save_by_the_clock_and_return_a_timestamp, None, "ok"),
        (count_timed_saves, None, "incomplete"),
        (repeat_a_step_until_a_time_limit, None, "error"),
        (partial(save_once_before_a_time_limit, offset=1), None, "ok"),
        (partial(save_once_before_a_time_limit, offset=0), None, "incomplete"),
        (partial(save_once_before_a_time_limit, offset=0), 1e-6, "error"),
        (save_by_the_clock_until_a_time_limit, 1e-6, "incomplete"),
    ],
    ids=[
        "time limit",
        "timestamp",
        "saves that change the output",
        "bug before a time limit",
        "no change",
        "change that the clock may explain",
        "change beyond a tolerance",
        "change by the clock alone",
    ],
)
def test_effect_of_the_clock_is_neither_blamed_on_a_kill_nor_hides_one(
    tmp_path: Path, slave: Slave, tolerance: float | None, status: str
) -> None:
    assert check_checkpoints(tmp_path, slave, tolerance=tolerance).status == status


# ---------------------------------------------------------------- with a tolerance


@pytest.mark.parametrize("noise", [0, 1e-6])
@pytest.mark.parametrize("interval", [0, 60])
def test_duration_of_a_resumed_job_may_exceed_the_tolerance(
    tmp_path: Path, noise: float, interval: int
) -> None:
    def slave(job: Job) -> object:
        began = saved = job.time()
        start, total = job.load_checkpoint() or (0, 0)
        for step in range(start, 4):
            job.sleep(0.01)
            total += 1 + noise * job.random.random()
            if job.time() - saved > interval:
                job.save_checkpoint((step + 1, total))
                saved = job.time()
        return total, job.time() - began

    master = print_value_and_duration
    assert check_in_process(tmp_path, "checkpoint", slave, master, tolerance=0.02).findings == []


def count_hits_since_the_resume(job: Job, generator: Random) -> int:
    """The bug: the checkpoint lacks the hits."""
    hits = 0
    for step in range(job.load_checkpoint() or 0, 4):
        hits += generator.randint(2450, 2550)
        job.save_checkpoint(step + 1)
    return hits


def lose_hits_seeded_by_the_clock(job: Job) -> object:
    return count_hits_since_the_resume(job, Random(job.time())), 1


def lose_hits_beside_a_noisy_value(job: Job) -> object:
    return count_hits_since_the_resume(job, job.random), job.random.gauss()


@pytest.mark.parametrize("slave", [lose_hits_seeded_by_the_clock, lose_hits_beside_a_noisy_value])
def test_lost_work_beyond_the_tolerance_does_not_pass(tmp_path: Path, slave: Slave) -> None:
    """With a noisy value, chance decides whether the check can be sure of the error."""

    def master(batch: Batch) -> list[str]:
        return [f"sum {index} {value}" for index, value in enumerate(batch.outputs[0])]

    result = check_checkpoints(tmp_path, slave, master, tolerance=0.3)
    assert result.status in ("error", "incomplete")


@pytest.mark.parametrize(("resumed_value", "status"), [(1.0, "ok"), (1.1, "ok"), (1.5, "error")])
def test_tolerance_applies_to_the_error_of_many_jobs_together(
    tmp_path: Path, resumed_value: float, status: str
) -> None:
    """Only a kill after the last checkpoint changes a job.  One changed job of six is tolerated."""

    def slave(job: Job) -> object:
        start = job.load_checkpoint() or 0
        for step in range(start, 3):
            job.save_checkpoint(step + 1)
        return (resumed_value if start == 3 else 1.0) + job.random.random() / 1000

    assert check_checkpoints(tmp_path, slave, print_sum, jobs=6, tolerance=0.2).status == status
