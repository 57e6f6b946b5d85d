"""Tests the hash that covers the code from which a master's calls come, but not its handlers.

The hash is None if the source does not show which code that is.
"""

from __future__ import annotations

import pytest

from pyboinc.reuse.keys.calling_code import hash_of_calling_code

PROGRAM = """
import random
from pyboinc import pyboinc_call, pyboinc_master

COUNT = 3
LABEL = "squares"
seen = []

def make_calls():
    for _ in range(COUNT):
        pyboinc_call("app_slave.py", draw())

def draw():
    return random.random()

def handle(output):
    seen.append(scaled(output))

def scaled(output):
    return output * 2

if __name__ == "__main__":
    pyboinc_master(make_calls, handle)
    print(LABEL, sorted(seen))
"""


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"squares"', '"my squares"'),
        ("sorted(seen)", "sum(seen)"),
        ("output * 2", "output * 3"),
        ("seen.append(scaled(output))", "seen.append(output)"),
        ("import random", "import random\nimport matplotlib"),
        ("pyboinc_master(make_calls, handle)", "pyboinc_master(make_calls, print)"),
        ("pyboinc_master(make_calls, handle)", "pyboinc_master(make_calls, handle, quiet=True)"),
        ("seen = []", "seen = []  # what there is"),
    ],
)
def test_handler_edit_keeps_hash(old: str, new: str) -> None:
    assert old in PROGRAM
    assert (
        hash_of_calling_code(PROGRAM.replace(old, new)) == hash_of_calling_code(PROGRAM) is not None
    )


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("COUNT = 3", "COUNT = 4"),
        ("random.random()", "random.random() * 2"),
        ("seen = []", "seen = []\nrandom.seed(1)"),
        ("seen = []", "seen = [random.random()]"),
        ("app_slave.py", "other_slave.py"),
        ("pyboinc_master(make_calls, handle)", "pyboinc_master(draw, handle)"),
    ],
)
def test_calling_code_edit_changes_hash(old: str, new: str) -> None:
    assert old in PROGRAM
    assert hash_of_calling_code(PROGRAM.replace(old, new)) not in (
        None,
        hash_of_calling_code(PROGRAM),
    )


@pytest.mark.parametrize(
    "extra_line",
    ["pyboinc_master(make_calls, handle)", "globals()['make_calls']()", "def"],
)
def test_unanalyzable_program_has_no_hash(extra_line: str) -> None:
    """The cases are a second phase, a function that is looked up by name, and a syntax error."""
    assert hash_of_calling_code(f"{PROGRAM}{extra_line}\n") is None


def test_deeply_nested_formula_is_hashed() -> None:
    """Computer algebra systems generate formulas that are nested this deeply."""
    terms = " + ".join(f"{number} * output" for number in range(1_000))
    program = PROGRAM.replace("random.random()", f"random.random() + (lambda output: {terms})(1)")
    assert (
        hash_of_calling_code(program.replace("squares", "my squares"))
        == hash_of_calling_code(program)
        is not None
    )


def test_a_star_import_may_define_what_the_calls_use() -> None:
    small, large = (f"from {name} import *\n{PROGRAM}" for name in ("small", "large"))
    assert hash_of_calling_code(small) != hash_of_calling_code(large)


@pytest.mark.parametrize(
    ("use", "has_hash"),
    [
        ("step()", True),
        ("step(); step()", False),
        ("for _ in 'ab': step()", False),
        ("[step() for _ in 'ab']", False),
        ("list(map(step, 'ab'))", False),
        ("again = lambda: step()\nagain(); again()", False),
        ("async def both(): step()\nrun(both()); run(both())", False),
        ("class Study:\n def __init__(self): step()\nStudy(); Study()", False),
        ("@twice\ndef main(): step()\nmain()", False),
    ],
)
def test_master_in_reused_function_has_no_hash(use: str, has_hash: bool) -> None:
    """The function ``step`` calls ``pyboinc_master``, and *use* is the code that calls ``step``.

    If it may run twice, the calls of the second phase may depend on what the handlers did in the
    first, so the handlers can't be left out of a hash.
    """
    program = f"def step():\n    pyboinc_master(make_calls, handle)\n{use}\n"
    assert (hash_of_calling_code(program) is not None) == has_hash
