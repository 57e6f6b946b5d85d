"""Tests generated and mutated pandas objects, and those of other versions of pandas.

The quick tests are in ``test_tables.py``.
"""

from __future__ import annotations

import base64
import gzip
import json
import os
import random
import subprocess
import sys
from itertools import pairwise
from typing import Any

import codec_hostile
import codec_tables
import numpy as np
import pandas as pd
import pytest
from codec_arrays import opcodes
from codec_forgeries import TWO_ZEROS, Call, dumps_unchecked, is_rejected
from codec_tables import same
from codec_watch import CLASSES
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import pandas as pandas_strategies
from source import DATA, IMPORT_PATH

from pyboinc import bitwise
from pyboinc.codec import (
    Budget,
    RejectedResult,
    decode,
    encode,
    same_value,
    tables,
)
from pyboinc.reuse.known_jobs import key_of_value

VALUES = codec_tables.values()
STORED_PICKLES = json.loads(gzip.decompress((DATA / "tables.json.gz").read_bytes()))
"""(pandas version, name of the value, base64 pickle), written by pandas 1.5 to 3.1."""

pytestmark = pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")


def test_two_encodings_of_value_compare_equal() -> None:
    values = list(VALUES.values())
    data = encode(values)
    copy = decode(data, CLASSES)
    encoded_again = encode(copy)

    assert encoded_again != data and same_value(data, encoded_again, CLASSES)
    assert key_of_value(copy) == key_of_value(decode(encoded_again, CLASSES))
    assert bitwise(VALUES["summary"], VALUES["summary"].copy())


def test_all_different_values_differ() -> None:
    encoded = [(name, encode(value)) for name, value in VALUES.items()]
    for (name, data), (other_name, other) in pairwise(encoded):
        assert not same_value(data, other, CLASSES), (name, other_name)
    keys = {key_of_value(decode(data, CLASSES)) for _, data in encoded}
    assert len(keys) == len(VALUES)


def test_tables_from_other_pandas_versions_are_read() -> None:
    for version, name, data in STORED_PICKLES:
        decoded = decode(base64.b64decode(data), CLASSES)
        value = VALUES[name]
        assert type(decoded) is type(value), (version, name)
        if isinstance(value, pd.DataFrame):
            assert decoded.shape == value.shape and list(decoded.columns) == list(value.columns)
        if isinstance(value, pd.DataFrame | pd.Series):
            assert np.array_equal(decoded.isna(), value.isna()), (version, name)
            contents = [table.astype(str).to_numpy().tolist() for table in (decoded, value)]
            assert contents[0] == contents[1], (version, name)
        elif not isinstance(value, list):
            assert list(decoded) == list(value) if hasattr(value, "__iter__") else decoded == value
    assert len({version for version, _, _ in STORED_PICKLES}) >= 3


# ---- generated tables ----------------------------------------------------------------

CELLS = {
    "int64": st.integers(-(2**63), 2**63 - 1),
    "float64": st.floats(),
    "bool": st.booleans(),
    "datetime64[ns]": st.integers(-(2**62), 2**62).map(pd.Timestamp),
    "object": st.none() | st.text(st.characters(exclude_categories=["Cs"])) | st.integers(),
}
COLUMNS = [
    pandas_strategies.column(kind, st.just(0) | cells, dtype=kind) for kind, cells in CELLS.items()
]
FRAMES = st.lists(st.sampled_from(COLUMNS), unique_by=lambda column: column.name).flatmap(
    lambda columns: pandas_strategies.data_frames(
        columns, index=pandas_strategies.range_indexes(max_size=4)
    )
)


@settings(max_examples=15, deadline=None)
@given(FRAMES)
def test_arbitrary_tables_round_trip(table: Any) -> None:
    data = encode(table)

    assert same(table, decode(data, CLASSES))
    assert same_value(data, encode(decode(data, CLASSES)), CLASSES)


# ---- hostile bytes ------------------------------------------------------------------------


def test_mutated_tables_decode_or_are_rejected(seed: int) -> None:
    rng = random.Random(seed)
    pickles = [encode(value) for value in VALUES.values()]
    split_pickles = [opcodes(data) for data in pickles if len(data) < 3_000]
    accepted = 0
    for _ in range(250):
        pieces = list(rng.choice(split_pickles))
        for _ in range(rng.randrange(1, 3)):
            position = rng.randrange(len(pieces))
            other = rng.choice(rng.choice(split_pickles))
            pieces[position : position + 1] = rng.choice(
                [[], [other], pieces[position : position + 9]]
            )
        accepted += not is_rejected(codec_hostile.pickled(*pieces))
        data = bytearray(rng.choice(pickles))
        data[rng.randrange(2, len(data))] = rng.randrange(256)
        accepted += not is_rejected(bytes(data))
    # Some mutants must still decode, or the mutations would test only the first checks.
    assert accepted > 8


def test_the_budget_counts_texts_and_copies() -> None:
    """``Budget(bytes=...)`` also limits the strings and the copies that decoding creates."""
    strings = pd.Series(["a"] * 2_000)
    assert len(decode(encode(strings), CLASSES, Budget(bytes=200_000))) == 2_000
    with pytest.raises(RejectedResult, match="of copies"):
        decode(encode(strings), CLASSES, Budget(bytes=100_000))
    numbers = np.zeros(10_000)
    repeated_series = [
        Call(tables.make_series, (numbers, pd.RangeIndex(10_000), None, ())) for _ in range(9)
    ]
    assert len(decode(dumps_unchecked(repeated_series[:2]), CLASSES, Budget(bytes=200_000))) == 2
    with pytest.raises(RejectedResult, match="of copies"):
        decode(dumps_unchecked(repeated_series), CLASSES, Budget(bytes=200_000))
    unsorted = pd.Index(np.arange(90_000)[::-1])
    for call in (
        Call(tables.make_categorical, (TWO_ZEROS, unsorted, False)),
        Call(tables.make_multi_index, ((unsorted,), (TWO_ZEROS,), (None,))),
    ):
        with pytest.raises(RejectedResult, match="90000 unsorted categories or labels"):
            decode(dumps_unchecked(call), CLASSES)
    text = pd.Series(pd.Categorical(["b"], [str(n) for n in range(90_000, 0, -1)] + ["b"]))
    assert same(text, decode(encode(text), CLASSES))


# ---- what cannot be sent ---------------------------------------------------------------------


def test_pandas_is_imported_only_for_pandas_values() -> None:
    """This also checks that a process with another hash seed writes the same bytes."""
    program = (
        "import sys, numpy as np; from pyboinc.codec import decode, encode, Registry\n"
        "decode(encode([1, np.zeros(2, 'i4,O')]), Registry({}))\n"
        "assert 'pandas' not in sys.modules\n"
        "import codec_tables; sys.stdout.buffer.write(encode(codec_tables.values()))"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "random", "PYTHONPATH": IMPORT_PATH}
    command = [sys.executable, "-W", "ignore", "-c", program]
    output = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout

    assert output == encode(codec_tables.values())
