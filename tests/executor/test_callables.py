"""Every kind of callable gives the serial result as a call's function, argument and result."""

from __future__ import annotations

import marshal
import pickle
import re
import sys
import threading
from pathlib import Path

import pytest
from masters import Workdir

from pyboinc.executor import pickles

UNITS = """
import functools

SCALE = 1000

def in_millimetres(function):
    @functools.wraps(function)
    def wrapper(x):
        return SCALE * function(x)
    return wrapper
"""

PROGRAM = """
import functools
import pyboinc, units

SCALE = 2

def width(x):
    "The width."
    return SCALE * x

class Ruler:
    def __init__(self, offset):
        self.offset = offset
    def measure(self, x):
        return x + self.offset

def with_attribute(factor):
    def scaled(x):
        return x * getattr(scaled, "factor", 1)
    scaled.factor = factor
    return scaled

def with_closure(divisor):
    return lambda x: x / divisor

def generated():
    return eval("lambda x: SCALE * x", dict(globals()))

CALLABLES = dict(
    decorated=lambda: units.in_millimetres(width),
    decorated_builtin=lambda: units.in_millimetres(abs),
    decorated_twice=lambda: units.in_millimetres(units.in_millimetres(width)),
    attribute=lambda: with_attribute(5),
    closure=lambda: with_closure(2),
    generated=generated,
    partial=lambda: functools.partial(units.in_millimetres(width)),
    method=lambda: Ruler(4).measure,
    anonymous=lambda: lambda x: x - SCALE,
)

def describe(function):
    return [function(3), *(getattr(function, name, "") for name in ("__name__", "__module__"))]

def make(name):
    return CALLABLES[name]()

def call(pool, function, *arguments):
    if hasattr(pool, "apply"):
        return pool.apply(function, arguments)
    return pool.submit(function, *arguments).result()

if __name__ == "__main__":
    with pyboinc.{pool}(1) as pool:
        for name in CALLABLES:
            function = make(name)
            assert call(pool, function, 3) == function(3), name
            assert call(pool, describe, function) == describe(function), name
            if {returns_functions}:
                assert describe(call(pool, make, name)) == describe(function), name
    print("all as in a loop")
"""


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["ProcessPoolExecutor", "Pool", "Executor"])
def test_callables_give_the_serial_result_in_a_pool(tmp_path: Path, pool: str) -> None:
    program = PROGRAM.format(pool=pool, returns_functions=True)
    workdir = Workdir(tmp_path, {"app.py": program, "units.py": UNITS})
    for _ in ("computed", "reused"):
        ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
        assert (ran.code, ran.stdout) == (0, "all as in a loop\n"), ran.stderr


@pytest.mark.slow
def test_callables_give_the_serial_result_on_simulated_volunteers(tmp_path: Path) -> None:
    """A volunteer cannot return a function, because the master would then run its code."""
    program = PROGRAM.format(pool="ProcessPoolExecutor", returns_functions=False)
    workdir = Workdir(tmp_path, {"app.py": program, "units.py": UNITS})
    ran = workdir.run(
        command=[sys.executable, "-m", "pyboinc", "simulate", "app.py", "--select=order"]
    )
    assert ran.code == 0, ran.stdout + ran.stderr
    assert "all as in a loop" in ran.stdout


class Finalized:
    def __del__(self) -> None:
        """Stands for removing a directory that the function uses."""


class Unloadable:
    def __reduce__(self) -> tuple:
        return int, ("not a number",)


def test_function_with_globals_of_its_own_is_refused() -> None:
    function = eval("lambda: UNITS", {"__name__": __name__, "UNITS": "others"})
    with pytest.raises(pickle.PicklingError, match="belong to no imported module"):
        pickles.dumps(function)


def test_attribute_that_cannot_be_copied_is_left_out_with_a_warning(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def function() -> int:
        return 1

    function.lock = threading.Lock()
    function.error = Unloadable()
    function.workspace = Finalized()
    function.__wrapped__ = Unloadable()
    function.factor = 5
    assert vars(pickles.loads(pickles.dumps(function))) == {"factor": 5}
    pickles.dumps(function)
    warned = re.findall(r"warning: the attribute (\w+)", capsys.readouterr().err)
    assert warned == ["lock", "error", "workspace"]


def test_stored_wrapper_gets_the_globals_of_the_module_that_defines_it() -> None:
    """Earlier releases stored the module of the wrapped function."""
    code = marshal.dumps((lambda: UNITS).__code__)
    assert pickles._rebuild_function(code, "math", "floor", None, None, None)() == UNITS


LATER_FUNCTIONS = """
import numpy, pyboinc, units

def double(x):
    return 2 * x

def main():
    import units
    with pyboinc.ProcessPoolExecutor(1) as pool:
        pool.submit(abs, 1).result()
        print(pool.submit(numpy.errstate(all="ignore")(double), 3).result())
        units.SCALE = 5
        print(pool.submit(lambda x: units.SCALE * x, 3).result())

main()
"""


@pytest.mark.slow
def test_later_function_has_the_current_objects_of_its_modules(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"app.py": LATER_FUNCTIONS, "units.py": UNITS})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert ran.stdout == "6\n15\n", ran.stderr
