"""``--sample`` tests a few jobs of a batch that could never be computed."""

from __future__ import annotations

import shlex

import pytest
from pyboinc_simulator.campaign.sample import choose_sample
from pyboinc_simulator.probes import early_stop
from simulations.planted_bugs import make_program, simulate, write_program

ENDLESS = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
first, total, extra = pyboinc_load_checkpoint() or (0, 0, 0)
began = saved_at = {clock}
for step in range(first, 10**12):
    total += number
    if {is_due}:
        pyboinc_save_checkpoint(({position}, total, {extra}))
        saved_at = {clock}
"""
BY_CLOCK = {"clock": "time.time()", "is_due": "time.time() > saved_at + 0.02"}

FORGETS_ITS_TOTAL = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
total = 0
for step in range(pyboinc_load_checkpoint() or 0, 10**12):
    total += number
    pyboinc_save_checkpoint(step + 1)
"""

FORGETS_ITS_SCHEDULE = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
last_saved = 0
for step in range(pyboinc_load_checkpoint() or 0, 10**12):
    if step - last_saved >= 100:
        last_saved = step
        pyboinc_save_checkpoint(step + 1)
"""

COUNTS_ITS_SAVES = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
last_saved = 0
state = pyboinc_load_checkpoint() or {"step": 0, "saves": 0}
while state["step"] < 10**12:
    state["step"] += 1
    if state["step"] - last_saved >= 100:
        last_saved = state["step"]
        state["saves"] += 1
        pyboinc_save_checkpoint(state)
"""

FORGETS_ITS_SPEED = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
speed = 0
state = pyboinc_load_checkpoint() or {"step": 0, "position": 0}
while state["step"] < 10**12:
    speed += 1 + number
    state["position"] += speed
    state["step"] += 1
    pyboinc_save_checkpoint(state)
"""

POOL = """\
import time
from concurrent.futures import ThreadPoolExecutor
from pyboinc import ProcessPoolExecutor

def invert(number):
    if number == 149:
        return open("rare" + ".dat").read()
    return 1 / (299 - number)

if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        early = pool.map(invert, range(299), chunksize=100)
        ThreadPoolExecutor().submit(time.sleep, 2).result()  # as if it loaded the last input
        print(pool.submit(invert, 299).result(), *early)
"""


def endless_program(tmp_path, **parts):
    defaults = {"clock": 0, "is_due": True, "position": "step + 1", "extra": 0}
    return write_program(tmp_path, make_program(ENDLESS.format_map(defaults | parts), jobs=500))


def statuses(report):
    return {check["name"]: check["status"] for check in report["checks"]}


@pytest.mark.parametrize(
    ("slaves", "size", "sample"),
    [("aaaaa", 1, [2]), ("aaaaa", 3, [0, 2, 4]), ("aa", 9, [0, 1]), ("aaaba", 3, [0, 3, 4])],
)
def test_sample_is_spread_over_the_jobs_and_their_slaves(slaves, size, sample):
    assert choose_sample(slaves, size) == sample


def test_repeated_checkpoint_does_not_count(tmp_path):
    stops = [early_stop.record(tmp_path, b"header\n%d" % step) for step in (1, 2, 2, 3)]
    assert stops == [False, False, False, True]
    assert early_stop.last_state(tmp_path) == b"3"


def test_correct_program_passes_without_the_checks_that_need_an_answer_or_output(tmp_path):
    report = simulate(endless_program(tmp_path), "--sample=2", "--quorum=2", "--strict")
    assert (report["passed"], report["complete"], report["same"]) == (True, True, False)
    ok = [name for name, status in statuses(report).items() if status == "ok"]
    assert ok == ["baseline", "checkpoint", "determinism", "portability"]
    order = next(check for check in report["checks"] if check["name"] == "order")
    assert (order["status"], "--sample" in order["not_checked"][0]) == ("skipped", True)


def test_wrong_checkpoint_is_found_with_its_cause_and_can_be_repeated(tmp_path):
    master = endless_program(tmp_path, position="step", **BY_CLOCK)
    (finding,) = simulate(master, "--sample=1", "--select=checkpoint")["findings"]
    assert finding["severity"] == "error"
    assert "repeats work" in finding["cause"]
    assert simulate(*shlex.split(finding["repeat"])[2:])["findings"] == [finding]


@pytest.mark.parametrize(
    ("parts", "status"),
    [
        (BY_CLOCK, "ok"),
        (BY_CLOCK | {"extra": "saved_at - began"}, "incomplete"),
        ({"extra": "extra + 1"}, "warning"),
    ],
    ids=["saves by the clock", "saves a duration", "counts its starts"],
)
def test_checkpoints_that_rightly_differ_are_no_error(tmp_path, parts, status):
    report = simulate(endless_program(tmp_path, **parts), "--sample=1", "--select=checkpoint")
    assert statuses(report) == {"checkpoint": status}


@pytest.mark.parametrize(
    ("slave", "reason"),
    [
        (FORGETS_ITS_TOTAL, "does not restore `total`"),
        (FORGETS_ITS_SCHEDULE, "at another step"),
        (COUNTS_ITS_SAVES, "at another step"),
    ],
    ids=["total", "schedule", "schedule and a count of saves"],
)
def test_lost_variable_is_incomplete_if_checkpoints_cannot_show_its_effect(tmp_path, slave, reason):
    master = write_program(tmp_path, make_program(slave))
    (check,) = simulate(master, "--sample=1", "--select=checkpoint")["checks"]
    assert check["status"] == "incomplete"
    assert reason in " ".join(check["incomplete"])


def test_lost_variable_is_an_error_if_the_step_is_counted_inside_the_state(tmp_path):
    master = write_program(tmp_path, make_program(FORGETS_ITS_SPEED))
    (finding,) = simulate(master, "--sample=1", "--select=checkpoint")["findings"]
    assert finding["severity"] == "error"
    assert "`speed`" in finding["cause"]


def test_failing_jobs_are_an_error(tmp_path):
    master = write_program(tmp_path, make_program("output = 1 / 0", jobs=500))
    (finding,) = simulate(master, "--sample=2")["findings"]
    assert finding["severity"] == "error"
    assert "ZeroDivisionError" in finding["evidence"][-1]


def test_pool_is_sampled_by_calls_which_get_the_files_that_they_could_request(tmp_path):
    script = write_program(tmp_path, {"app_master.py": POOL, "rare.dat": "7"})
    report = simulate(script, "--sample=3", "--select=baseline")
    (finding,) = report["findings"]
    assert (finding["severity"], finding["evidence"][0]) == ("warning", "job 299, invert(299):")
    assert not report["checks"][0]["incomplete"]
