"""Tests which arguments are sent apart from their calls, and that an altered input runs nothing."""

from __future__ import annotations

import array
import os
import pickle
import tracemalloc
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from multiprocessing import Manager
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
from pools.encoded_calls import decode_on_host, new_encoder
from scipy import sparse

from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.joblib_backend import _as_shared
from pyboinc.pools.function_pickling import Deferred
from pyboinc.pools.remote.program.remote_function import _ArgumentCredentials
from pyboinc.pools.remote.program.separate_values import with_parts
from pyboinc.slave.call_format import PICKLE_MARK
from pyboinc.slave.calls.job_values import UnsignedInput

RESTORED = []


@dataclass
class Model:
    """Needs pickle, as most objects of libraries do."""

    weights: object

    def __setstate__(self, state):
        RESTORED.append(state)
        vars(self).update(state)


@dataclass
class Task:
    model: object
    row: int


@pytest.fixture
def encoder(tmp_path):
    return new_encoder(tmp_path)


def encode(encoder, *arguments):
    return encoder.encode((arguments, {}), "f")


def round_trip(encoder, *arguments):
    return decode_on_host(encoder, encode(encoder, *arguments))


@pytest.mark.parametrize(
    "value",
    [
        Model(1),
        [Model(number) for number in range(40)],
        Task(Model(SimpleNamespace(kind=int)), 3),
        {range(2): Model(np.arange(1000))},
        array.array("d", [1.5]),
        KeyError("name"),
        "\udc80",
        ["\udc80"] * 1000,
        pd.DataFrame({"model": [Model(number) for number in range(600)]}),
        np.arange(300_000.0).reshape(3, -1).T,
        Model([(number,) for number in range(200_000)]),
    ],
    ids=lambda value: type(value).__name__,
)
def test_whatever_pickle_handles_reaches_a_host(encoder, value):
    assert repr(round_trip(encoder, value)) == repr((value,))


@pytest.mark.parametrize(
    "value",
    [
        np.arange(300_000),
        SimpleNamespace(rate=0.5),
        Task([(number,) for number in range(30_000)], 1),
        pd.DataFrame({"kind": pd.Categorical(["a", "b"])}),
        sparse.eye(2000, format="csr"),
        np.random.default_rng(1),
    ],
    ids=lambda value: type(value).__name__,
)
def test_plain_data_needs_no_signature(encoder, value):
    values = with_parts(encode(encoder, value).values).values()
    assert not any(each.is_pickle for each in values)


@pytest.mark.parametrize(
    "shared",
    [np.arange(200_000), Model([*map(str, range(9000)), ()]), [(n,) for n in range(30_000)]],
    ids=["array", "pickle", "nested list"],
)
@pytest.mark.parametrize(
    "wrap",
    [
        lambda shared, row: (shared, Model(row)),
        lambda shared, row: ({"case": (shared, row)},),
        lambda shared, row: (Task(shared, row),),
        lambda shared, row: (partial(max, shared, row),),
    ],
    ids=["argument", "containers", "record", "partial"],
)
def test_calls_share_one_encoding_of_a_large_value(encoder, shared, wrap):
    calls = [encode(encoder, *wrap(shared, row)) for row in range(3)]
    (large,) = {value for call in calls for value in call.values if value.size > 1000}
    assert encoder.is_shared(large)
    assert all(len(call.data) < 1000 for call in calls)


@pytest.mark.parametrize("weights", [[0], [0] * 1000, np.zeros(200_000)], ids=len)
def test_value_that_changes_between_submissions_is_sent_anew(encoder, weights):
    model = Model(weights)
    calls = []
    for number in (1, 2):
        weights[-1] = number
        calls.append(encode(encoder, model))
        encoder.forget_objects()
    assert [decode_on_host(encoder, call)[0].weights[-1] for call in calls] == [1, 2]


@pytest.mark.parametrize("inner", [[1], Model(1), np.zeros(1000)], ids=["list", "pickle", "array"])
def test_objects_are_identical_on_a_host_only_if_they_are_here(encoder, inner):
    equal = pickle.loads(pickle.dumps(inner))
    model, same, again, other = round_trip(encoder, Model(inner), inner, inner, equal)
    assert model.weights is same is again is not other


def test_pickle_has_lambdas_and_paths_like_any_argument(encoder, tmp_path):
    path = tmp_path / "data.csv"
    path.touch()
    call = encode(encoder, Model((lambda: 7, path)))
    function, decoded_path = decode_on_host(encoder, call)[0].weights
    assert (function(), decoded_path, call.files) == (7, path, {str(path)})


@pytest.mark.parametrize("wrap", [np.asarray, Model, pd.DataFrame])
def test_value_beyond_the_size_of_an_input_is_encoded_without_a_copy(encoder, wrap):
    value = wrap(np.zeros((1_000_000, 9)))
    tracemalloc.start()
    try:
        call = encode(encoder, value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < sum(each.size for each in with_parts(call.values).values()) / 4


def test_objects_whose_copy_would_be_wrong_stay_refused(encoder, tmp_path):
    mapped = _as_shared(np.memmap(tmp_path / "out", mode="w+", shape=3))
    with Manager() as manager:
        for shared in (manager.dict(), mapped, os.environ):
            with pytest.raises(EncodeError):
                encode(encoder, Model(shared))


def test_paths_in_a_table_are_translated_one_by_one(encoder, tmp_path):
    paths = [tmp_path / name for name in ("a.csv", "b.csv")]
    for path in paths:
        path.touch()
    column = pd.Series(map(str, paths), dtype=object)
    call = encode(encoder, column)
    assert call.files == set(column) == set(*decode_on_host(encoder, call))


def test_credential_is_found_in_a_large_part_of_a_pickle(encoder):
    error = ValueError("postgres://admin:s3cr3t-Pa55w0rd@db/stars" + " " * 5000)
    credentials = _ArgumentCredentials("f", None)
    credentials.add_call(((), {}), encode(encoder, error).values)
    assert list(credentials.found) == ["an argument of f()"]


def test_unsigned_call_cannot_choose_an_object_to_call(encoder):
    call = encode(encoder, Task(1, 2))
    hostile = pickle.dumps((Task(1, 2), 0, [], (), {}))
    with pytest.raises(UnsignedInput, match="function is not in the archive"):
        decode_on_host(encoder, call._replace(data=hostile))


def test_missing_package_is_not_mistaken_for_bad_data(encoder):
    with pytest.raises(ModuleNotFoundError):
        round_trip(encoder, Deferred(__import__, "no_such_package"))


@pytest.mark.parametrize("is_renamed", [False, True])
def test_pickle_that_was_replaced_on_its_way_does_not_run(encoder, tmp_path, is_renamed):
    call = encode(encoder, Model(1))
    (value,) = call.values
    hostile = PICKLE_MARK + pickle.dumps(Deferred(os.mkdir, str(tmp_path / "ran")))
    name = f"Model-{sha256(hostile).hexdigest()[:32]}" if is_renamed else value.name
    call = call._replace(data=call.data.replace(value.name.encode(), name.encode()))
    with pytest.raises(UnsignedInput, match="altered on its way"):
        decode_on_host(encoder, call, {name: hostile})
    assert not (tmp_path / "ran").exists()


def test_signature_of_a_pickle_also_covers_its_large_parts(encoder):
    call = encode(encoder, Model(bytes(5000)))
    ((part,),) = (value.parts for value in call.values)
    with pytest.raises(UnsignedInput):
        decode_on_host(encoder, call, {part.name: pickle.dumps(b"other")})


def test_unsigned_call_cannot_run_setstate_of_a_class_in_the_archive(encoder):
    call = encode(encoder, Model(1))
    hostile = pickle.dumps((None, 0, [], (Model(2),), {}))
    RESTORED.clear()
    with pytest.raises(RejectedResult, match="__setstate__"):
        decode_on_host(encoder, call._replace(data=hostile))
    assert not RESTORED
