"""Tests that every kind of callable behaves in a pool as it does in a plain loop.

Each one is used as a call's function, as its argument, and as its result.  A *sentinel* is a marker
object that is compared by identity, such as ``FAST = object()``.

The quick tests are in ``test_callables.py``.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest
from pools import served_pools
from pools.units_module import UNITS
from runs.masters import Workdir

PROGRAM = """
import dataclasses, functools, os
import numpy, pyboinc, units

SCALE = int(os.environ.get("SCALE", 2))
FAST = object()
EXACT = object()

class Direction:
    pass

UP, DOWN = Direction(), Direction()

def width(x):
    "The width."
    return SCALE * x

def shifted(x, offset=0):
    return x + offset

class Ruler:
    DEFAULT = object()
    def __init__(self, offset):
        self.offset = offset
    def measure(self, x):
        return x + self.offset
    def __call__(self, x):
        return x - self.offset
    @classmethod
    def name(cls, x):
        return cls.__name__ * SCALE

class LongRuler(Ruler):
    def measure(self, x):
        return 100 * x
    def inherited(self):
        return super().measure
    @classmethod
    def name(cls, x):
        return "overridden"

class Table(dict):
    def get(self, key):
        return "overridden"

class Multiplied:
    def __init__(self, function):
        functools.update_wrapper(self, function)
        self.factor = SCALE
    def __call__(self, x):
        return self.factor * self.__wrapped__(x)

@Multiplied
def height(x):
    return x + 1

class Basket:
    def __init__(self):
        self.items = []
        self.add = self.items.append
    def __call__(self, x):
        self.add(x)
        return self.items.pop()

@dataclasses.dataclass
class Model:
    formula: object
    def evaluate(self, x):
        return self.formula(x)

def with_attribute(factor):
    def scaled(x):
        return x * getattr(scaled, "factor", 1)
    scaled.factor = factor
    return scaled

def with_instance_attribute(offset):
    def measure(x):
        return getattr(measure, "ruler", Ruler(0)).measure(x)
    measure.ruler = Ruler(offset)
    return measure

def with_annotation(cls):
    def convert(x: cls):
        return repr(convert.__annotations__["x"](x))
    return convert

def with_closure(divisor):
    return lambda x: x / divisor

def with_module(module):
    return lambda x: module.SCALE * x

def with_sentinels(*held):
    return lambda x: [each in (FAST, UP, units.METRIC, Ruler.DEFAULT) for each in held]

def with_unnamed_sentinels(index):
    modes = object(), object()
    mode = modes[index]
    return lambda x: mode is modes[0]

def with_shared_variable(factor):
    total = 0
    def store(value):
        nonlocal total
        total = value
    def scaled(x):
        store(factor * x)
        return total
    return scaled

def mutually_recursive(end):
    def even(x):
        return odd(x - 1) if x else end
    def odd(x):
        return even(x - 1) if x else -end
    return even

def generated():
    return eval("lambda x: SCALE * x", dict(globals()))

def with_errstate(function):
    return numpy.errstate(divide="ignore" if SCALE == 2 else "raise")(function)

CALLABLES = dict(
    decorated=lambda: units.in_millimetres(width),
    decorated_builtin=lambda: units.in_millimetres(abs),
    decorated_twice=lambda: units.in_millimetres(units.in_millimetres(width)),
    errstate=lambda: with_errstate(width),
    second_errstate=lambda: with_errstate(lambda x: numpy.geterr()["divide"]),
    attribute=lambda: with_attribute(5),
    instance_attribute=lambda: with_instance_attribute(SCALE),
    annotation=lambda: with_annotation(int if SCALE == 2 else float),
    closure=lambda: with_closure(SCALE),
    module=lambda: with_module(units),
    sentinel=lambda: with_sentinels(FAST if SCALE == 2 else EXACT),
    instance_sentinel=lambda: with_sentinels(UP if SCALE == 2 else DOWN),
    other_sentinels=lambda: with_sentinels(units.METRIC, Ruler.DEFAULT, object()),
    unnamed_sentinels=lambda: with_unnamed_sentinels(SCALE % 2),
    shared_variable=lambda: with_shared_variable(SCALE),
    recursive=lambda: mutually_recursive(SCALE),
    defaults=lambda: lambda x, a=SCALE, *, b=SCALE: a * x + b,
    generated=generated,
    partial=lambda: functools.partial(units.in_millimetres(width)),
    partial_with_keyword=lambda: functools.partial(shifted, offset=SCALE),
    method=lambda: Ruler(4).measure,
    class_method=lambda: Ruler.name,
    instance=lambda: Ruler(SCALE),
    overridden_method=lambda: LongRuler(SCALE).inherited(),
    overriding_method=lambda: LongRuler(SCALE).measure,
    overridden_class_method=lambda: super(LongRuler, LongRuler).name,
    overridden_builtin_method=lambda: super(Table, Table({{3: SCALE}})).get,
    overridden_method_in_field=lambda: Model(LongRuler(SCALE).inherited()).evaluate,
    builtin_method=lambda: {{3: SCALE}}.get,
    builtin_method_in_field=Basket,
    slot_method=lambda: [0, 1, 2, SCALE].__getitem__,
    decorator_object=lambda: height,
    second_decorator_object=lambda: Multiplied(width),
    named_partial=lambda: functools.wraps(shifted)(functools.partial(shifted, offset=SCALE)),
    vectorized=lambda: Model(numpy.vectorize(lambda x: SCALE * x)).evaluate,
    field=lambda: Model(with_closure(SCALE)).evaluate,
    anonymous=lambda: lambda x: x - SCALE,
)

def describe(function):
    if hasattr(function, "__self__") or type(function) is functools.partial:
        return function(3)  # on hosts, some methods are partials
    module = function.__module__ if hasattr(function, "__name__") else ""
    return [function(3), getattr(function, "__name__", ""), module.replace("__mp_", "__")]

def make(name):
    return CALLABLES[name]()

def call(pool, function, *arguments):
    if hasattr(pool, "apply"):
        return pool.apply(function, arguments)
    return pool.submit(function, *arguments).result()

if __name__ == "__main__":
    units.SCALE = 500 * SCALE
    with pyboinc.{pool}(1) as pool:
        functions = list(map(make, CALLABLES))
        for name, function in zip(CALLABLES, functions):
            assert call(pool, function, 3) == function(3), name
        for name, description in zip(CALLABLES, pool.map(describe, functions)):
            assert description == describe(make(name)), name
        if {returns_functions}:
            for name, function in zip(CALLABLES, pool.map(make, CALLABLES)):
                assert describe(function) == describe(make(name)), name
    print("all as in a loop")
"""


@pytest.mark.parametrize("pool", ["ProcessPoolExecutor", "Pool", "Executor"])
def test_callables_give_the_serial_result_in_a_pool(tmp_path: Path, pool: str) -> None:
    program = PROGRAM.format(pool=pool, returns_functions=True)
    workdir = Workdir(tmp_path, {"app.py": program, "units.py": UNITS})
    # The second run uses cached results, unless SCALE has changed.  All pools use the same caching
    # code, so only one of them is tested with a changed value.
    for scale in ("2", "3" if pool == "Pool" else "2"):
        environ = {"PYBOINC_BACKEND": "local", "SCALE": scale}
        ran = workdir.run(command=[sys.executable, "app.py"], environ=environ)
        assert (ran.code, ran.stdout) == (0, "all as in a loop\n"), ran.stderr


def test_callables_give_the_serial_result_on_simulated_volunteers(tmp_path: Path) -> None:
    """A volunteer cannot return a function, because the master would then run its code."""
    program = PROGRAM.format(pool="ProcessPoolExecutor", returns_functions=False)
    workdir = Workdir(tmp_path, {"app.py": program, "units.py": UNITS})
    workdir.timeout = 600.0  # a minute of a slow processor, which it shares with other tests
    ran = workdir.run(
        command=[sys.executable, "-m", "pyboinc", "simulate", "app.py", "--select=baseline"]
    )
    assert ran.code == 0, ran.stdout + ran.stderr
    assert "all as in a loop" in ran.stdout
    assert "cannot be sent" not in ran.stdout


REPLACED = """
import functools, pyboinc, units

def scaled(factor):
    return lambda function: functools.wraps(function)(lambda x: factor * function(x))

def model(x):
    return x

@scaled(2)
def rescaled(x):
    return x

@scaled(2)
def unchanged(x, path=__file__):
    return x

def redefined(x):
    return x

class Ruler:
    def measure(self, x):
        return x

def use_all(x):
    functions = rescaled, unchanged, redefined, late, units.convert, Ruler().measure
    return sum(function(x) for function in functions)

def apply(function, x):
    return function(x)

class Scale:
    factor = 1
    def __call__(self, x):
        return self.factor * x

def set_up():
    global unchanged
    unchanged = scaled(1)(unchanged)

if __name__ == "__main__":
    model = scaled(3)(model)
    rescaled = scaled(3)(rescaled)
    def redefined(x):
        return 5 * x
    def late(x):
        return x
    units.convert = scaled(3)(units.convert)
    Ruler.measure = lambda self, x: 7 * x
    Scale.factor = 7
    with pyboinc.ProcessPoolExecutor(1, initializer=set_up) as pool:
        print(pool.submit(apply, model, 1).result(), pool.submit(use_all, 1).result())
        print(pool.submit(apply, Scale(), 1).result())
"""


def test_hosts_get_the_functions_that_the_main_block_has_replaced(tmp_path: Path) -> None:
    files = {"app.py": REPLACED, "units.py": "def convert(x):\n    return x\n"}
    ran = served_pools.run(Workdir(tmp_path, files), "app.py")
    assert ran.stdout == "3 24\n7\n"


SEARCHES_ITS_GLOBALS = """
import pools

def double(x):
    return 2 * x

def apply(name):
    return globals()[name](1)

if __name__ == "__main__":
    with pools.ProcessPoolExecutor(1) as pool:
        print(pool.submit(apply, "double").result())
"""


def test_names_that_pyboinc_adds_to_a_script_do_not_fail_its_calls(tmp_path: Path) -> None:
    """They are added because the script itself imports nothing from ``pyboinc``."""
    command = [sys.executable, "-m", "pyboinc", "simulate", "app.py", "--select=baseline"]
    pools = "from pyboinc import ProcessPoolExecutor"
    files = {"app.py": SEARCHES_ITS_GLOBALS, "pools.py": pools, "app_types.py": ""}
    ran = Workdir(tmp_path, files).run(command=command)
    assert ran.code == 0, ran.stdout + ran.stderr


SWEEP = """
import time, pyboinc

STARTED = time.time()
UNIT = 10
MISSING = object()

def apply(function):
    return function()

with pyboinc.ProcessPoolExecutor(1) as pool:
    for rate in (1, 2, 3):
        pool.submit(lambda: STARTED and UNIT * rate).result()
with pyboinc.ProcessPoolExecutor(1) as pool:
    for mass in (1, 2, 3):
        pool.submit(apply, lambda: UNIT * mass).result()
    for bound in (1, 2, 3):
        print(pool.submit(lambda bound=bound: UNIT * bound).result())

class Settings:
    def __init__(self, size):
        self.size = size

def descend(pool):
    def loss():
        return UNIT * position[0] * len(label)
    position = [0]
    for _ in range(3):
        label = "-".join("ab")
        for _ in range(2):  # the second list may get the address of the one that was submitted
            position = [position[0] + 1]
        pool.submit(loss).result()

with pyboinc.ProcessPoolExecutor(1) as pool:
    descend(pool)
    for held in ((), (object(),)):
        pool.submit(apply, lambda held=held: MISSING is None).result()
    for settings in (Settings(1), Settings(2)):
        pool.submit(lambda: settings.size).result()
    grid = {"shape": [0, 0]}
    for grid["shape"][0] in (1, 2):
        pool.submit(lambda: grid["shape"]).result()
"""


def test_pool_warns_if_a_lambda_reads_a_variable_that_has_changed(tmp_path: Path) -> None:
    ran = Workdir(tmp_path, {"app.py": SWEEP}).run(command=[sys.executable, "app.py"])
    assert ran.stdout.split() == ["10", "20", "30"], ran.stderr
    changed = re.findall(r"the variable (\w+) has changed", ran.stderr)
    assert changed == ["rate", "mass", "position", "settings", "grid"]


LATER_FUNCTIONS = """
import functools, numpy, pyboinc, units

def double(x):
    return 2 * x

def passes_on(function):
    return functools.wraps(function)(lambda x: function(x))

@passes_on
def same(x):
    return x

@passes_on
def scaled(x):
    return units.SCALE * x

def main():
    import units
    with pyboinc.ProcessPoolExecutor(1) as pool:
        pool.submit(abs, 1).result()
        pool.submit(same, 1).result()
        print(pool.submit(numpy.errstate(all="ignore")(double), 3).result())
        units.SCALE = 5
        print(pool.submit(lambda x: units.SCALE * x, 3).result())
        print(pool.submit(scaled, 4).result())

main()
"""


def test_later_function_has_the_current_objects_of_its_modules(tmp_path: Path) -> None:
    """A function must see ``units.SCALE`` as it is when the function is first submitted.

    The pool's worker process was forked before that, when the variable had another value.
    """
    workdir = Workdir(tmp_path, {"app.py": LATER_FUNCTIONS, "units.py": UNITS})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert ran.stdout == "6\n15\n20\n", ran.stderr


ALIAS = """
import pyboinc

mode = None
FAST = object()
EXACT = object()

def is_fast(chosen):
    return chosen is FAST

with pyboinc.ProcessPoolExecutor(1) as pool:
    for mode in (EXACT, FAST, EXACT):
        print(pool.submit(is_fast, mode).result())
"""


def test_sentinel_is_not_confused_by_a_variable_that_held_another_one(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"app.py": ALIAS})
    for _ in ("computed", "cached"):
        ran = workdir.run(command=[sys.executable, "app.py"])
        assert ran.stdout.split() == ["False", "True", "False"], ran.stderr
