"""Hypothesis strategies for the values that the codec serializes."""

from __future__ import annotations

from datetime import UTC
from typing import Any

import numpy as np
from codec_types import Colour, Data, Flags, Frozen, Named, Plain, Rows, Slots, Table
from hypothesis import strategies as st

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
numbers = st.one_of(st.integers(), st.floats(), st.complex_numbers())
scalars = st.one_of(
    st.none(),
    st.booleans(),
    numbers,
    texts,
    st.binary(max_size=20),
    st.dates(),
    st.datetimes(timezones=st.none() | st.just(UTC)),
    st.timedeltas(),
    st.times(),
    st.decimals(),
    st.fractions(),
    st.uuids(),
    st.sampled_from([Colour.RED, Colour.MIX, *Flags, Flags.R | Flags.X]),
    st.sampled_from([..., range(3), slice(1, None)]),
)
hashables = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(), texts, st.binary(max_size=9)),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3).map(tuple),
        st.frozensets(inner, max_size=3),
        st.builds(Frozen, inner, inner),
        st.builds(Named, inner, inner),
    ),
    max_leaves=8,
)
arrays = st.builds(
    lambda kind, shape, data: (
        np.frombuffer(data.ljust(8 * 12, b"\1")[: 8 * 12], kind).copy().reshape(shape)
    ),
    st.sampled_from(["<i8", ">i8", "<f8", ">f8", "M8[s]", "m8[D]", "u8", "S8"]),
    st.sampled_from([(12,), (3, 4), (2, 3, 2), (1, 12)]),
    st.binary(max_size=96),
)


def containers(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Return a strategy for the containers and instances that hold values drawn from *inner*."""
    return st.one_of(
        st.lists(inner, max_size=5),
        st.lists(inner, max_size=5).map(tuple),
        st.dictionaries(hashables, inner, max_size=5),
        st.sets(hashables, max_size=5),
        st.builds(Plain, inner),
        st.builds(Data, st.integers(), st.lists(inner, max_size=3)),
        st.builds(Slots, inner, inner),
        st.builds(Named, inner, inner),
        st.lists(inner, max_size=3).map(Rows),
        st.dictionaries(texts, inner, max_size=3).map(Table),
        inner.map(lambda part: [part, part, {"again": part}]),
    )


values = st.recursive(st.one_of(scalars, arrays, hashables), containers, max_leaves=25)


kinds = st.sampled_from(["?", "i1", "<i4", ">i8", "u2", "f2", "f4", ">f8", "c8", "S2", "M8[s]"])
shapes = st.sampled_from([(), (), (2,), (1, 3)])


def structured_dtype(parts: list[tuple[Any, Any]], align: bool = False) -> Any:
    """Return a dtype with one field for each (dtype, shape) in *parts*."""
    return np.dtype([(f"f{index}", *part) for index, part in enumerate(parts)], align=align)


fields = st.lists(
    st.tuples(kinds | st.lists(st.tuples(kinds, shapes), max_size=3).map(structured_dtype), shapes),
    min_size=1,
    max_size=4,
)
