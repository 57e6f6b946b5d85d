"""Runs programs that a simulation must judge without a seed, a printed answer or a flag."""

from __future__ import annotations

from pathlib import Path

import pytest
from simulations.planted_bugs import make_program, simulate, write_program

SUMS_UNSEEDED_NUMBERS = """\
{}
start, output = pyboinc_load_checkpoint() or (0, 0.0)
for step in range(start, 3):
    output += draw()
    pyboinc_save_checkpoint((step + 1, output))"""

ALL_GENERATORS = """\
import numpy as np
own, modern = random.Random(), np.random.default_rng()
def draw():
    new = random.Random()
    return sum(each.random() for each in (random, np.random, own, modern, new))"""

DRAWS_A_PICTURE = "open('plot.svg', 'w').write(str(results)); print('done')"


def test_unseeded_job_with_a_right_checkpoint_passes(tmp_path: Path) -> None:
    master = write_program(tmp_path, make_program(SUMS_UNSEEDED_NUMBERS.format(ALL_GENERATORS)))
    report = simulate(master, "--select=checkpoint")
    assert report["passed"]
    assert [(check["status"], check["not_checked"]) for check in report["checks"]] == [("ok", [])]


def test_unseeded_job_that_loses_its_sum_is_an_error(tmp_path: Path) -> None:
    slave = SUMS_UNSEEDED_NUMBERS.format("draw = random.random").replace("1, output", "1, 0.0")
    master = write_program(tmp_path, make_program(slave))
    (finding,) = simulate(master, "--select=checkpoint")["findings"]
    assert finding["severity"] == "error"
    assert "`output`" in finding["cause"]


def test_numbers_that_a_resumed_job_draws_anew_are_not_blamed(tmp_path: Path) -> None:
    slave = SUMS_UNSEEDED_NUMBERS.format("draw = random.Random(random.random()).random")
    master = write_program(tmp_path, make_program(slave))
    scenario = "--scenario=job 0 is resumed after checkpoint 1"
    report = simulate(master, "--select=checkpoint", scenario)
    assert (report["findings"], report["complete"]) == ([], False)


def test_masters_unseeded_numbers_hide_no_bug(tmp_path: Path) -> None:
    files = make_program(
        jobs=2,
        handler="results[len(results)] = output; open('seen.log', 'a').write('x')",
        before="from random import Random",
        end="print(Random().random() + results[0] + len(open('seen.log').read()))",
    )
    report = simulate(write_program(tmp_path, files), "--select=order,master-restart")
    assert [finding["check"] for finding in report["findings"]] == ["order", "master-restart"]


UNSEEDED_POOL = """\
import random
from random import seed
from pyboinc import Pool
def draw(_):
    first = random.random()
    seed()
    return first + random.random() + random.Random().random()
if __name__ == "__main__":
    print(len(set(values := Pool().map(draw, [0, 0]))), sum(values))
"""


def test_unseeded_calls_draw_their_own_numbers_here_and_on_hosts(tmp_path: Path) -> None:
    master = write_program(tmp_path, {"app_master.py": UNSEEDED_POOL})
    report = simulate(master, "--select=baseline")
    assert report["passed"]
    assert report["answer"][0].startswith("2 ")


@pytest.mark.parametrize(("saved", "passes"), [("output", True), ("0.0", False)])
def test_results_are_compared_if_only_a_picture_shows_them(
    tmp_path: Path, saved: str, passes: bool
) -> None:
    slave = SUMS_UNSEEDED_NUMBERS.format("draw = lambda: 0.5").replace("1, output", f"1, {saved}")
    master = write_program(tmp_path, make_program(slave, end=DRAWS_A_PICTURE))
    report = simulate(
        master, "--select=checkpoint", "--scenario=job 0 is resumed after checkpoint 1"
    )
    assert (report["passed"], report["complete"]) == (passes, True)


@pytest.mark.parametrize(
    ("slave", "end"),
    [
        ("output = number + 0.5", "print('best', max(results, key=results.get))"),
        ("output = 'odd' if number % 2 else 'even', 0.5", "print(results[1][0])"),
    ],
    ids=["rank", "text"],
)
def test_answer_may_depend_on_the_results_without_showing_a_number(
    tmp_path: Path, slave: str, end: str
) -> None:
    master = write_program(tmp_path, make_program(slave, jobs=2, end=end))
    assert simulate(master, "--select=baseline")["passed"]


def test_program_passes_with_the_line_that_is_printed_for_it(tmp_path: Path) -> None:
    master = write_program(tmp_path, make_program(jobs=4, end="print(list(results.values()))"))
    flags = "--select=order,faults", "--failure-rate=0.4"
    (finding,) = simulate(master, *flags)["findings"]
    master.with_name("pyboinc.toml").write_text(f"[simulate]\n{finding['accept']}\n")
    report = simulate(master, *flags)
    assert (report["passed"], len(report["accepted"])) == (True, 1)
