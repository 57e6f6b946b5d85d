"""Simulates jobs with wrong checkpoints, whose causes the check must confirm by a repair.

The quick tests are in ``test_checkpoint_causes.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from simulations.planted_bugs import make_program, simulate, write_program

LOSES_AN_ATTRIBUTE = """\
class Mover:
    def __init__(self):
        self.speed = 0
        self.calls = 0
def main():
    mover = Mover()
    distance = 0
    saved = pyboinc_load_checkpoint()
    for step in range(saved or 0, 4):
        mover.speed += 1
        mover.calls += 1
        distance += mover.speed
        pyboinc_save_checkpoint(step + 1)
    return distance
output = main()"""

WRITES_ROWS = """\
saved = pyboinc_load_checkpoint() or dict(step=0)
with open("rows.txt", "{mode}") as file:
    for step in range(saved["step"], 4):
        print(step, file=file, flush={flush})
        saved = dict(step=step + 1)
        pyboinc_save_checkpoint(saved)
output = open("rows.txt").read()"""

COUNTS = """\
random.seed(1)
first, output = pyboinc_load_checkpoint() or (0, 0)
for step in range(first, 40, 10):
    output += {term}
    pyboinc_save_checkpoint(({position}, {total}))"""

CAUSES = {
    "attribute": (LOSES_AN_ATTRIBUTE, "loses `mover.speed`, `distance`; if they are put back"),
    "truncated": (WRITES_ROWS.format(mode="w", flush=False), "the resumed job truncates rows.txt"),
    "unflushed": (WRITES_ROWS.format(mode="a", flush=False), "rows.txt was still in a buffer"),
    "grown": (WRITES_ROWS.format(mode="a", flush=True), "rows.txt has grown"),
    "generator": (
        COUNTS.format(term="random.random()", position="step + 10", total="output"),
        "loses `random.getstate()`;",
    ),
    "rounded": (
        COUNTS.format(term="0.625", position="step + 10", total="round(output)"),
        "`output` was 1.25 at the checkpoint, and is 1 after the resume",
    ),
    "position": (
        COUNTS.format(term="step", position="step", total="output"),
        "continues with `first` = 10; with 20, its output is right",
    ),
    "directory": (
        'os.mkdir("work")\noutput = open("work/a", "w").write("a")',
        "creates the directory work (app_slave.py:5)",
    ),
    "lock": (
        'assert not os.path.exists("lock")\noutput = open("lock", "w").write("a")',
        "what the killed job has left: lock;",
    ),
}


@pytest.mark.parametrize("name", CAUSES)
def test_cause_is_confirmed_by_a_repair(tmp_path: Path, name: str) -> None:
    slave, cause = CAUSES[name]
    report = simulate(write_program(tmp_path, make_program(slave)), "--select=checkpoint")
    (finding,) = report["findings"]
    assert cause in finding["cause"]
    assert bool(finding["fix"]) == (name != "rounded")  # the repair does not show what alters it
    assert "`saved" not in finding["cause"] + finding["fix"]


COUNTS_WORDS = """\
words = list(set("abcdefgh"))
first, saved = pyboinc_load_checkpoint() or (0, {start})
for step in range(first, 2):
    {step}
    pyboinc_save_checkpoint((step + 1, saved))
output = {output}"""

USES_OF_A_SET = {
    "saved by position": COUNTS_WORDS.format(
        start="[0] * 8",
        step="saved = [count + ord(word) for word, count in zip(words, saved)]",
        output="list(zip(words, saved))",
    ),
    "order that the master ignores": COUNTS_WORDS.format(
        start="[]", step="saved += [(word, step) for word in words]", output="saved"
    ),
    "order that matters without a kill": COUNTS_WORDS.format(
        start="[]", step="saved += [''.join(words)]", output="saved"
    ),
}


@pytest.mark.parametrize("name", USES_OF_A_SET)
def test_new_hash_seed_is_a_bug_only_if_the_resume_changes_the_answer(
    tmp_path: Path, name: str
) -> None:
    files = make_program(USES_OF_A_SET[name], end="print(sorted(results[1]))")
    scenario = "--scenario=job 0 is resumed after checkpoint 1"
    report = simulate(write_program(tmp_path, files), "--select=checkpoint", scenario)
    found = [(each["severity"], "hash seed" in each["cause"]) for each in report["findings"]]
    assert found == [("error", True)] * (name == "saved by position")
    assert report["complete"]
