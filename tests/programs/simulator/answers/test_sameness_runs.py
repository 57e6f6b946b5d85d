"""Simulations follow the settings ``tolerance`` and ``same_answer``, and refuse bad ones.

The quick tests are in ``test_sameness.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from runs.cli_apps import run_cli
from simulations.planted_bugs import make_program, simulate, write_program

RESEEDS_WHEN_RESUMED = """\
values = pyboinc_load_checkpoint() or []
rng = random.Random(f"{number} {len(values)}")
while len(values) < 2:
    values.append(sum(rng.random() for _ in range(2000)) / 1000)
    pyboinc_save_checkpoint(values)
output = sum(values) / 2"""


@pytest.mark.parametrize(("saved", "passes"), [("values", True), ("[0.6] * len(values)", False)])
def test_tolerance_accepts_other_random_numbers_but_not_a_systematic_error(
    tmp_path: Path, saved: str, passes: bool
) -> None:
    slave = RESEEDS_WHEN_RESUMED.replace("checkpoint(values)", f"checkpoint({saved})")
    files = make_program(slave, jobs=6, end="print(sum(results.values()) / 6)")
    files["pyboinc.toml"] = "[simulate]\ntolerance = 0.1"
    report = simulate(write_program(tmp_path, files), "--select=checkpoint", "--strict")
    assert report["passed"] == passes


def test_function_is_loaded_from_the_programs_directory(tmp_path: Path) -> None:
    files = make_program("output = 10 + number", jobs=3, end="print('any', [*results.values()][0])")
    files["pyboinc.toml"] = 'simulate.same_answer = "answers.py:same"'
    files["answers.py"] = "def same(expected, actual):\n    return 11 <= actual.numbers[0] <= 13"
    assert simulate(write_program(tmp_path, files), "--select=order", "--strict")["passed"]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("tolerance = 5", "below 1"),
        ('absolute_tolerance = "small"', "is not a tolerance"),
        ('same_answer = "same"', "FILE.py:FUNCTION"),
        ('same_answer = "missing.py:same"', "cannot be loaded"),
        ('same_answer = "answers.py:other"', "has no function other"),
        ('same_answer = "answers.py:same"\ntolerance = 0.1', "remove one"),
        ('same_answer = "answers.py:same"', "fault-free answer twice"),
    ],
)
def test_bad_tolerance_or_same_answer_setting_is_refused(
    tmp_path: Path, line: str, message: str
) -> None:
    files = {"pyboinc.toml": f"[simulate]\n{line}", "answers.py": "def same(a, b): pass"}
    result = run_cli("simulate", write_program(tmp_path, make_program() | files))
    assert result.exit_code == 2
    assert message in result.stderr
