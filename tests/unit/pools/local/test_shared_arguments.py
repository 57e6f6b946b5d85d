"""Tests that local calls share their large arguments, without a change to values or keys."""

import tracemalloc
from collections import Counter
from functools import partial
from hashlib import sha256
from unittest.mock import Mock

import numpy
import pytest

from pyboinc.errors import EncodeError
from pyboinc.master.outdated_results import _parts_named_by
from pyboinc.pools.local.call_pickler import CallPickler
from pyboinc.pools.local.shared_generators import SharedGenerators
from pyboinc.pools.pickles import loads
from pyboinc.pools.value_store import LARGE_VALUE_BYTES, ValueStore
from pyboinc.reuse.keys import array_memory
from pyboinc.reuse.keys.function_keys import function_dependencies
from pyboinc.slave.random_streams import Streams

ITEMS = LARGE_VALUE_BYTES // 8


def work(*arguments):
    return arguments


def new_pickler(directory, function=work):
    dependencies = function_dependencies(function)
    generators = SharedGenerators(function, Streams({}), keeps_generators=False)
    return CallPickler(function, dependencies, ValueStore(directory), Counter(), generators)


def submit(pickler, rows, function=work):
    with array_memory.submission():
        return pickler.pickle_calls(function, [(row, {}) for row in rows])


def arguments_of(call):
    return loads(call.content)[1]


def test_array_is_hashed_again_only_if_changed(tmp_path, monkeypatch):
    monkeypatch.setattr(array_memory, "sha256", hasher := Mock(wraps=sha256))
    array = numpy.zeros(ITEMS)
    pickler = new_pickler(tmp_path)
    first, _ = submit(pickler, [(array, 0), ([array], 1)])
    submit(pickler, [(array, 2)])
    submit(pickler, [(3,)], partial(work, array))
    assert hasher.call_count == 1

    array[-1] = 1
    (changed,) = submit(pickler, [(array, 4)])
    assert changed.key == submit(new_pickler(tmp_path), [(array.copy(), 4)])[0].key
    arguments_of(first)[0][-1] = 2
    assert [arguments_of(call)[0][-1] for call in (first, changed)] == [0, 1]


def test_hash_of_strided_array_is_that_of_earlier_releases():
    array = numpy.arange(2 * ITEMS).reshape(4, -1).T[::2]
    expected = sha256(repr((array.dtype.descr, array.shape)).encode() + array.tobytes())
    assert array_memory.hash_of_array(array) == expected.digest()


@pytest.mark.parametrize(
    "value",
    [[0.5] * 20_000, bytes(200_000), [bytes(200_000), {"a", "b"}]],
    ids=["list", "bytes", "set"],
)
def test_shared_object_is_saved_once_under_the_usual_keys(tmp_path, value):
    rows = [(number, value) for number in (1, 2, 3, 1000)]
    calls = submit(new_pickler(tmp_path), rows)
    assert calls[-1].key == submit(new_pickler(tmp_path), rows[-1:])[0].key
    assert arguments_of(calls[-1]) == rows[-1]
    assert len(calls[-1].content) < 1000
    assert len(list(tmp_path.glob("?" * 64))) == 1


def test_argument_stays_part_of_a_shared_object(tmp_path):
    nodes = [[bytes(200_000)], []]
    for call in submit(new_pickler(tmp_path), [(nodes, nodes[n], n) for n in (0, 0, 1)]):
        copies, node, index = arguments_of(call)
        assert node is copies[index]


def test_cleaning_knows_the_arrays_of_a_saved_function(tmp_path):
    (call,) = submit(new_pickler(tmp_path / "parts"), [()], partial(work, numpy.zeros(2 * ITEMS)))
    directory = Mock(state=tmp_path, spool=Mock(data=lambda job: call.content))
    assert len(_parts_named_by(directory, [Mock()], {}, {})) == 2


def test_strided_array_is_never_copied_whole(tmp_path):
    array = numpy.zeros(16 * ITEMS)[::2]
    function_dependencies(partial(work, array[:1]))  # so that its imports are not measured
    tracemalloc.start()
    submit(new_pickler(tmp_path, partial(work, array)), [(array,)], partial(work, array, 1))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < array.nbytes / 2


def test_array_above_the_limit_is_not_read(tmp_path):
    array = numpy.broadcast_to(0.0, 10**12)
    pickler = new_pickler(tmp_path)
    for call in submit(pickler, [(array,)]) + submit(pickler, [()], partial(work, array)):
        assert isinstance(call.future.exception(), EncodeError)
