"""Tests which random generators are reseeded, and that calls draw the same numbers everywhere."""

from collections import Counter
from functools import partial
from mmap import mmap
from random import Random
from threading import Lock

import pytest

from pyboinc.pools.local.call_pickler import CallPickler
from pyboinc.pools.local.shared_generators import SharedGenerators
from pyboinc.pools.value_store import ValueStore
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
    assert generators.receive([SHARED, A]).identity != f"['{seed}', '{other}'] True".encode()


def test_only_a_shared_generator_is_worth_a_note():
    generators = SharedGenerators(work, Streams({}), keeps_generators=False)
    generator = Random()
    generators.receive([generator])
    assert not generators.has_reseeded
    generators.receive([generator])
    assert generators.has_reseeded
