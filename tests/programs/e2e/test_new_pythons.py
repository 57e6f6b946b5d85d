"""Tests programs that use the features of recent Pythons.

A test is marked if it needs Python 3.15, and 3.14 deselects it.  They are in one file, so that the
tox environment of the newest Python need not collect all tests to find them.
"""

from __future__ import annotations

import functools
import marshal
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from pools import served_pools
from pyboinc_simulator.campaign.masters.worker_variables import WorkerVariables
from runs.masters import Workdir

from pyboinc import codec
from pyboinc.config.parsers import _fire_flags
from pyboinc.master.outcome_handling import _check_function, wants_job
from pyboinc.pools.remote.program.remote_function import _positional_parameters
from pyboinc.reuse.keys.object_keys import Dependencies
from pyboinc.reuse.variables.variable_changes import VariableTracker, changeable_variables
from pyboinc.shipping.app_versions import bytecode
from pyboinc.shipping.validation.output_rules import _problem_with_rule


def variables_of(program: str) -> dict[str, Any]:
    """Run *program* as a script, without this file's ``__future__`` import; return its globals."""
    namespace = {"__name__": "__main__", "__file__": "fit.py"}
    exec(compile(program, "<fit>", "exec", dont_inherit=True), namespace)
    return namespace


# -- deferred annotations


@pytest.mark.parametrize("annotation", ["Undefined", "int.undefined", "int['x']"])
@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (wants_job, True),
        (lambda function: _check_function("handle_result", function, 2), None),
        (lambda function: _problem_with_rule("compare", function), None),
        (_positional_parameters, ["a", "b"]),
        (lambda function: [*_fire_flags({"component": function}, [])], ["--a", "--b"]),
    ],
    ids=["job", "handler", "rule", "pool", "fire"],
)
def test_parameters_are_read_although_an_annotation_cannot_be_evaluated(
    read: Callable[[Any], object], expected: object, annotation: str
) -> None:
    assert read(variables_of(f"def f(a: {annotation}, b): pass")["f"]) == expected


# -- bytecode


@pytest.mark.parametrize(
    "source",
    [
        "y = x[1:2]",
        "y = x[::-1], x[:], (None, 1, 2)",
        "y = x[1:2, ..., 'a':2.5]",
        "class A:\n def f(self): return lambda: x[:3]",
        Path(sysconfig.get_path("stdlib"), "argparse.py"),
    ],
)
def test_module_with_slices_is_precompiled_to_the_same_code(source: str | Path) -> None:
    data = source.read_bytes() if isinstance(source, Path) else source.encode()
    compiled = bytecode.replace_with_pyc({"a.py": data})["a.pyc"]
    code = compile(data, "a.py", "exec", dont_inherit=True)
    assert marshal.loads(compiled[16:]) == code  # skips the header of the .pyc
    bytecode._compile_to_pyc.cache_clear()
    assert bytecode.replace_with_pyc({"a.py": data})["a.pyc"] == compiled


# -- functools.Placeholder


def test_placeholder_is_decoded_as_itself() -> None:
    data = codec.encode([functools.Placeholder])
    assert codec.decode(data, codec.Registry({}))[0] is functools.Placeholder


# -- lazy imports

LAZY = """
lazy import colorsys
lazy import not_installed
lazy from fractions import Fraction
lazy from string import digits
count = 0

def work(x):
    return not_installed.go() if x < 0 else (Fraction(x), colorsys.ONE_THIRD, digits)
"""


@pytest.mark.python(3, 15)
@pytest.mark.parametrize(("statement", "is_change"), [("work(1)", False), ("count += 1", True)])
def test_first_use_of_a_lazy_import_changes_no_variable_of_a_worker(
    statement: str, is_change: bool
) -> None:
    namespace = variables_of(LAZY)
    variables = WorkerVariables()
    before = variables.own_state(None, [namespace])
    exec(statement, namespace)
    assert (variables.own_state(None, [namespace]) != before) == is_change


@pytest.mark.python(3, 15)
def test_first_use_of_a_lazy_import_changes_no_variable_of_a_master() -> None:
    work = variables_of(LAZY)["work"]
    tracker = VariableTracker(work)
    work(1)
    assert tracker.changed_names(changeable_variables(work)) == set()


@pytest.mark.python(3, 15)
def test_key_of_a_function_is_the_same_before_and_after_its_lazy_imports() -> None:
    unused = variables_of(LAZY)["work"]
    used = variables_of(f"{LAZY}work(1)")["work"]
    keys = []
    for work in unused, used:
        dependencies = Dependencies()
        dependencies.add("work", work)
        keys.append(dependencies.keys)
    assert keys[0] == keys[1]


# -- on hosts

SERVED_PROGRAM = """
from functools import Placeholder as _, partial, wraps
from typing import TYPE_CHECKING
import pyboinc
{lazy} from model import scaled, shifted
import model  # afterwards, or the line above would not be lazy
{lazy} import colorsys
if TYPE_CHECKING:
    from nowhere import Number

def digits(a: Number, b, c, d="") -> Number:
    return f"{{shifted(scaled(a))}}{{b}}{{c}}{{d}}" if colorsys else ""

def apply(function: Number, *values):
    return function(*values)

if __name__ == "__main__":
    model.rate = 2
    shifted = wraps(shifted)(lambda x: x)
    inner = partial(digits, _, _, 3)
    inner.note = "with an attribute, it is not merged into an outer partial"
    with pyboinc.Executor() as pool:
        futures = [
            pool.submit(inner, 1, 5),
            pool.submit(inner, 1, 5, 7),
            pool.submit(partial(inner, _, 6), 2),
            pool.submit(apply, partial(digits, _, 8), 3, 9),
            pool.submit(inner, 1),
        ]
        print(*(type(f.exception()).__name__ if f.exception() else f.result() for f in futures))
"""


def test_hosts_compute_calls_with_annotations_placeholders_and_lazy_imports(tmp_path: Path) -> None:
    program = SERVED_PROGRAM.format(lazy="lazy" if sys.version_info >= (3, 15) else "if True:")
    model = "rate = 1\ndef scaled(x): return rate * x\ndef shifted(x): return -x\n"
    workdir = Workdir(tmp_path, {"fit.py": program, "model.py": model})
    ran = served_pools.run(workdir, "fit.py")
    assert ran.stdout == "253 2537 463 689 TypeError\n"
    assert "cannot be sent" not in ran.stderr
