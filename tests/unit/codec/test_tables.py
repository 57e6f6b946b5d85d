"""Tests of sending pandas objects: they round-trip, and forged ones are rejected safely.

`tables` has a ``make_...`` function for each pandas type, which a pickle calls.  A *trap* is an
object of `codec_traps` that records any call of its methods.
"""

from __future__ import annotations

import pickle
import re
import sys
import threading
from types import SimpleNamespace
from typing import Any

import codec_hostile
import codec_tables
import codec_traps
import numpy as np
import pandas as pd
import pytest
from codec_forgeries import TWO_ZEROS, Call, dumps_unchecked, is_rejected
from codec_tables import same
from codec_types import Plain
from codec_watch import CLASSES

from pyboinc import close_to
from pyboinc.codec import (
    EncodeError,
    RejectedResult,
    decode,
    encode,
    same_value,
    table_checks,
    table_reducers,
    tables,
)

VALUES = codec_tables.values()

pytestmark = pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")


@pytest.mark.parametrize("name", VALUES)
def test_every_table_type_round_trips(name: str) -> None:
    value = VALUES[name]
    data = encode(Plain(value))
    decoded = decode(data, CLASSES).value

    assert same(value, decoded)
    assert same(value, pickle.loads(data).value)
    assert close_to()(value, decoded)


@pytest.mark.parametrize(
    ("change", "agrees"),
    [
        (lambda table: table.assign(b=table["b"] + 1e-12), True),
        (lambda table: table.assign(b=table["b"] + 1e-3), False),
        (lambda table: table.assign(a=table["a"] + 1), False),
        (lambda table: table.assign(c=["x", "z"]), False),
        (lambda table: table.rename(columns={"a": "d"}), False),
        (lambda table: table.set_axis([5, 6]), False),
        (lambda table: table[["b", "a", "c"]], False),
    ],
)
def test_numbers_in_tables_agree_within_the_tolerance(change: Any, agrees: bool) -> None:
    table = pd.DataFrame({"a": [1, 2], "b": [1.0, np.nan], "c": ["x", "y"]})

    assert close_to()([table], [change(table)]) == agrees
    assert not same_value(encode(table), encode(change(table)), CLASSES)


@pytest.mark.parametrize("column", VALUES["table"])
def test_dtype_of_every_column_round_trips(column: str) -> None:
    dtypes = VALUES["table"][[column]].dtypes
    data = encode(dtypes)
    decoded = decode(data, CLASSES)

    assert (type(decoded[column]), decoded[column]) == (type(dtypes[column]), dtypes[column])
    assert same_value(data, encode(decoded), CLASSES)
    assert not same_value(data, encode(pd.Series({column: pd.Int16Dtype()})), CLASSES)


# ---- hostile bytes ------------------------------------------------------------------------


DAY = np.datetime64("2024-01-01", "s")
LABELS = pd.RangeIndex(2)
VALID_ARGUMENTS: dict[Any, tuple[Any, ...]] = {
    tables.make_string_array: ("object", "ab", np.ones(2, "i4")),
    tables.make_nullable_array: (np.zeros(2), np.zeros(2, "?")),
    tables.make_numpy_backed_array: (np.zeros(2),),
    tables.make_datetime_array: (np.array([DAY, DAY]), "Europe/Berlin"),
    tables.make_categorical: (TWO_ZEROS, pd.Index(["a", "b"]), False),
    tables.make_period_array: (np.zeros(2, "i8"), "M"),
    tables.make_interval_array: (LABELS, LABELS, "left"),
    tables.make_index: (np.array(["a", (1, 2)], object), "name", None),
    tables.make_range_index: (0, 4, 2, None),
    tables.make_multi_index: ((LABELS,), (TWO_ZEROS,), ("x",)),
    tables.make_series: (np.zeros(2), LABELS, "x", (("unit", "K"),)),
    tables.make_data_frame: (((TWO_ZEROS[:1], np.zeros((1, 2))),), LABELS, pd.Index(["a"]), ()),
    tables.make_timestamp: (DAY, None),
    tables.make_timedelta: (np.timedelta64(1, "s"),),
    tables.make_period: (1, "M"),
    tables.make_interval: (1, 2.5, "left"),
    tables.make_missing_value: ("NaT",),
    tables.make_dtype: (pd.array([], "Int64"),),
}


def hostile_arguments() -> list[Any]:
    """Return invalid arguments, including objects that record any call of their methods."""
    trap = object.__new__(codec_traps.Trap)
    keyed = object.__new__(codec_traps.Keyed)
    array_of_traps = np.array([trap, trap], object)
    plain_values = [
        None,
        True,
        -1,
        2**70,
        0.5,
        "",
        "x/../y",
        "\0",
        b"a",
        [],
        {},
        (),
        ((),),
        [1],
        (1, 2),
    ]
    arrays = [
        np.zeros((2, 2)),
        np.zeros(3),
        np.ones(2, "i8") * 2**62,
        -TWO_ZEROS - 5,
        TWO_ZEROS + 9,
        array_of_traps,
    ]
    return [*plain_values, *arrays, trap, keyed, (trap,), pd.Series([1]), pd.NaT, pd.Index([1, 1])]


@pytest.mark.parametrize("function", VALID_ARGUMENTS, ids=lambda builder: builder.__name__)
def test_each_table_argument_is_validated(function: Any) -> None:
    valid = VALID_ARGUMENTS[function]
    assert {(tables.__name__, builder.__name__) for builder in VALID_ARGUMENTS} == set(
        tables.CONSTRUCTORS
    )
    assert not is_rejected(dumps_unchecked(Call(function, valid)))
    assert is_rejected(dumps_unchecked(Call(function, ()))) and is_rejected(
        dumps_unchecked(Call(function, (*valid, 1)))
    )
    for index in range(len(valid)):
        rejections = [
            is_rejected(
                dumps_unchecked(Call(function, (*valid[:index], other, *valid[index + 1 :])))
            )
            for other in hostile_arguments()
        ]
        assert any(rejections), index


def test_table_contents_are_validated() -> None:
    """The string "here" is replaced in the pickle by a class, which is not a valid value."""
    name = codec_hostile.name("collections", "Counter")
    data = dumps_unchecked(pd.DataFrame({"a": [["here"], 2]})).replace(b"\x8c\x04here\x94", name)
    with pytest.raises(RejectedResult, match=r"the bare name collections\.Counter"):
        decode(data, CLASSES)

    value: Any = 1
    for _ in range(150):
        value = pd.Series([value, None], dtype=object)
    with pytest.raises(RejectedResult, match="nested more than 200 deep"):
        decode(dumps_unchecked(value), CLASSES)


# ---- what cannot be sent ---------------------------------------------------------------------


class MyTable(pd.DataFrame):
    """A user-defined subclass of DataFrame."""


LOCK = threading.Lock()
REFUSED = {
    "subclass": (
        MyTable({"a": [1]}),
        (
            "input: test_tables.MyTable is a subclass of pandas.DataFrame: "
            "send pandas.DataFrame(value)"
        ),
    ),
    "cell": (
        pd.DataFrame({"a": [1, 2], "b": [1, LOCK]}),
        (
            "input['b'][1]: cannot pickle '_thread.lock' object; "
            "each job has a process of its own: leave it out, or make it where it is used"
        ),
    ),
    "label": (
        pd.Series([1], [(re.compile("x"),)], dtype="i8"),
        "input.index[0][0]: re.Pattern is not one of your own classes; send the pattern's text",
    ),
    "sparse": (
        pd.DataFrame({"a": pd.arrays.SparseArray([0, 1])}),
        (
            "input['a']: pandas.arrays.SparseArray is not one of your own classes; "
            "send what its to_numpy() returns"
        ),
    ),
    "dtype without details": (
        pd.CategoricalDtype(),
        (
            "input: cannot be pickled: Refusal: the dtype category is incomplete; "
            "send the plain data that it consists of, and create it where it is used"
        ),
    ),
    "grouped": (
        pd.Series([1]).groupby([1]),
        (
            "input: pandas.api.typing.SeriesGroupBy is not one of your own classes; "
            "send the plain data that it consists of, and create it where it is used"
        ),
    ),
}


@pytest.mark.parametrize("name", REFUSED)
def test_unserializable_table_content_is_reported(name: str) -> None:
    value, message = REFUSED[name]
    with pytest.raises(EncodeError) as caught:
        encode(value, "input")
    assert str(caught.value) == message


def test_plain_pandas_pickle_is_rejected_with_advice() -> None:
    for value in (VALUES["table"], VALUES["levels"]):
        with pytest.raises(RejectedResult, match="return it with pyboinc_return_output"):
            decode(pickle.dumps(value), CLASSES)


def test_table_without_pandas_is_rejected_with_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    data = encode(VALUES["column"])
    table_checks.import_pandas.cache_clear()
    monkeypatch.setitem(sys.modules, "pandas", None)

    with pytest.raises(RejectedResult, match="pandas is not installed here; install it, or send"):
        decode(data, CLASSES)
    assert decode(encode(Plain([1, np.arange(3)])), CLASSES).value[0] == 1


def test_pytz_zone_is_sent_by_name() -> None:
    """pandas 2 uses pytz, whose zones have their name in ``zone``."""
    assert table_reducers._portable_zone(SimpleNamespace(zone="Europe/Berlin")) == "Europe/Berlin"
