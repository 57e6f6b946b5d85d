"""Tests that calls on hosts have the state that the program's main block has made.

The expected output is that of the same script with Python's own forked pool.
"""

from __future__ import annotations

import sys
import zipfile
from pathlib import Path

import pytest
from pools.served_pools import run
from runs.masters import Run, Workdir

MODEL = """
import contextvars, enum, functools, math, threading

FOLDER = "/data/old"
CURVE = math.sin
ROOTS = ["/data/old"]
PARAMETERS = {"extinction": 0.0}
OFFSET = 0
LIMIT = 0
SHAPES = {}
REPORTER = None
PASSWORD = None
BAND = contextvars.ContextVar("band", default=1)

class Material(enum.Enum):
    STEEL = 7.8
    def __init__(self, density):
        self.density = density

class Sealed(dict):
    def __getitem__(self, key):
        raise PermissionError(key)

SEALED = Sealed(rate=1)

def energy(x):
    return x

@functools.lru_cache
def cached(x):
    return x

@functools.singledispatch
def describe(x):
    return "something"

def use_roots(*roots):
    global ROOTS
    ROOTS = list(roots)

def counter():
    step = 1
    def advance(x):
        return x + step
    def set_step(value):
        nonlocal step
        step = value
    return advance, set_step

def memoized(function):
    known = {}
    @functools.wraps(function)
    def wrapper(x):
        return known.setdefault(x, function(x))
    wrapper.known = known
    return wrapper

@memoized
def square(x):
    return x * x

def stretch(x, factor=1):
    return factor * x

class Fit:
    n = 1

class Settings:
    def __init__(self):
        self.rate = 1
        self.local = threading.local()

SETTINGS = Settings()
OPTIONS = {"rate": 1, "process": __import__("os").getpid(), "local": threading.local()}

class Body:
    unit = 1
    def __init__(self, size):
        self.size = size
    def __len__(self):
        return self.size + OFFSET
    @property
    def area(self):
        return self.size
    @staticmethod
    def twice(x):
        return 2 * x

class Star(Body):
    def corrected(self):
        return self.unit * self.size - self.dimming()
    def dimming(self):
        return PARAMETERS["extinction"] * self.size
    def shape(self):
        return SHAPES["disc"](self.size)
    def sealed(self):
        return SEALED.get("rate")
    def log_in(self):
        return bool(PASSWORD)
    def rated(self):
        return SETTINGS.rate * self.size
"""

LIBRARY = """
import types
DIGITS = 1
BASE = 10
context = types.SimpleNamespace(places=1)

def set_base(base):
    global BASE
    BASE = base

class Device:
    def set_mode(self, mode):
        self.chosen = mode
    mode = property(lambda self: 1 / 0, set_mode)

device = Device()

def show(x):
    return x, DIGITS, BASE, context.places
"""

SCRIPT = """
import decimal, functools, os, sys, threading
import model
from model import PARAMETERS, Star
if os.environ.get("ORACLE"):
    from multiprocessing import get_context
    Pool = get_context("fork").Pool
else:
    from pyboinc import Pool

class Fit:
    n = 2

def work(star):
    {work}

if __name__ == "__main__":
    {main}
    with Pool(1) as pool:
        print(pool.map(work, [Star(0), Star(2)]))
        {then}
"""

RIGHT = {
    "item beside a lock": ("return model.OPTIONS['rate']", "model.OPTIONS['rate'] = 2"),
    "what only the methods of an argument read": (
        "return star.corrected(), len(star), star.shape(), star.rated()",
        """
    PARAMETERS["extinction"] = 0.5
    model.OFFSET = 3
    model.Body.unit = 10
    model.SHAPES["disc"] = lambda size: 3 * size
    model.SETTINGS.rate = 7""",
    ),
    "replaced functions": (
        "return model.energy(star.size), star.area, star.twice(1), star.dimming(), model.Fit.n",
        """
    original = model.energy
    model.energy = functools.wraps(original)(lambda x: 5 * original(x))
    model.Body.area = property(lambda self: self.size**2)
    model.Body.twice = staticmethod(lambda x: 3 * x)
    Star.dimming = lambda self: -1
    model.Fit = Fit""",
    ),
    "closures and defaults": (
        "return model.square(star.size), model.stretch(2), model.advance(1), model.cached(1)",
        """
    model.square.known[2] = -4
    model.stretch.__defaults__ = (6,)
    model.advance, set_step = model.counter()
    set_step(4)
    model.cached = functools.cache(functools.wraps(model.cached.__wrapped__)(lambda x: 8 * x))""",
    ),
    "an object with two names that the call changes": (
        'PARAMETERS["extinction"] = star.size; return star.corrected()',
        "pass",
    ),
    "settings of the process": (
        """
    import numpy
    thirds = str(1 / decimal.Decimal(3)), str(numpy.ones(1) / 3)
    return thirds, numpy.geterr()["under"], sys.getrecursionlimit() >= 5000""",
        """
    import numpy
    decimal.getcontext().prec = 5
    numpy.set_printoptions(precision=2)
    numpy.seterr(under="raise")
    sys.setrecursionlimit(5000)""",
    ),
    "options of pandas": (
        "import pandas; return str(pandas.Series([1 / 3] * 9))",
        """
    import pandas
    pandas.set_option("display.max_rows", 4)
    pandas.options.display.float_format = "{:.2f}".format""",
    ),
    "warnings that are errors": (
        """import warnings
    try:
        return warnings.warn("ignored"), warnings.warn("did not converge")
    except UserWarning as warning:
        return str(warning)""",
        """
    import warnings
    warnings.simplefilter("error", UserWarning)
    warnings.filterwarnings("ignore", "ignored")""",
    ),
    "attribute of an enum's member": (
        "return model.Material.STEEL.density",
        "model.Material.STEEL.density = 8.0",
    ),
    "class that holds an instance of itself": ("return Fit.only.n", "Fit.only = Fit()"),
}


def workdir_with(tmp_path: Path, work: str, main: str, then: str = "") -> Workdir:
    script = SCRIPT.format(work=work, main=main, then=then)
    return Workdir(tmp_path, {"fit.py": script, "model.py": MODEL})


def on_hosts(workdir: Workdir, code: int = 0, **environ: str) -> Run:
    return run(workdir, "fit.py", code=code, **environ)


def assert_as_in_pythons_pool(workdir: Workdir, **environ: str) -> None:
    expected = workdir.run(command=[sys.executable, "fit.py"], environ={"ORACLE": "1", **environ})
    assert expected.code == 0, expected.stderr
    assert on_hosts(workdir, **environ).stdout == expected.stdout


@pytest.mark.linux
@pytest.mark.parametrize("name", RIGHT)
def test_call_on_a_host_has_the_state_of_the_main_block(tmp_path: Path, name: str) -> None:
    assert_as_in_pythons_pool(workdir_with(tmp_path, *RIGHT[name]))


@pytest.mark.linux
def test_change_between_two_submissions_reaches_only_a_new_pool(tmp_path: Path) -> None:
    then = """
        model.Body.unit = 100
        print(pool.map(work, [Star(3)]))
    with Pool(1) as pool:
        print(pool.map(work, [Star(4)]))"""
    workdir = workdir_with(tmp_path, "return star.corrected()", "model.Body.unit = 10", then)
    assert_as_in_pythons_pool(workdir)


@pytest.mark.linux
def test_settings_of_a_library_reach_hosts(tmp_path: Path) -> None:
    main = """
    import digits
    from digits import context
    digits.DIGITS = 2
    digits.set_base(16)
    context.places = 3"""
    workdir = with_library(tmp_path, "import digits; return digits.show(1)", main)
    assert_as_in_pythons_pool(workdir, PYTHONPATH=str(tmp_path / "site-packages"))


def test_context_variable_of_the_main_block_is_refused_by_name(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, "return model.BAND.get()", "model.BAND.set(5)")
    assert "the call uses model.BAND" in on_hosts(workdir, code=1).stderr


def test_each_call_of_a_job_starts_in_the_same_directory(tmp_path: Path) -> None:
    work = "start = os.getcwd(); os.chdir('..'); return os.path.basename(start)"
    workdir = workdir_with(tmp_path, work, "pass", "print(len({*pool.map(work, range(4), 4)}))")
    assert on_hosts(workdir).stdout.endswith("\n1\n")


def with_library(tmp_path: Path, work: str, main: str) -> Workdir:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/digits.py").write_text(LIBRARY)
    (tmp_path / "study").mkdir()
    return workdir_with(tmp_path / "study", work, main)


SET_MODE = "import digits; digits.device.mode = 2"
GET_MODE = "import digits; return digits.device.chosen"


def test_setting_of_a_library_that_cannot_be_read_is_refused_by_name(tmp_path: Path) -> None:
    workdir = with_library(tmp_path, GET_MODE, SET_MODE)
    ran = on_hosts(workdir, code=2, PYTHONPATH=str(tmp_path / "site-packages"))
    assert "digits.device.mode cannot be sent to hosts" in ran.stderr


@pytest.mark.parametrize(
    "work", [f"{SET_MODE}; {GET_MODE}", f"{GET_MODE}\n{SET_MODE}"], ids=["call", "import"]
)
def test_unreadable_setting_that_hosts_make_themselves_is_fine(tmp_path: Path, work: str) -> None:
    workdir = with_library(tmp_path, work, "import digits")
    assert on_hosts(workdir, PYTHONPATH=str(tmp_path / "site-packages")).stdout == "[2, 2]\n"


HIDDEN_NAME = "''.join(['dim', 'ming'])"

FAILING = {
    "model.PARAMETERS": (
        f"return getattr(star, {HIDDEN_NAME})()",
        'model.PARAMETERS["extinction"] = 0.5',
    ),
    "model.SEALED": ("return getattr(star, 'SEALED'.lower())()", "model.SEALED.update(rate=2)"),
    "model.FOLDER": ("return getattr(model, 'folder'.upper()) + '/'", "model.FOLDER = '/data/new'"),
    "model.CURVE": ("return getattr(model, 'curve'.upper())(0)", "model.CURVE = model.math.cos"),
    "model.ROOTS": ("return getattr(model, 'roots'.upper())[0]", "model.use_roots('/data/new')"),
    "model.LIMIT": (
        "try: return eval('model.LIMIT + 1')\n    except: return 0",
        "model.LIMIT = 3",
    ),
    "model.PASSWORD": ("return star.log_in()", "model.PASSWORD = os.urandom(8).hex()"),
    "model.OPTIONS": ("return model.OPTIONS.get('step')", "model.OPTIONS['step'] = 2"),
    "model.REPORTER": ("return bool(model.REPORTER)", "model.REPORTER = threading.local()"),
    "model.describe": ("return model.describe(1)", "model.describe.register(int, lambda x: 'int')"),
}


@pytest.mark.parametrize("name", FAILING)
def test_call_that_uses_what_differs_and_was_not_sent_fails_by_name(
    tmp_path: Path, name: str
) -> None:
    ran = on_hosts(workdir_with(tmp_path, *FAILING[name]), code=1)
    assert ran.stdout == ""
    assert f"the call uses {name}, which is not as in your program" in ran.stderr


UNTIDY_MODEL = """
import logging, os, random, threading, time
from pathlib import Path

LOG = logging.getLogger(__name__)
LOCK = threading.Lock()
SOURCE = open(__file__)
STARTED = time.time()
HERE = Path(__file__).parent
FOLDER = os.path.dirname(os.path.abspath(__file__))
RANDOM = random.Random()
TABLE = [f"row {number}" for number in range(100_000)]
PASSWORD = os.environ.get("ARCHIVE_PASSWORD")
PROCESS = os.getpid()
CONNECTION = None
SESSIONS = {}
NOISE = [random.random() for _ in range(200_000)]

class Journal:
    shared = None
    def __init__(self):
        self.file = open(__file__)
        self.started = time.time()
        self.folder = FOLDER

JOURNAL = Journal()

def connect():
    global CONNECTION
    CONNECTION = CONNECTION or threading.local()
    if Journal.shared is None:
        Journal.shared = threading.local()
    if "main" not in SESSIONS:
        SESSIONS["main"] = threading.local()
    Journal.shared.count = 0

class Star:
    def __init__(self, size):
        self.size = size
    def measure(self, noise=NOISE):
        with LOCK:
            LOG.debug("%s %s %s", STARTED, HERE / FOLDER, JOURNAL.file.name)
        connect()
        return self.size + int(RANDOM.random()) + SOURCE.closed
    def inspect(self):
        return len(TABLE), HERE.is_dir(), os.path.isdir(FOLDER), STARTED > 0
    def get(self):
        return PASSWORD
    def upload(self):
        return PASSWORD, PROCESS
"""

UNTIDY_SCRIPT = """
import model
from pyboinc import Pool

def work(star):
    return star.measure(), getattr(star, "INSPECT".lower())(), {}.get(0)

if __name__ == "__main__":
    model.connect()
    with Pool(1) as pool:
        print(*pool.map(work, [model.Star(2)]))
"""


def test_what_differs_harmlessly_neither_fails_a_call_nor_is_sent(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": UNTIDY_SCRIPT, "model.py": UNTIDY_MODEL})
    password = "xK9mQ2vL7pR4wZ8n"
    ran = on_hosts(workdir, ARCHIVE_PASSWORD=password)
    assert ran.stdout == "(2, (100000, True, True, True), None)\n"

    archives = list(tmp_path.glob(".pyboinc/**/*.zip"))
    assert archives
    for path in archives:
        with zipfile.ZipFile(path) as archive:
            content = b"".join(map(archive.read, archive.namelist()))
        assert password.encode() not in content
        assert b"row 99999" not in content
    assert "TABLE" not in ran.stderr
    assert "credential" not in ran.stderr
