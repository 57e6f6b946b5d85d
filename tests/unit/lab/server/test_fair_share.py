"""Tests that a lab divides processor time equally among people, and among their programs."""

from __future__ import annotations

from collections import Counter

import pytest

from pyboinc.lab.server.fair_share import BatchKey, FairShare
from pyboinc.server.scheduler.dispatcher import Usage

ANN = BatchKey("a", "ann")
ANN_2 = BatchKey("a2", "ann")
BOB = BatchKey("b", "bob")


def simulate(shares: FairShare, job_seconds: dict[BatchKey, int], seconds: int) -> Counter:
    """Simulate 8 cores for *seconds*, and return the core seconds that each program got.

    *job_seconds* has the length of each program's jobs.  No program runs out of jobs.
    """
    cores: list[list] = [[None, 0] for _ in range(8)]  # a program, and its job's time left
    total: Counter = Counter()
    for _ in range(seconds):
        for core in cores:
            if not core[1]:
                program = min(job_seconds, key=shares.rank)
                shares.record_job(program, job_seconds[program], job_seconds)
                core[:] = program, job_seconds[program]
            core[1] -= 1
        used = Counter(program for program, _ in cores)
        usage = {
            program: Usage(count, sum(left for other, left in cores if other == program))
            for program, count in used.items()
        }
        shares.update(usage, job_seconds)
        total += used
    return total


@pytest.mark.parametrize("long_job", [2, 30, 200])
def test_people_get_equal_time_whatever_the_length_of_their_jobs(long_job: int) -> None:
    used = simulate(FairShare(), {ANN: 2, BOB: long_job}, 2000)
    assert used[ANN] == pytest.approx(used[BOB], rel=0.1)


def test_a_second_program_divides_only_its_owners_share() -> None:
    used = simulate(FairShare(), {ANN: 5, ANN_2: 20, BOB: 10}, 1000)
    assert [used[ANN], used[ANN_2], used[BOB]] == pytest.approx([2000, 2000, 4000], rel=0.1)


@pytest.mark.parametrize("is_idle_between", [False, True])
def test_working_alone_makes_no_debt(is_idle_between: bool) -> None:
    """Ann has had all cores while nobody else wanted any.  She still gets half when Bob comes."""
    shares = FairShare()
    simulate(shares, {ANN: 10}, 1000)
    if is_idle_between:
        shares.update({}, [])
    used = simulate(shares, {ANN: 10, BOB: 10}, 100)
    assert used[ANN] == pytest.approx(used[BOB], rel=0.1)


def test_jobs_that_no_computer_can_take_earn_no_credit() -> None:
    """Bob's jobs wait, but are never among the *rivals* for a core, since none can run them.

    Once they can run, he gets no extra time to make up for that.
    """
    shares = FairShare()
    for _ in range(100):
        shares.record_job(ANN, 10, rivals=[ANN])
        shares.update({ANN: Usage(10, 0)}, waiting=[ANN, BOB])
    used = simulate(shares, {ANN: 10, BOB: 10}, 100)
    assert used[ANN] == pytest.approx(used[BOB], rel=0.1)
