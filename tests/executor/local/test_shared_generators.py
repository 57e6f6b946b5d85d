"""Tests which random generators are reseeded, and that calls draw the same numbers everywhere."""

import json
import sys
from collections import Counter
from functools import partial
from mmap import mmap
from random import Random
from threading import Lock

import pytest
from mac import MacWorkdir
from masters import Workdir
from served_pools import run

from pyboinc.executor.local.call_pickler import CallPickler
from pyboinc.executor.local.shared_generators import SharedGenerators
from pyboinc.executor.value_store import ValueStore
from pyboinc.reuse.keys.function_keys import function_dependencies
from pyboinc.slave.random_streams import Streams, state_digest


def work(*arguments):
    return arguments


class Model:
    def __init__(self, generator):
        self.generator = generator

    def cost(self, *arguments):
        return arguments


def closure(generator):
    return lambda *_: generator.random()


SHARED = Random(0)
A = Random(1)
B = Random(1)
METHOD = Model(SHARED).cost
CLOSURE = closure(SHARED)


def pickler_for(directory, function, keeps_generators=False):
    dependencies = function_dependencies(function)
    streams = Streams(dependencies.special.generators)
    generators = SharedGenerators(function, streams, keeps_generators)
    return CallPickler(function, dependencies, ValueStore(directory), Counter(), generators)


def reseeded_by(pickler, function, rows):
    calls = pickler.pickle_calls(function, [(row, {}) for row in rows])
    return [set(call.reseeded or ()) for call in calls]


# Each row has the submissions of one function, and the generators that each call has reseeded.
ROWS = {
    "own generators": ([(work, [(A,), (B,)])], [[], []]),
    "one for all": ([(work, [(SHARED,), (SHARED,)])], [[], [SHARED]]),
    "own beside shared": ([(work, [(SHARED, A), (SHARED, B)])], [[], [SHARED]]),
    "mapped method": ([(METHOD, [(A,), (B,)])], [[SHARED], [SHARED]]),
    "mapped partial": ([(partial(work, SHARED), [(1,), (2,)])], [[SHARED], [SHARED]]),
    "method submitted twice": ([(METHOD, [(1,)]), (METHOD, [(2,)])], [[], [SHARED]]),
    "an object for each call": ([(Model(A).cost, [()]), (Model(B).cost, [()])], [[], []]),
    "a partial for each call": (
        [(partial(work, SHARED), [()]), (partial(work, SHARED), [()])],
        [[], [SHARED]],
    ),
    "mapped closure": ([(CLOSURE, [(1,), (2,)])], [[SHARED], [SHARED]]),
    "closure submitted twice": ([(CLOSURE, [(1,)]), (CLOSURE, [(2,)])], [[], [SHARED]]),
    "a closure for each call": ([(closure(A), [()]), (closure(B), [()])], [[], []]),
    "closures with one generator": ([(CLOSURE, [()]), (closure(SHARED), [()])], [[], [SHARED]]),
    "second mapped closure": (
        [(CLOSURE, [(1,), (2,)]), (closure(A), [(1,), (2,)])],
        [[SHARED], [SHARED], [], [A]],
    ),
}


@pytest.mark.parametrize("keeps_generators", [False, True])
@pytest.mark.parametrize(("submissions", "reseeded"), ROWS.values(), ids=ROWS)
def test_only_shared_generators_are_reseeded(tmp_path, submissions, reseeded, keeps_generators):
    pickler = pickler_for(str(tmp_path), submissions[0][0], keeps_generators)
    found = [ids for submission in submissions for ids in reseeded_by(pickler, *submission)]
    assert found == [set() if keeps_generators else set(map(id, each)) for each in reseeded]


def test_new_generator_of_the_same_object_is_its_calls_own(tmp_path):
    model = Model(Random(1))
    pickler = pickler_for(str(tmp_path), model.cost)
    reseeded_by(pickler, model.cost, [(1,), (2,)])
    model.generator = Random(2)
    assert reseeded_by(pickler, model.cost, [(3,)]) == [set()]


@pytest.mark.parametrize("make", [Lock, partial(mmap, -1, 8)])
def test_object_that_cannot_be_copied_stays_in_the_program_copy(tmp_path, make):
    model = Model(A)
    model.resource = make()
    pickler = pickler_for(str(tmp_path), model.cost)
    assert reseeded_by(pickler, model.cost, [(1,)]) == [{id(A)}]


def test_captured_generator_that_cannot_be_copied_stays_in_the_program_copy(tmp_path):
    class Local(Random):
        pass

    generator = Local(1)
    function = closure(generator)
    assert reseeded_by(pickler_for(str(tmp_path), function), function, [()]) == [{id(generator)}]


def test_key_of_a_call_depends_on_the_seed_in_its_closure(tmp_path):
    def key_for(seed):
        pickler = pickler_for(str(tmp_path), CLOSURE)
        return pickler.pickle_calls(closure(Random(seed)), [((), {})])[0].key

    assert key_for(1) == key_for(1) != key_for(2)


def test_keys_of_earlier_releases_change_only_where_an_own_generator_was_reseeded():
    generators = SharedGenerators(work, Streams({}), keeps_generators=False)
    seed, other = state_digest(SHARED), state_digest(A)
    assert generators.receive([SHARED]).identity == f"['{seed}'] False".encode()
    assert generators.receive([SHARED]).identity == f"['{seed}'] True".encode()
    assert generators.receive([SHARED, Random()]).identity == f"['{seed}', ''] True".encode()
    assert generators.receive([SHARED, A]).identity != f"['{seed}', '{other}'] True".encode()


@pytest.mark.parametrize("seed", [None, 1])
def test_only_a_seeded_generator_is_worth_a_note(seed):
    generators = SharedGenerators(work, Streams({}), keeps_generators=False)
    generator = Random(seed)
    generators.receive([generator])
    generators.receive([generator])
    assert generators.has_reseeded_chosen_seed == (seed is not None)


SCRIPT = """
import json, sys
from functools import partial
from random import Random
import numpy as np
import pyboinc

variable = np.random.default_rng(0)

class Model:
    def __init__(self, seed):
        self.generator = np.random.default_rng(seed)

    def noise(self, *_):
        return self.generator.random()

    def alone(self):
        return self.generator.random()

def draw(*generators):
    return [generator.random() for generator in generators]

def both(shared, own):
    return [shared.random(), own.random()]

def from_variables():
    return [variable.random(), np.random.random()]

if __name__ == "__main__":
    np.random.seed(4)
    variable.random()
    shared = Random(2)
    with pyboinc.Pool(2, private_files="private" in sys.argv) as pool:
        found = {
            "variables": pool.apply(from_variables),
            "method": pool.map(Model(1).noise, range(6)),
            "arguments": pool.starmap(draw, [(shared, Random(3)) for _ in range(6)]),
            "partial": pool.map(partial(both, shared), [Random(3) for _ in range(6)]),
            "alone": [each.get() for each in [pool.apply_async(Model(1).alone) for _ in range(6)]],
        }
    print(json.dumps(found))
"""
NOTE = "keep_generators=True"


def first_number(seed):
    from numpy.random import default_rng

    return default_rng(seed).random()


def numbers_of(workdir, *arguments, **environ):
    """Run the script; return its numbers, and how often it has named the setting."""
    ran = workdir.run(*arguments, command=[sys.executable, "fit.py"], environ=environ)
    assert ran.code == 0, ran
    return json.loads(ran.stdout), ran.stderr.count(NOTE)


def numbers_of_pythons_pool():
    from numpy.random import RandomState, default_rng

    pair = [Random(2).random(), Random(3).random()]
    return {
        "variables": [default_rng(0).random(2)[1], RandomState(4).random()],
        "method": [first_number(1)] * 6,
        "arguments": [pair] * 6,
        "partial": [pair] * 6,
        "alone": [first_number(1)] * 6,
    }


@pytest.mark.slow
def test_shared_generators_are_reseeded_with_one_note_unless_they_are_kept(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    found, notes = numbers_of(workdir)
    assert notes == 1
    assert len(set(found["method"])) == 6
    for name in "arguments", "partial":
        shared, own = zip(*found[name], strict=True)
        assert (len(set(shared)), set(own)) == (6, {Random(3).random()})
    assert found["alone"] == [first_number(1)] * 6

    # Even a cache that is trusted has no results of the other mode.
    trusted = {"PYBOINC_REUSE": "trust"}
    assert numbers_of(workdir, "--keep-generators", **trusted) == (numbers_of_pythons_pool(), 0)
    assert numbers_of(workdir, **trusted) == (found, 1)


ROUTES = {
    "private files": (Workdir, ["private"]),
    "macOS": (MacWorkdir, []),
    "hosts": (Workdir, ["--serve=127.0.0.1:0", "--workers=1"]),
}


@pytest.mark.slow
@pytest.mark.parametrize("setting", [[], ["--keep-generators"]], ids=["reseeded", "kept"])
@pytest.mark.parametrize(("workdir_class", "arguments"), ROUTES.values(), ids=ROUTES)
def test_numbers_do_not_depend_on_where_calls_run(tmp_path, workdir_class, arguments, setting):
    expected = numbers_of(Workdir(tmp_path / "forks", {"fit.py": SCRIPT}), *setting)
    workdir = workdir_class(tmp_path / "other", {"fit.py": SCRIPT})
    assert numbers_of(workdir, *arguments, *setting) == expected


CLOSURES = """
import json, sys
from functools import partial, wraps
from random import Random
import numpy as np
import pyboinc

def plain(seed):
    generator = Random(seed)
    return lambda *_: generator.random()

def nested(seed):
    inner = plain(seed)
    generator = np.random.default_rng(seed)
    @wraps(plain)
    def draw():
        child = generator.bit_generator.seed_seq.spawn(1)[0]
        return [inner(), generator.random(), int(child.generate_state(1)[0])]
    return draw

def default(seed):
    return lambda generator=np.random.RandomState(seed): generator.normal()

def in_partial(seed):
    generator = Random(seed)
    return partial(lambda scale: scale * generator.random(), 2)

def mapped(seed):
    generator = Random(seed)
    return lambda _: generator.random()

if __name__ == "__main__":
    factories = plain, nested, default, in_partial
    found = {"loop": [make(seed)() for make in factories for seed in range(3)]}
    with pyboinc.ProcessPoolExecutor(2, private_files="private" in sys.argv) as pool:
        futures = [pool.submit(make(seed)) for make in factories for seed in range(3)]
        found["own"] = [future.result() for future in futures]
        found["mapped"] = list(pool.map(mapped(1), range(3), buffersize=1))
        found["mapped"] += pool.map(mapped(2), range(3))
    print(json.dumps(found))
"""


@pytest.mark.slow
@pytest.mark.parametrize("setting", [[], ["--keep-generators"]], ids=["reseeded", "kept"])
@pytest.mark.parametrize(("workdir_class", "arguments"), ROUTES.values(), ids=ROUTES)
def test_closures_draw_the_same_numbers_everywhere(tmp_path, workdir_class, arguments, setting):
    found, notes = numbers_of(Workdir(tmp_path / "forks", {"fit.py": CLOSURES}), *setting)
    assert found["own"] == found["loop"]
    assert (len(set(found["mapped"])), notes) == ((2, 0) if setting else (6, 1))
    assert (Random(1).random() in found["mapped"]) == bool(setting)
    workdir = workdir_class(tmp_path / "other", {"fit.py": CLOSURES})
    assert numbers_of(workdir, *arguments, *setting) == (found, notes)


SEED_FROM_OUTSIDE = """
import os, random, pyboinc

def draw(_):
    return generator.random()

if __name__ == "__main__":
    generator = random.Random(os.environ["SEED"])
    with pyboinc.Pool() as pool:
        print(pool.map(draw, range(2)))
"""


@pytest.mark.slow
def test_another_seed_gives_other_numbers_on_hosts(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SEED_FROM_OUTSIDE})
    printed = [run(workdir, "fit.py", SEED=seed).stdout for seed in "112"]
    local = run(workdir, "fit.py", "--fresh", SEED="2", PYBOINC_SERVE="")
    assert printed[0] == printed[1] != printed[2] == local.stdout


@pytest.mark.slow
def test_master_says_that_the_setting_has_no_effect(tmp_path):
    ran = Workdir(tmp_path, calls=1).run("--keep-generators", "--quiet")
    assert "keep_generators (--keep-generators) has no effect" in ran.stderr
