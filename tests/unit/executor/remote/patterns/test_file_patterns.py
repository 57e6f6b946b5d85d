"""Tests the patterns that are derived from the files of a few calls."""

from __future__ import annotations

import pytest

from pyboinc.executor.remote.patterns.file_patterns import derive_patterns


@pytest.mark.parametrize(
    ("calls", "patterns"),
    [
        (["out/1.png", "out/8.png"], ["out/[0-9]*.png"]),
        (["run_0.5.h5", "run_12.25.h5"], ["run_[0-9]*.h5"]),
        (["fit_iron_1.csv", "fit_zinc_2.csv"], ["fit_*.csv"]),
        (["runs/a/log.txt", "runs/b/log.txt"], ["runs/*/log.txt"]),
        (
            ["../res/a.npz ../res/a.png", "../res/b.npz ../res/b.png"],
            ["../res/*.npz", "../res/*.png"],
        ),
        (["all.csv 1.txt", "all.csv 2.txt"], ["[0-9]*.txt", "all.csv"]),
        (["data2/set7.csv"], ["data2/set[0-9]*.csv"]),
        (["a.csv", "b.png"], ["a.csv", "b.png"]),
        (["a.csv", "../b.csv"], ["../b.csv", "a.csv"]),
        (["x[a].txt", "x[a].txt"], ["x[[]a].txt"]),
        (["", ""], []),
    ],
)
def test_only_what_differs_between_calls_becomes_a_wildcard(calls, patterns):
    assert derive_patterns(set(names.split()) for names in calls) == patterns


def test_call_with_very_many_names_gets_a_pattern_for_each_directory_and_suffix():
    names = {f"words/{first}{second}.txt" for first in "abcdefghijk" for second in "abcdefghijk"}
    assert derive_patterns([names]) == ["words/*.txt"]
