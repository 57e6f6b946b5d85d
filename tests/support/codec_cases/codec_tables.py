"""Every kind of pandas value that may be sent, and a comparison for them.

`tests/data/make_tables.py` encodes these values under other versions of pandas, so that the tests
can check that this version reads them.
"""

from __future__ import annotations

import datetime

import numpy as np
import pandas as pd

DAYS = pd.date_range("2024-01-01", periods=4, freq="D")
EAST = datetime.timezone(datetime.timedelta(hours=5))


def table():
    """Return a DataFrame with a column of each supported dtype."""
    return pd.DataFrame(
        {
            "integers": [1, 2, 3, 4],
            "floats": [1.5, np.nan, 2, 3],
            "small": np.arange(4, dtype="f4"),
            "truth": [True, False, True, False],
            "text": ["a", "ü", None, "€x"],
            "days": DAYS,
            "berlin": DAYS.tz_localize("Europe/Berlin"),
            "utc": DAYS.tz_localize("UTC"),
            "east": DAYS.tz_localize(EAST),
            "lengths": pd.to_timedelta([1, 2, 3, 4], unit="s"),
            "categories": pd.Categorical(["x", "y", None, "x"]),
            "ordered": pd.Categorical(["x", "y", None, "x"], ["y", "x"], ordered=True),
            "Int64": pd.array([1, None, 3, 4], "Int64"),
            "UInt8": pd.array([1, None, 3, 4], "UInt8"),
            "Float64": pd.array([1.5, None, 3, 4], "Float64"),
            "boolean": pd.array([True, None, False, True], "boolean"),
            "string": pd.array(["a", None, "", "d"], "string"),
            "objects": np.array([1, "a", None, datetime.datetime(2024, 1, 1)], object),
            "times": np.array([DAYS[0], pd.NaT, pd.Timedelta("1s"), pd.NA], object),
            "months": pd.period_range("2024-01", periods=4, freq="M"),
            "cut": pd.cut([1, 2, 3, 4], 2),
        }
    )


def values():
    """Return the sample values by name.  Each must be the `same` after a round trip."""
    full_table = table()
    numbers = full_table[["integers", "floats"]]
    with_attrs = numbers.copy()
    with_attrs.attrs = {"unit": "K", "runs": [1, 2]}
    return {
        "table": full_table,
        "no columns or rows": pd.DataFrame(),
        "no rows": full_table[:0],
        "no columns": full_table[[]],
        "some rows": numbers[1:3],
        "wide": pd.DataFrame(np.arange(12.0).reshape(3, 4), [5, 3, 1], list("abcd")),
        "numbered columns": pd.DataFrame(np.eye(3)),
        "columns of one name": pd.concat([full_table[["integers", "text"]]] * 2, axis=1),
        "named axes": numbers.rename_axis("row").rename_axis("column", axis=1),
        "notes": with_attrs,
        "several levels": full_table.set_index(["integers", "days"])[["floats", "text"]],
        "summary": numbers.describe(),
        "pivot": full_table.pivot_table("floats", "truth", "categories", observed=True),
        "groups": full_table.groupby(["truth", "categories"], observed=True)["integers"].sum(),
        "column": full_table["floats"],
        "column of text": full_table["text"],
        "column of lists": pd.Series([[1, 2], {"a": 1}, (3,)], dtype=object),
        "column with a pair for a name": pd.Series([1.0], name=("a", 1)),
        "by day": pd.Series(range(4), DAYS),
        "by month": pd.Series(range(4), full_table["months"]),
        "by interval": pd.Series([1, 2], pd.IntervalIndex.from_breaks([0, 1, 2])),
        "steps": pd.RangeIndex(3, 9, 2, name="k"),
        "levels": pd.MultiIndex.from_product([["a", "b"], [1, 2]], names=["x", None]),
        "index of objects": pd.Index([1, "a", None], dtype=object),
        "index of text": pd.Index(["a", "b"]),
        "index of durations": pd.timedelta_range("1s", periods=3),
        "index of categories": pd.CategoricalIndex(["a", "b", "a"]),
        "arrays": [full_table[name].array for name in full_table],
        "moments": [DAYS[0], pd.Timestamp("2024-01-01 12:00", tz="Europe/Berlin")],
        "a nanosecond": pd.Timestamp("2024-01-01 12:00:00.123456789"),
        "single values": [pd.Timedelta("3s"), pd.Period("2024-02", "M"), pd.Interval(0, 1.5)],
        "missing": [pd.NA, pd.NaT],
        "keys": {DAYS[0]: 1, pd.Period("2024-02", "M"): 2},
    }


def same(a, b):
    """Whether *a* and *b* have the same type, dtypes, names, labels and contents."""
    if type(a) is not type(b):
        return False
    if isinstance(a, pd.DataFrame):
        columns = all(same(a.iloc[:, n], b.iloc[:, n]) for n in range(len(a.columns)))
        return same(a.columns, b.columns) and same(a.index, b.index) and columns
    if isinstance(a, pd.Series):
        names = (a.name, a.attrs) == (b.name, b.attrs)
        return names and same(a.index, b.index) and same(a.array, b.array)
    if isinstance(a, pd.MultiIndex):
        return a.names == b.names and a.equals(b) and all(map(same, a.levels, b.levels))
    if isinstance(a, pd.Index):
        freq = getattr(a, "freq", None) == getattr(b, "freq", None)
        return freq and a.name == b.name and same(a.array, b.array)
    if isinstance(a, (list, tuple)):
        return len(a) == len(b) and all(map(same, a, b))
    if hasattr(a, "dtype"):
        return a.dtype == b.dtype and same(a.tolist(), b.tolist())
    return a is b or (a != a and b != b) or bool(a == b)
