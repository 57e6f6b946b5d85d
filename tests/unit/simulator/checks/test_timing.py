"""How the check *timing* tells a result that depends on the time from a harmless duration.

The programs are functions that run in this process (``imitated_campaign.py``).  The tests in
``test_checks.py`` and ``test_hidden_differences.py`` change the clocks of real programs.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from simulations.imitated_campaign import NOON, Batch, Job, Master, check_in_process

# ---------------------------------------------------------------- the master's date

DURATIONS: dict[str, Callable[[timedelta], object]] = {
    "timedelta": lambda elapsed: elapsed,
    "rounded hours": lambda elapsed: round(elapsed.total_seconds() / 3600),
    "hours within a day": lambda elapsed: elapsed.seconds // 3600,
    "jobs per minute": lambda elapsed: round(4 / (1 + elapsed.seconds // 60), 1),
    "hours and minutes": lambda elapsed: f"{datetime(2000, 1, 1) + elapsed:%H:%M}",
}


def make_master_printing(duration: str) -> Master:
    def master(batch: Batch) -> list[str]:
        elapsed = batch.times[-1] - batch.times[0]
        return [str(batch.outputs), f"took {DURATIONS[duration](elapsed)}"]

    return master


@pytest.mark.parametrize("duration", DURATIONS)
@pytest.mark.parametrize("hour", [0, 12, 23])
@pytest.mark.parametrize("hours_east", [-20, 5.5])
def test_printed_duration_gets_no_finding_at_any_time_of_day(
    tmp_path: Path, duration: str, hour: int, hours_east: float
) -> None:
    start = NOON.replace(hour=hour, tzinfo=timezone(timedelta(hours=hours_east)))
    master = make_master_printing(duration)
    assert check_in_process(tmp_path, "timing", master=master, jobs=4, start=start).findings == []


def print_total_of_today(batch: Batch) -> list[str]:
    today = batch.times[-1].date()
    arrivals = zip(batch.times, batch.outputs, strict=False)
    return [f"{today} total {sum(output for at, output in arrivals if at.date() == today)}"]


def print_total_of_this_hour(batch: Batch) -> list[str]:
    hour = f"{batch.times[-1]:%F %H}"
    arrivals = zip(batch.times, batch.outputs, strict=False)
    return [f"total {sum(output for at, output in arrivals if f'{at:%F %H}' == hour)}"]


def print_rows_of_the_first_hour(batch: Batch) -> list[str]:
    began = batch.times[0]
    arrivals = zip(batch.times, batch.outputs, strict=False)
    return [f"row {output}" for at, output in arrivals if abs(at - began).seconds < 3600]


def print_date_and_total(batch: Batch) -> list[str]:
    return [f"{batch.times[-1].date()} total {sum(batch.outputs)}"]


@pytest.mark.parametrize(
    ("master", "status"),
    [
        (print_date_and_total, "ok"),
        pytest.param(make_master_printing("timedelta"), "ok", id="duration"),
        pytest.param(make_master_printing("hours within a day"), "ok", id="rounded duration"),
        (print_total_of_today, "error"),
        (print_total_of_this_hour, "incomplete"),
        (print_rows_of_the_first_hour, "incomplete"),
    ],
)
def test_results_lost_by_a_change_of_date_are_not_mistaken_for_a_date_or_duration(
    tmp_path: Path, master: Master, status: str
) -> None:
    report = check_in_process(tmp_path, "timing", master=master, jobs=4)
    assert report.results["timing"].status == status


def test_date_changes_in_the_middle_of_the_batch(tmp_path: Path) -> None:
    (finding,) = check_in_process(tmp_path, "timing", master=print_total_of_today, jobs=5).findings
    assert str(finding.scenario) == "the date changes after 2 results"


# ---------------------------------------------------------------- a job's clock


@pytest.mark.parametrize(
    ("noise", "tolerance", "status", "notes"),
    [
        (1e-3, 0.1, "error", []),
        (1e-7, 0.1, "error", []),
        (1e-3, 0.9, "ok", ["a small bias"]),
        (1e-3, None, "ok", ["whether the random values of job 0 also depend on the clock"]),
    ],
    ids=["noise", "noise like rounding errors", "tolerated change", "no tolerance"],
)
def test_effect_of_the_clock_on_a_random_value_is_found_or_listed(
    tmp_path: Path, noise: float, tolerance: float | None, status: str, notes: list[str]
) -> None:
    def slave(job: Job) -> object:
        began = job.time()
        return (1.5 if job.time() - began > 5 else 1.0) + noise * job.random.random()

    result = check_in_process(tmp_path, "timing", slave, tolerance=tolerance).results["timing"]
    assert result.status == status
    assert len(result.not_checked) == len(notes)
    assert all(map(str.startswith, result.not_checked, notes))


def test_job_that_is_cut_short_by_the_clock_is_an_error(tmp_path: Path) -> None:
    def slave(job: Job) -> object:
        began = job.time()
        total = 0
        for step in range(1, 100):
            total += step
            if job.time() - began > 7200:
                break
        return total

    (finding,) = check_in_process(tmp_path, "timing", slave).findings
    assert finding.severity == "error"
    assert finding.title == "a job's output depends on how fast the clock runs"
    assert (finding.location, finding.scenario.jobs) == ("app_slave.py:1", [0])
    assert finding.cause.startswith("it reads the clock, first with time.time()")
