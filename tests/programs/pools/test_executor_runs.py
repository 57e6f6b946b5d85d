"""Tests ``pyboinc.Executor`` by running complete scripts that use it, as a user would.

The source of each script is a constant above the tests that use it.  An edit outside a function may
or may not affect its results.  After such an edit, a pool recomputes one cached call as a *spot
check*, and reuses the other results only if that call returns the same as before.

The quick tests are in ``test_executor.py``.
"""

from __future__ import annotations

import json
import os
import pickle
import re
import shutil
import sys
from pathlib import Path

import pytest
from runs.cli_apps import run_cli
from runs.masters import Run, Workdir, crash, finish

COMPARISON_SCRIPT = """
import functools, json, logging, multiprocessing, operator, os, random, re, sys, threading, types
from pathlib import Path
from concurrent.futures import ProcessPoolExecutor, as_completed, wait
from dataclasses import dataclass
import numpy as np
import pyboinc
from shapes import area

multiprocessing.set_start_method("fork")
Executor = ProcessPoolExecutor if "here" in sys.argv else pyboinc.Executor

@dataclass
class Point:
    x: float
    y: float

class Trouble(Exception):
    def __init__(self, code, text):
        super().__init__(code, text)
        self.code = code

class Misfit(Exception):
    def __init__(self, point, name):
        super().__init__(name + " at " + repr(point))
        self.point, self.name = point, name

    def __reduce__(self):
        return Misfit, (self.point, self.name)

def logged(function):
    @functools.wraps(function)
    def call(*args):
        return function.__name__, function(*args)
    return call

class Line:
    def __init__(self, slope):
        self.slope = slope
        self.log = logging.getLogger("lines")

    def at(self, x):
        return self.slope * x

    @classmethod
    def name(cls, x):
        return cls.__name__, x

    @staticmethod
    def half(x):
        return x / 2

    def __call__(self, x):
        return self.at(x) + scale

    @functools.lru_cache
    def cached(self, x):
        return self.at(x)

    @functools.cached_property
    def twice(self):
        return 2 * self.slope

    @staticmethod
    @functools.cache
    def third(x):
        return x / 3

    minus = lambda self, x: -x

    @logged
    def told(self, x):
        return self.twice * self.minus(x)

class Words:
    def __init__(self, pattern):
        self.pattern = re.compile(pattern, re.I)

    def count(self, text):
        return len(self.pattern.findall(text))

class Guarded(Line):
    def __init__(self, slope):
        super().__init__(slope)
        self.lock = threading.Lock()

    def __getstate__(self):
        return self.slope

    def __setstate__(self, slope):
        self.__init__(slope)

    def under_lock(self, x):
        with self.lock:
            return self.at(x)

trusted_setstate = (Guarded,)

def steeper(line):
    return Guarded(line.slope + 1)

LOCK = threading.Lock()
LETTERS = {{"a", "b", "c"}}
scale = 3

@functools.lru_cache
def double(n):
    return n * 2

def norm(point):
    return (point.x ** 2 + point.y ** 2) ** 0.5 + double(scale)

def move(point, by):
    return Point(point.x + by, point.y)

def trouble(code):
    raise Trouble(code, "bad")

def misfit(point):
    raise Misfit(point, "Saturn")

def troubles(*codes):
    raise ExceptionGroup("many", [Trouble(code, "bad") for code in codes])

def letter(n):
    with LOCK:
        return sorted(LETTERS)[n]

def add(a, b=0, *, c=0):
    return a + b + c

def apply(function, *values, **named):
    return function(*values, **named)

def draw(*generators):
    return [each.random() for each in generators]

def registry():
    known = {{}}

    def register(function):
        known[function.__name__] = function
        return function

    def call(name, *values):
        return known[name](*values)

    return register, call

register, call = registry()

@register
def square(x):
    return x * x

def by_name(name, value):
    return call(name, value)

class Shape:
    kinds = {{}}

    def __init_subclass__(cls):
        Shape.kinds[cls.__name__] = cls

class Circle(Shape):
    def __repr__(self):
        return "a circle"

def make(name):
    return repr(Shape.kinds[name]())

calls, spare = 0, []

def count(n):
    global calls, spare
    calls += n
    del spare
    return n

shared = None

def begin(value):
    global shared
    shared = value

def use(n):
    return shared + n

if __name__ == "__main__":
    {body}
"""
"""A script that uses Python's pool if it gets the argument "here", and otherwise PyBOINC's."""

SHAPES = """
def area(a, b):
    return a * b
"""

POOL_USES = [
    "print(list(pool.map(add, range(5), [10] * 5)))",
    "print(list(pool.map(move, [Point(1, 2), Point(3, 4)], [5, 6])))",
    "print(pool.submit(apply, norm, Point(3, 4)).result())",
    "print(pool.submit(apply, letter, 1).result(), pool.submit(apply, count, 1).result())",
    "print(pool.submit(functools.partial(add, 1, c=5), b=2).result())",
    "print(pool.submit(apply, double, 4).result(), pool.submit(apply, int, '4').result())",
    "print(pool.submit(apply, Path, 'a').result(), pool.submit(apply, str.upper, 'a').result())",
    "print(pool.submit(apply, draw, random.Random(3), np.random.default_rng(3)).result())",
    "print(list(pool.map(Guarded(3).under_lock, range(2))))",
    "print(pool.submit(apply, steeper, Line(3)).result().under_lock(2))",
    "print(pool.submit(by_name, 'square', 3).result())",
    "print(pool.submit(apply, make, 'Circle').result())",
    "print(list(pool.map(area, [1, 2], [3, 4], chunksize=2)))",
    "print(pool.submit(pow, 2, 5).result(), pool.submit(apply, os.path.join, 'a', 'b').result())",
    "line = Line(3); print(list(pool.map(line.at, [1, 2])), list(pool.map(line, [1, 2])))",
    "print([pool.submit(each, 7).result() for each in (Line.name, Line.half, Line(2).at)])",
    "print([pool.submit(each, 7).result() for each in (line.cached, Line.third, line.told)])",
    "print([pool.submit(apply, each, 4).result() for each in (line.cached, Line.third)])",
    "print(pool.submit(apply, Line.cached, line, 5).result())",
    "methods = ','.join, dict.fromkeys, str.title, np.array(['ab']).__contains__",
    "print([pool.submit(each, 'ab').result() for each in methods])",
    "getters = operator.itemgetter(1, 0), operator.methodcaller('split', 'a'), 'x%s'.__mod__",
    "print([pool.submit(apply, each, 'ab').result() for each in getters])",
    "print(pool.submit(operator.attrgetter('x'), Point(3, 4)).result())",
    "print(pool.submit(apply, sorted, ['b', 'A'], key=str.lower).result())",
    "print(pool.submit(apply, repr, [(int, 1), {'kind': Point}]).result())",
    "e = pool.submit(trouble, 7).exception(); print(type(e), e, e.code)",
    "e = pool.submit(apply, troubles, 7, 8).exception(); print(repr(e), e.exceptions[1].code)",
    "print(str(pool.submit(trouble, 7).exception().__cause__).split()[-3:])",
    "e = pool.submit(apply, misfit, Point(1, 2)).exception(); print(repr(e), e, e.point.x)",
    "e = pool.submit(apply, json.loads, '[1, 2').exception(); print(e, e.pos)",
    "e = pool.submit(apply, open, 'no file').exception(); print(e, e.filename)",
    "print(list(pool.map(add, [])))",
    "settings = types.SimpleNamespace(a=1, b=[types.SimpleNamespace(kind=int, of=Point(1, 2))])",
    "print(pool.submit(apply, repr, [settings]).result())",
    "words = Words('-a.'); print(pool.submit(apply, words.pattern.findall, '-AB').result())",
    "print(pool.submit(apply, re.sub, words.pattern, 'x', '-ac').result())",
    "print(list(pool.map(apply, [words.count] * 2, ['-ab-Ac', 'b'])))",
    "print(sorted(f.result() for f in as_completed([pool.submit(add, n) for n in range(4)])))",
    "done, left = wait([pool.submit(add, n) for n in range(3)]); print(len(done), len(left))",
    "pool.submit(add, 5).add_done_callback(lambda f: print(f.result())); pool.shutdown()",
]
"""Statements for the body of ``COMPARISON_SCRIPT``.  Each one prints at most one line.

Each new function that is submitted forks the program, which is slow.  So most functions are passed
as arguments to ``apply`` instead.
"""


LOCAL_ENVIRONMENT = {"PYBOINC_BACKEND": "local", "PYBOINC_WORKERS": "1"}
"""Selects the emulator with only one worker, because other tests run at the same time."""


class Script(Workdir):
    """A job directory with the script ``fit.py``, whose source is *text*."""

    name = "fit.py"

    def __init__(self, path: Path, text: str) -> None:
        super().__init__(path, {"fit.py": text, "shapes.py": SHAPES})

    def run_script(self, *arguments: str, **environ: str) -> Run:
        """Run the script on the emulator, with these arguments and environment variables."""
        command = [sys.executable, self.name, *arguments]
        return self.run(command=command, environ={**LOCAL_ENVIRONMENT, **environ})


def test_output_matches_process_pool_executor(tmp_path: Path) -> None:
    lines = [
        "with Executor(2) as pool:",
        *(f"    {text}" for text in POOL_USES),
        "with Executor(2, initializer=begin, initargs=(10,)) as pool:",
        "    print(list(pool.map(use, range(3))))",
    ]
    script = Script(tmp_path, COMPARISON_SCRIPT.format(body="\n    ".join(lines)))
    expected = script.run_script("here")
    assert len(expected.stdout.splitlines()) == sum("print" in text for text in POOL_USES) + 1
    for results in ("computed", "cached"):
        actual = script.run_script()
        assert (actual.code, actual.stdout) == (0, expected.stdout), f"{results}: {actual.stderr}"


IN_TWO_STEPS = """
import os, signal, sys, time
from pyboinc import Executor

def first(x):
    return x

def second(x, place):
    open(f"{place}/began", "a").close()
    while not os.path.exists(f"{place}/go"):
        time.sleep(0.05)
    return x * x

if __name__ == "__main__":
    with Executor(2) as pool:
        print(*pool.map(first, range(3)))
        results = pool.map(second, range(2), [sys.argv[1]] * 2)
        while not os.path.exists(f"{sys.argv[1]}/began"):
            time.sleep(0.05)
        if not os.path.exists(f"{sys.argv[1]}/go"):
            os.kill(os.getpid(), signal.SIGKILL)
        print(*results)
"""


@pytest.mark.parametrize("is_changed", [False, True])
def test_killed_script_resumes_in_second_step(tmp_path: Path, is_changed: bool) -> None:
    """The *steps* are the script's two ``map`` calls.

    It also resumes if the function of the first step has been edited meanwhile.
    """
    script = Script(tmp_path / "job", IN_TWO_STEPS)
    assert script.run_script(str(tmp_path)).killed
    (tmp_path / "go").touch()
    if is_changed:
        (script / "fit.py").write_text(IN_TWO_STEPS.replace("return x\n", "return x + 0\n"))
    again = script.run_script(str(tmp_path))
    assert (again.code, again.stdout) == (0, "0 1 2\n0 1\n"), again


LOGS_ITS_CALLS = """
import os, signal, sys
import pyboinc

LABEL = "Sum"

def square(x):
    with open({log!r}, "a") as log:
        log.write("%d\\n" % x)
    return x ** 2

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        total = 0
        for number, value in enumerate(pool.map(square, range(int(sys.argv[1])))):
            total += value
            if number == int(sys.argv[2]):
                os.kill(os.getpid(), signal.SIGKILL)
    print(LABEL, total)
"""


class CountingScript(Script):
    """A script whose calls log their arguments, which shows the calls that were really computed."""

    def __init__(self, path: Path, text: str = LOGS_ITS_CALLS) -> None:
        super().__init__(path / "job", text.format(log=str(path / "computed.log")))

    def run_and_list_calls(self, calls: int, killed_at: int = -1) -> tuple[str, list[int]]:
        """Run the script; return what it printed, and the arguments of the computed calls.

        The two parameters become its command-line arguments.  The default script submits *calls*
        calls, and kills itself after the result with the index *killed_at*.
        """
        log = self.path.parent / "computed.log"
        log.write_text("")
        ran = self.run_script(str(calls), str(killed_at))
        assert ran.code == 0 or killed_at >= 0, ran.stderr
        return ran.stdout.strip(), sorted(map(int, log.read_text().split()))

    def edit(self, old: str, new: str) -> None:
        """Replace *old* with *new* in the script's source."""
        text = (self / "fit.py").read_text()
        assert old in text
        (self / "fit.py").write_text(text.replace(old, new))


@pytest.mark.usefixtures("trusted_cache")
def test_only_missing_results_are_computed(tmp_path: Path) -> None:
    script = CountingScript(tmp_path)
    _, before = script.run_and_list_calls(8, killed_at=3)
    printed, after = script.run_and_list_calls(12)
    assert printed == f"Sum {sum(x**2 for x in range(12))}"
    assert set(before) | set(after) == set(range(12))
    # The results that were delivered before the kill are not computed again.
    assert min(after) > 3
    # Change only the label, which `square` does not use.
    script.edit("LABEL = ", "# for the paper\nLABEL = 'The s' 'um of' or ")
    assert script.run_and_list_calls(12)[1] == []
    script.edit("x ** 2", "x ** 3")
    assert script.run_and_list_calls(3) == ("The sum of 9", [0, 1, 2])
    script.edit("x ** 3", "x ** 2")
    assert script.run_and_list_calls(12)[1] == []
    script.name = "renamed.py"
    (script / "fit.py").rename(script / script.name)
    assert script.run_and_list_calls(12)[1] == []


CLASSES = """
import sys
from concurrent.futures import wait
from dataclasses import dataclass
import pyboinc
from narrow import Narrow

RATE = 2
MODELS = {{}}

def register(cls):
    MODELS[cls.__name__] = cls
    return cls

class Normal:
    sd = 1

class Wide(Normal):
    sd = 2

@dataclass
class Fixed:
    sd: int

@dataclass
class Scaled:
    size: int

    @property
    def sd(self):
        return RATE * self.size

@register
class One:
    value = 1

class Base:
    def __init_subclass__(cls):
        MODELS[cls.__name__] = cls

class Two(Base):
    value = 2

def study(model, number):
    with open({log!r}, "a") as log:
        log.write("%d\\n" % number)
    return model.sd

def total(model, number):
    return study(model, number) * sum(each.value for each in MODELS.values())

if __name__ == "__main__":
    function = total if sys.argv[1] == "2" else study
    with pyboinc.Executor(2) as pool:
        futures = []
        for number, model in enumerate([Normal, Wide, Fixed(3), Scaled(2), Narrow]):
            futures.append(pool.submit(function, model, number))
            if sys.argv[1] == "1":
                wait(futures)
        print(*(future.result() for future in futures))
"""


@pytest.mark.usefixtures("trusted_cache")
def test_class_edit_recomputes_only_dependent_calls(tmp_path: Path) -> None:
    script = CountingScript(tmp_path, CLASSES)
    (script / "narrow.py").write_text("class Narrow:\n    sd = 0\n")
    # The script's first argument selects how it submits its calls, and which function it uses.
    together = 0
    one_by_one = 1
    using_all_models = 2
    assert script.run_and_list_calls(together) == ("1 2 3 4 0", [0, 1, 2, 3, 4])
    script.edit("sd = 2", "sd = 5")
    script.edit("RATE = 2", "RATE = 3")
    (script / "narrow.py").write_text("class Narrow:\n    sd = 7\n")
    assert script.run_and_list_calls(one_by_one) == ("1 5 3 6 7", [1, 3, 4])
    script.edit("[Normal, Wide, ", "[Normal, Normal, ")
    script.edit("class Wide(Normal):\n    sd = 5\n", "")
    assert script.run_and_list_calls(together) == ("1 1 3 6 7", [1])
    # Classes that the function finds through a registry count too, although it never names them.
    assert script.run_and_list_calls(using_all_models) == ("3 3 9 18 21", [0, 1, 2, 3, 4])
    script.edit("value = 1", "value = 2")
    assert script.run_and_list_calls(using_all_models) == ("4 4 12 24 28", [0, 1, 2, 3, 4])
    script.edit("value = 2\n\ndef", "value = 3\n\ndef")
    assert script.run_and_list_calls(using_all_models) == ("5 5 15 30 35", [0, 1, 2, 3, 4])


DRAWS = """
import random
import pyboinc

def draw(upper):
    return random.randrange(upper)

with pyboinc.Executor(2) as pool:
    first = list(pool.map(draw, [10 ** 15] * 4))
with pyboinc.Executor(2) as pool:
    second = list(pool.map(draw, [10 ** 15] * 4))
print(len({*first, *second}), *first, *second)
"""


VALUES_THAT_DIFFER_IN_EACH_RUN = """
import time
import numpy as np
import pyboinc

class Model:
    def __init__(self):
        self.weights = np.arange(5_000)
        self.made = time.time_ns()

    def at(self, x):
        return x

MODEL, rng = Model(), np.random.default_rng()

def use(x):
    return MODEL.at(x)

def draw(x):
    return rng.random() < 2

def apply(model, x=0):
    return model.at(x)

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        print(*pool.map(use, [1]), *pool.map(draw, [1]), *pool.map(apply, [Model()]))
        print(*pool.map(MODEL.at, [1]), pool.submit(apply, model=Model()).result())
"""


@pytest.mark.usefixtures("trusted_cache")
def test_value_that_differs_in_each_run_is_reported(tmp_path: Path) -> None:
    script = Script(tmp_path, VALUES_THAT_DIFFER_IN_EACH_RUN)
    # No result can ever be reused, and without a message the user could not guess why.
    assert "computed again" not in script.run_script().stderr
    messages = re.findall(r"calls of (\S+) are computed again: (.+)", script.run_script().stderr)
    assert messages == [
        ("use()", "MODEL.made changed"),
        ("apply()", "its arguments are new"),
        ("Model.at()", "its object.made changed; its bound arguments changed"),
    ]


READS_A_TABLE = """
import pyboinc

class Fit:
    def at(self, x):
        return x + len(open("table.csv").read())

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        print(*pool.map(Fit().at, [1, 2]))
"""


LAMBDAS = """
import sys
from functools import partial
import pyboinc

LINKS = {"same": lambda x: x, "square": lambda x: x ** 2}
link, other = partial(map, lambda x: x), LINKS["same"]

class Model:
    link = lambda self, x: x

    def at(self, x):
        return self.link(x)

def choose(power):
    global link, other
    link, other = partial(map, lambda x: x ** power), LINKS["square"]
    Model.link = lambda self, x: x ** power

def use(x):
    return next(link([x]))

def use_other(x):
    return other(x)

if __name__ == "__main__":
    if "choose" in sys.argv:
        choose(2)
    with pyboinc.Executor(1) as pool:
        for function in (use, Model().at, use_other):
            future = pool.submit(function, 3)
            print(future.exception() or future.result())
"""


@pytest.mark.usefixtures("trusted_cache")
def test_jobs_use_lambda_assigned_at_run_time(tmp_path: Path) -> None:
    """The third run reuses the results of the first, so there are only six jobs in all."""
    script = Script(tmp_path, LAMBDAS)
    for arguments, answer in (((), "3"), (("choose",), "9"), ((), "3")):
        assert script.run_script(*arguments).stdout.split() == [answer] * 3
    assert script.calls() == 6


@pytest.mark.usefixtures("trusted_cache")
def test_changed_data_file_is_reported(tmp_path: Path) -> None:
    script = Script(tmp_path, READS_A_TABLE)
    (script / "table.csv").write_text("1")
    assert script.run_script().stdout == "2 3\n"
    (script / "table.csv").write_text("100")
    changed = script.run_script()
    assert changed.stdout == "4 5\n"
    assert ", table.csv changed\n" in changed.stderr
    (script / "fit.py").write_text(READS_A_TABLE.replace("x + len", "x - len"))
    assert script.run_script().stdout == "-2 -1\n"


DRAWS_WITH_NUMPY = """
import functools, sys
import numpy as np
import pyboinc

if "seeded" in sys.argv:
    np.random.seed(5)

class Noise:  # as the distributions of scipy, and the models of scikit-learn
    def __init__(self):
        self.generator = np.random.mtrand._rand

    def at(self, x):
        return x + self.generator.random()

noise = Noise()

def draw(x):
    return noise.at(x)

def apply(noise, x):
    return noise.at(x)

if __name__ == "__main__":
    with pyboinc.Executor(2) as pool:
        of_object = functools.partial(apply, noise)
        functions = draw, of_object, noise.at
        drawn = [pool.map(each, [0, 0], chunksize=1) for each in functions]
        found = {number for numbers in drawn for number in numbers}
        print(len(found), *sorted(found))
"""


def test_each_call_draws_its_own_numbers(tmp_path: Path) -> None:
    """Without a seed, the numbers differ between runs."""
    script_a, script_b = (Script(tmp_path / name, DRAWS_WITH_NUMPY) for name in ("one", "other"))
    first = script_a.run_script()
    again = script_a.run_script()
    first_of_b = script_b.run_script()
    assert {run.stdout.split()[0] for run in (first, first_of_b)} == {"6"}, first.stderr
    assert len({again.stdout, first.stdout, first_of_b.stdout}) == 3
    seeded = [script.run_script("seeded").stdout for script in (script_a, script_b)]
    assert seeded[0] == seeded[1] != first.stdout
    assert seeded[0].startswith("6 ")


@pytest.mark.usefixtures("trusted_cache")
def test_equal_calls_are_computed_separately(tmp_path: Path) -> None:
    """Eight equal calls draw eight different numbers, and a second run gets the same eight."""
    script = Script(tmp_path, DRAWS)
    ran = script.run_script(PYBOINC_ISOLATION="spawn")
    assert ran.stdout.split()[0] == "8", ran.stderr
    assert sorted(script.run_script().stdout.split()) == sorted(ran.stdout.split())


UNPICKLABLE_CALLS = """
import os, sys, threading
import pyboinc

def outer():
    def inner(x):
        return x
    return inner

def same(n):
    return n

def iterator(n):
    yield n

def huge(n):
    return bytearray(n << 46)

class Maker:
    def __call__(self):
        yield 1

class Rude(Exception):
    def __init__(self, one, two):
        super().__init__(one)

def rude():
    raise Rude(1, 2)

def nested(n):
    with pyboinc.Executor() as pool:
        return pool.submit(same, n).result()

if __name__ == "__main__":
    exec("def made(x): return x")
    with pyboinc.Executor(2) as pool:
        answers = [pool.submit(each, 1) for each in (lambda x: x, outer(), made, same)]
        print(*[future.result() for future in answers])
        print(pool.submit(abs, -10 ** 6000).result() == 10 ** 6000)
        futures = [pool.submit(same, each) for each in (open(__file__), [threading.Event()], 2)]
        futures += [pool.submit(each) for each in (5, Maker(), rude, sys.exit)]
        futures += [pool.submit(each, 1) for each in (iterator, nested, sys.exit, huge, same)]
        for future in futures:
            error = future.exception()
            print(type(error).__name__, error if error else future.result())
"""


def test_unserializable_call_fails_without_affecting_others(tmp_path: Path) -> None:
    ran = Script(tmp_path, UNPICKLABLE_CALLS).run_script()
    argument_advice = "; arguments are copied: pass plain values, and create the rest in the call"
    result_advice = "; a result is copied: return plain values, such as a list"
    with open(__file__) as opened, pytest.raises(TypeError) as refusal:
        pickle.dumps(opened)
    # Python's wording of this error depends on its version.
    file_description = str(refusal.value).removeprefix("cannot pickle ")
    expected = [
        "1 1 1 1",
        "True",
        f"TypeError cannot pickle {file_description}{argument_advice}",
        f"TypeError cannot pickle '_thread.lock' object{argument_advice}",
        "NoneType 2",
        "TypeError 'int' object is not callable",
        f"TypeError cannot pickle 'generator' object{result_advice}",
        "Rude 1",
        "PyboincError SystemExit",
        f"TypeError cannot pickle 'generator' object{result_advice}",
        ("PyboincError Executors cannot be nested: use ProcessPoolExecutor inside a job"),
        "PyboincError SystemExit: 1",
        "MemoryError ",
        "NoneType 1",
    ]
    assert ran.stdout.splitlines() == expected, ran.stderr


RAISES_IN_CALLS = """
import pyboinc

class Line:
    def __init__(self, slope):
        self.slope = slope

    def inverse(self):
        return 1 / self.slope

def odd(n):
    if n % 2:
        raise ValueError(f"odd {n}")
    return Line(n)

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        for n in range(2):
            pool.submit(odd, n).exception()
        print(pool.submit(Line(0).inverse).exception().__cause__)
"""


@pytest.mark.usefixtures("trusted_cache")
def test_commands_show_decoded_results_and_exceptions(tmp_path: Path) -> None:
    script = Script(tmp_path, RAISES_IN_CALLS)
    ran = script.run_script()
    assert ran.code == 0 and 'fit.py", line 9, in inverse' in ran.stdout, ran
    command = [sys.executable, "-m", "pyboinc"]
    good, bad = (script.run(command=[*command, "replay", job]) for job in "01")
    assert (good.stdout, good.code) == ("odd(0) = Line(slope=0)\n", 0), good.stderr
    assert (bad.stdout, bad.code) == ("odd(1) raised ValueError: odd 1\n", 1)
    assert 'fit.py", line 13, in odd' in bad.stderr
    assert "it worked here" in good.stderr
    assert "1 call raised an exception here" in bad.stderr and "it worked" not in bad.stderr
    assert script.run_script().code == 0  # repeats the calls that have raised, in new jobs
    errors = script.run(command=[*command, "errors"])
    assert errors.stdout.startswith("2 calls have raised an exception") and errors.code == 1
    assert "1 x ValueError: odd 1" in errors.stdout and "pyboinc replay 2" in errors.stdout
    status = run_cli("status", str(tmp_path)).stdout
    assert "these are jobs" in status and "2 calls have raised an exception" in status


ENDLESS = """
import time
import pyboinc

def wait(n):
    if n == 2:
        time.sleep(1000)
    return n

if __name__ == "__main__":
    with pyboinc.Executor(2, delay_bound="1s") as pool:
        results = pool.map(wait, [3, 2], chunksize=2)
        print(next(results))
        try:
            next(results)
        except pyboinc.JobsFailed as error:
            print(error)
"""


def test_endless_call_fails_at_time_limit(tmp_path: Path) -> None:
    """Only the endless call is retried, not the other call of its chunk."""
    script = Script(tmp_path, ENDLESS)
    ran = script.run_script()
    assert re.fullmatch(r"3\nwait\(\) failed: time limit 1 s reached; .*\n", ran.stdout), ran.stderr
    assert "7 retries" not in ran.stderr and "time limit 1 s reached" in ran.stderr
    errors = script.run(command=[sys.executable, "-m", "pyboinc", "errors"])
    assert "1 x time limit 1 s reached" in errors.stdout and "cancelled" not in errors.stdout


SLOW_CALLS = """
import os, signal, sys, pyboinc

def wait(n):
    if n == 40:
        while True:
            pass
    return n

def exit_once(path):
    if not os.path.exists(path):
        open(path, "w").close()
        os._exit(3)

if __name__ == "__main__":
    with pyboinc.Executor(2) as pool:
        if len(sys.argv) > 1:
            pool.submit(exit_once, sys.argv[1]).result()
        else:
            assert sum(pool.map(wait, range(40), chunksize=10)) == 780
            pool.submit(wait, 40)
            pool.submit(wait, 41).result()
            os.kill(os.getpid(), signal.SIGINT)
    with pyboinc.Executor(2) as pool:
        print(sum(pool.map(wait, range(3))))
"""


def test_progress_counts_only_calls_of_current_pool(tmp_path: Path) -> None:
    """The progress line counts calls, not jobs, and omits those of earlier pools and runs."""
    script = Script(tmp_path / "job", SLOW_CALLS)
    first = script.run_script(str(tmp_path / "mark"))
    assert "1 of 1 handled: 1 done, 0 failed, 1 retry" in first.stderr
    assert "3 of 3 handled: 3 done, 0 failed, 0 retries" in first.stderr
    for _ in range(2):
        stopped = script.run_script()
        assert stopped.code == 130
        assert "stopped with 41 of 42 handled; to resume:" in stopped.stderr
    again = script.run_script(str(tmp_path / "mark"))
    assert "1 of 1 handled: 1 done, 0 failed, 0 retries" in again.stderr


SOME_WITHOUT_RESULT = """
import multiprocessing
import pyboinc

cancelled = multiprocessing.Event()

def check(x):
    assert cancelled.wait(60)
    if x == 3:
        raise ValueError(x)
    return x

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        calls = [pool.submit(check, x) for x in range(5)]
        assert calls[4].cancel()
        cancelled.set()
"""


def test_calls_without_a_result_are_not_counted_as_done(tmp_path: Path) -> None:
    """Of five calls, one raises an exception, and one is cancelled before it starts."""
    ran = Script(tmp_path, SOME_WITHOUT_RESULT).run_script()
    assert "4 of 4 handled: 3 done, 1 failed, 0 retries" in ran.stderr


def test_a_crash_between_two_steps_loses_nothing(tmp_path: Path) -> None:
    """Kill the script at four named points inside PyBOINC in turn.  The last run must finish."""
    script = CountingScript(tmp_path)
    for step in ("begin batch", "make jobs", "handle", "handled"):
        ran = script.run_script("6", "-1", **crash(step))
        assert ran.killed and script.crashed(), ran.stderr
    assert script.run_and_list_calls(6)[0] == "Sum 55"


WAITS_FOR_A_FIFO = """
import sys
import pyboinc
from shapes import area

def held(path):
    return open(path).read()

if __name__ == "__main__":
    with pyboinc.Executor(1, directory=sys.argv[2]) as pool:
        print(pool.submit(area, 2, 3).result(), pool.submit(held, sys.argv[1]).result())
"""


def test_second_script_in_busy_directory_exits_with_advice(tmp_path: Path) -> None:
    script = Script(tmp_path / "job", WAITS_FOR_A_FIFO)
    path = str(tmp_path / "gate")
    os.mkfifo(path)
    environ = {"PYBOINC_BACKEND": "local"}
    first = script.start(command=[sys.executable, "fit.py", path, "."], environ=environ)
    # Opening the FIFO blocks until the first script's call has opened it too.
    with open(path, "w") as gate:
        second = script.run_script("shapes.py", ".")
        assert (second.code, second.stdout) == (3, "")
        assert "wait for it to end or stop it" in second.stderr
        assert "directory=" in second.stderr
        elsewhere = script.run_script("/dev/null", "new folder")
        assert elsewhere.stdout == "6 \n", elsewhere.stderr
        gate.write("open")
    assert finish(first).stdout == "6 open\n"


CANCELS_AND_SHUTS_DOWN = """
import atexit, itertools, os, sys, threading, weakref
from concurrent.futures import ProcessPoolExecutor
import pyboinc

class Thing:
    pass

def held(path):
    return open(path).read()

def name(thing):
    return type(thing).__name__

def too_late():
    try:
        pool.submit(len, "")
    except RuntimeError as error:
        print(error)

if __name__ == "__main__":
    atexit.register(too_late)
    try:
        with pyboinc.Executor(1):
            raise KeyError("before any call")
    except KeyError as error:
        print(error)
    pool = pyboinc.Executor(1)
    futures = [pool.submit(held, sys.argv[1])]
    futures += [pool.submit(len, "") for _ in range(20)]
    with open(sys.argv[1], "w") as gate:  # once a call has opened it, too
        pool.shutdown(wait=False, cancel_futures=True)
        gate.write("open")
    print(futures[0].result(), sum(future.cancelled() for future in futures) > 9)

    pool = pyboinc.Executor(2)
    thing, gone = Thing(), threading.Event()
    weakref.finalize(thing, gone.set)
    print(pool.submit(name, thing).result())
    del thing
    print(gone.wait(60))

    try:
        next(pool.map(name, [1], timeout=0))
    except TimeoutError:
        print("too late")

    numbers = itertools.count()
    squares = pool.map(pow, numbers, itertools.repeat(2), buffersize=3)
    print(next(numbers), *itertools.islice(squares, 4), next(numbers) < 12)
    squares = pool.map(pow, range(7), itertools.repeat(2), buffersize=2, chunksize=2)
    print(*squares)
    pool.submit(name, 5).add_done_callback(lambda future: print(future.result()))
"""


def test_cancel_and_shutdown_match_process_pool_executor(tmp_path: Path) -> None:
    """``test_executor_stdlib.py`` runs Python's own tests of pools, but must skip some of them.

    This test covers the behaviour that the skipped ones check.
    """
    os.mkfifo(tmp_path / "gate")
    ran = Script(tmp_path / "job", CANCELS_AND_SHUTS_DOWN).run_script(str(tmp_path / "gate"))
    assert ran.stdout.splitlines() == [
        "'before any call'",
        "open True",
        "Thing",
        "True",
        "too late",
        "3 0 1 4 16 True",
        "0 1 4 9 16 25 36",
        "int",
        "cannot schedule new futures after interpreter shutdown",
    ], ran.stderr


ENDS_IN_THE_BACKGROUND = """
import sys, threading
import pyboinc

pool = pyboinc.Executor(1)
pool.submit(len, "").result()
before = set(sys.modules)
pool.shutdown(wait=False)
for thread in threading.enumerate()[1:]:
    thread.join()
print(sorted(set(sys.modules) - before))
"""


def test_pool_that_ends_in_the_background_imports_nothing(tmp_path: Path) -> None:
    """The next pool may fork meanwhile.  Its workers would wait for that import forever."""
    assert Script(tmp_path, ENDS_IN_THE_BACKGROUND).run_script().stdout == "[]\n"


def test_quick_calls_are_grouped_into_few_jobs(tmp_path: Path) -> None:
    text = "from pyboinc import Executor\nprint(sum(Executor(2).map(abs, range(3_000))))"
    script = Script(tmp_path, text)
    assert script.run_script().stdout == f"{sum(range(3_000))}\n"
    assert len(list((tmp_path / "old").iterdir())) < 300


HUGE_CHUNKS = """
import pyboinc

if __name__ == "__main__":
    with pyboinc.ProcessPoolExecutor(1) as pool:
        print(sum(map(sum, pool.map(divmod, range(35_000), [60_000] * 35_000, chunksize=60_000))))
        print(sum(pool.map(max, *[range(26_000)] * 8, chunksize=26_000)))
"""


COUNTS_JOBS = """
import os
import pyboinc

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        list(pool.map(abs, range(12), chunksize=5))
    print(len(os.listdir("old")))
"""


def test_each_chunk_becomes_one_job(tmp_path: Path) -> None:
    assert Script(tmp_path, COUNTS_JOBS).run_script().stdout == "3\n"


def test_jobs_stay_within_size_limits(tmp_path: Path) -> None:
    """The requested chunks are too large for one job's input or output, so they must be split."""
    ran = Script(tmp_path, HUGE_CHUNKS).run_script()
    assert ran.stdout == f"{sum(range(35_000))}\n{sum(range(26_000))}\n", ran.stderr
    assert "0 retries" in ran.stderr, ran.stderr


LARGE_RESULTS = """
import sys
import pyboinc

def numbers(start):
    return [float(start)] * 1_000

def image(size):
    return bytes(size)

if __name__ == "__main__":
    with pyboinc.Executor(1, max_output=100_000) as pool:
        print(sum(map(sum, pool.map(numbers, range(30), chunksize=30))))
        print(sum(map(len, pool.map(image, [9_000] * 30, chunksize=30))))
    with pyboinc.Executor(1, directory="many") as pool:
        if "parts" in sys.argv:
            found = [list(pool.map(numbers, range(n, n + 50))) for n in range(0, 300, 50)]
            print(sum(sum(map(sum, each)) for each in found))
        else:
            print(sum(map(sum, pool.map(numbers, range(300), chunksize=300))))
"""


@pytest.mark.usefixtures("trusted_cache")
def test_calls_overflowing_output_move_to_more_jobs(tmp_path: Path) -> None:
    """A job ends early when its output is full.  Later runs must not repeat any of the calls."""
    script = Script(tmp_path, LARGE_RESULTS)
    for arguments in [], [], ["parts"]:
        ran = script.run_script(*arguments)
        assert ran.stdout == "435000.0\n270000\n44850000.0\n", ran.stderr
        assert ran.stderr.count(" 0 retries, ") == 2, ran.stderr
        assert len(list((tmp_path / "many" / "old").iterdir())) == 1


SETS = """
from dataclasses import dataclass
import pyboinc

@dataclass
class Found:
    words: set

def find(number):
    return Found({"alpha", "beta", "gamma", "delta", str(number)})

if __name__ == "__main__":
    with pyboinc.Executor(2, quorum=2, isolation="spawn") as pool:
        print(pool.submit(find, 5).result() == find(5))
"""


def test_objects_with_sets_agree_in_a_quorum(tmp_path: Path) -> None:
    """The outputs must agree, although a set of strings has another order in each process."""
    ran = Script(tmp_path, SETS).run_script()
    assert (ran.stdout, "0 retries" in ran.stderr) == ("True\n", True), ran.stderr


CHANGES_ITS_VARIABLES = """
from pyboinc import Executor

def times(x):
    return x * factor

def collect(seen, x):
    seen.append(x)
    return len(seen), x

if __name__ == "__main__":
    for factor in (1, 3):
        with Executor(2) as pool:
            print(list(pool.map(times, range(3))))
    with Executor(2) as pool:
        seen = []
        print(list(pool.map(collect, [seen] * 40, range(40))) == [(1, x) for x in range(40)])
        futures = []
        for number in range(3):
            seen.append(number)
            futures.append(pool.submit(len, seen))
        print([future.result() for future in futures])
"""


def test_calls_see_variables_and_arguments_as_submitted(tmp_path: Path) -> None:
    """A new pool sees the current globals, and a call's changes to an argument affect no other
    call."""
    ran = Script(tmp_path, CHANGES_ITS_VARIABLES).run_script()
    assert ran.stdout.splitlines() == ["[0, 1, 2]", "[0, 3, 6]", "True", "[1, 2, 3]"], ran.stderr


READS_A_NAMED_FILE = """
import sys
from pathlib import Path
import pyboinc

def read(job):
    return float(open(job["from"][0]).read())

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        future = pool.submit(read, {"from": (Path("value").absolute(), 1)})
        print(future.exception() and type(future.exception()).__name__ or future.result())
"""


@pytest.mark.usefixtures("trusted_cache")
def test_file_named_by_argument_is_tracked(tmp_path: Path) -> None:
    script = Script(tmp_path, READS_A_NAMED_FILE)
    assert script.run_script().stdout == "FileNotFoundError\n"
    (script / "value").write_text("1")
    assert script.run_script().stdout == "1.0\n"
    assert (
        "1 call repeats one of an earlier run; reusing cached results, up"
        in script.run_script().stderr
    )
    (script / "value").write_text("2")
    assert script.run_script().stdout == "2.0\n"


FOLDERS = """
import glob, sys
from pathlib import Path
import pyboinc

class Survey:
    def __init__(self, folder, results):
        self.folder, self.results = folder, results

    def total(self, x):
        total = x + add_up(self.folder)
        Path(self.results, "survey.txt").write_text(str(total))
        return total

def add_up(folder):
    return sum(int(path.read_text()) for path in Path(folder).rglob("*.txt"))

def add(job, results):
    total = add_up(job["folders"][0])
    save(results, total)
    return total

def save(folder, total):
    Path(folder).mkdir(exist_ok=True)
    with open(f"{folder}/total.txt", "w") as file:
        file.write(str(total))

def fit(pattern):
    return sum(int(open(path).read()) for path in glob.glob(pattern))

if __name__ == "__main__":
    data, results = (Path(sys.argv[1], name) for name in ("data", "results"))
    with pyboinc.Executor(1) as pool:
        print(pool.submit(add, {"folders": [data]}, results).result(), end=" ")
        print(pool.submit(Survey(data, str(results)).total, 0).result(), end=" ")
        print(pool.submit(fit, f"{data}/inner/*.txt").result())
"""


@pytest.mark.usefixtures("trusted_cache")
def test_directory_named_by_argument_is_tracked(tmp_path: Path) -> None:
    """A changed input file is detected, and deleted outputs are computed again."""
    script = Script(tmp_path / "job", FOLDERS)
    inner = tmp_path / "data" / "inner"
    inner.mkdir(parents=True)
    (inner / "a.txt").write_text("1")
    assert script.run_script(str(tmp_path)).stdout == "1 1 1\n"
    (inner / "a.txt").write_text("2")
    changed = script.run_script(str(tmp_path))
    assert changed.stdout == "2 2 2\n"
    assert f"{inner}/a.txt changed" in changed.stderr
    shutil.rmtree(tmp_path / "results")
    (tmp_path / "results").mkdir()  # many scripts create their output folder first
    restored = script.run_script(str(tmp_path))
    assert restored.stdout == "2 2 2\n" and "was changed" not in restored.stderr
    assert {path.name for path in (tmp_path / "results").iterdir()} == {"total.txt", "survey.txt"}


WRITES_INTO_ITS_INPUT_FOLDER = """
import sys
from pathlib import Path
from pyboinc import Executor

def add(folder):
    return sum(int(path.read_text()) for path in sorted(folder.glob("*"))[:2])

if __name__ == "__main__":
    folder = Path(sys.argv[1])
    for number in sys.argv[2:]:
        (folder / "a.clean").write_text(number)
    with Executor(1) as pool:
        total = pool.submit(add, folder).result()
    (folder / "total").write_text(str(total))
    print(total)
"""


def test_script_output_in_input_directory_recomputes_at_most_once(tmp_path: Path) -> None:
    script = Script(tmp_path / "job", WRITES_INTO_ITS_INPUT_FOLDER)
    folder = tmp_path / "data"
    folder.mkdir()
    (folder / "b").write_text("2")
    assert script.run_script(str(folder), "1").stdout == "3\n"
    assert script.run_script(str(folder)).stdout == "3\n"
    again = script.run_script(str(folder))
    assert (again.stdout, "recomput" in again.stderr) == ("3\n", False), again.stderr
    # A file that the script writes before its calls is an input, so the call is recomputed.
    assert script.run_script(str(folder), "5").stdout == "7\n"


CONFIGURED = """
import json, os
from pathlib import Path
from pyboinc import Executor
import settings

CONFIG = json.loads(Path("config.json").read_text())

def note(x):
    path = os.environ.get("NOTES", "notes.txt")
    with open(path, "a") as file:
        file.write(f"{x}\\n")

def scale(x, config):
    return x * config["scale"]

def by_item(x, table):
    os.makedirs("out", exist_ok=True)
    Path("out", "x.txt").write_text(str(x))
    note(x)
    return x * CONFIG["scale"] * settings.UNIT + int(open(table).read())

def by_all(x):
    note(x)
    return scale(x, CONFIG)

if __name__ == "__main__":
    rows = Path(CONFIG["rows"]).read_text().split()
    with Executor(1) as pool:
        found = [pool.submit(by_item, 2, "in/table.txt"), pool.submit(by_all, 3)]
        answer = " ".join(str(each.result()) for each in found)
    with open(CONFIG["output"], "w") as file:
        print(answer, *rows, file=file)
    Path(settings.LAST).write_text(answer)
    print(answer)
"""


@pytest.mark.usefixtures("trusted_cache")
def test_unread_files_do_not_invalidate_cache(tmp_path: Path) -> None:
    """Files that only the script itself reads or writes do not cause recomputation.

    The script also has folders named ``in`` and ``out``.  They must not be confused with the files
    of these names that hold a job's input and output.
    """
    script = Script(tmp_path / "job", CONFIGURED)
    notes = tmp_path / "notes.txt"
    (script / "in").mkdir()
    (script / "in" / "table.txt").write_text("1")
    (script / "rows.txt").write_text("a")
    (script / "settings.py").write_text("UNIT = 1\nLAST = 'last.txt'\n")
    for scale, answer, calls in ((3, "7 9\n", 2), (4, "9 12\n", 4), (4, "9 12\n", 4)):
        config = {"scale": scale, "rows": "rows.txt", "output": "total.txt"}
        (script / "config.json").write_text(json.dumps(config))
        ran = script.run_script(NOTES=str(notes))
        assert (ran.stdout, len(notes.read_text().split())) == (answer, calls), ran
        assert "total.txt" not in ran.stderr and "last.txt" not in ran.stderr


CATCHES_ERRORS = """
import pyboinc

with pyboinc.Executor(1) as pool:
    for x in range(2):
        try:
            pool.submit(abs, x).result()
        except pyboinc.PyboincError as error:
            print(type(error).__name__)
"""


def test_script_does_not_hang_after_pool_fails_to_start(tmp_path: Path) -> None:
    script = Script(tmp_path, CATCHES_ERRORS)
    assert script.run_script().code == 0
    (script / ".pyboinc" / "run.json").unlink()
    assert script.run_script().stdout == "DirectoryDamaged\n" * 2


STOPPED_TWICE = """
import time
from pyboinc import Executor
from pyboinc.pools.dispatch.session import Session

finish, times = Session.finish, []

def interrupted(session):
    times.append(1)
    if len(times) == 1:
        raise KeyboardInterrupt
    finish(session)

if __name__ == "__main__":
    with Executor(1) as pool:
        future = pool.submit(time.sleep, 600)
        while not future.running():
            time.sleep(0.01)
        Session.finish = interrupted
        future._condition.acquire()
        raise KeyboardInterrupt
"""


def test_a_second_interrupt_changes_nothing(tmp_path: Path) -> None:
    """The script imitates two presses of Ctrl-C, and must still stop cleanly.

    The first comes while the script holds a future's internal lock, which the master's thread also
    needs.  The second comes while the pool shuts down.
    """
    ran = Script(tmp_path, STOPPED_TWICE).run_script()
    assert ran.code == 130
    assert ran.stderr.endswith("stopped with 0 of 1 handled; to resume: python fit.py\n")


WITHOUT_NEWER_SYSTEM_CALLS = """
import os
import pyboinc

for name in "pidfd_open", "memfd_create":
    vars(os).pop(name, None)
log = open("log.txt", "w")

def square(number):
    print(number, file=log, flush=True)
    return number**2

if __name__ == "__main__":
    with pyboinc.Executor(1) as pool:
        print(*pool.map(square, range(3)))
"""


def test_works_without_pidfd_open_and_memfd_create(tmp_path: Path) -> None:
    """Conda's builds of Python lack these two functions."""
    assert Script(tmp_path, WITHOUT_NEWER_SYSTEM_CALLS).run_script().stdout == "0 1 4\n"
