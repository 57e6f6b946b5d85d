"""Tests which files a host's searches would have found on the user's computer."""

import pytest

from pyboinc.shipping.analysis.missed_files import find_missed_files


@pytest.mark.parametrize(
    ("pattern", "missed"),
    [
        ("data/*.csv", ["data/b.csv"]),
        ("data/*", ["data/b.csv", "data/deep"]),
        ("**/c.csv", ["data/deep/c.csv"]),
        ("*.py", []),
        ("../*", []),
        ("/*", []),
        ("**/" * 50 + "nothing", []),
        ("*/" * 50 + "nothing", []),
        ("\0/*", []),
    ],
)
def test_missed_files_are_the_unsent_matches_in_the_directory(tmp_path, pattern, missed):
    job = tmp_path / "job [1]"
    (job / "data/deep").mkdir(parents=True)
    for name in ("data/a.csv", "data/b.csv", "data/.hidden", "data/deep/c.csv", "fit.py", "../x"):
        (job / name).touch()
    if "nothing" in pattern:
        for name in ("loop", "other loop"):
            (job / name).symlink_to(".")
    assert find_missed_files([str(job)], [pattern], ["data/a.csv"], lambda path: True) == missed
