"""Tests that a pool's calls find the user's output directories on their hosts."""

import pytest
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc.pools.remote.packing.output_directories import find_output_directories


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("out/", {"out", "out/bad", "out/bad/deep"}),
        ("out/*.png", {"out"}),
        ("out/**/*.png", {"out", "out/bad", "out/bad/deep"}),
        ("run_*/a.txt", {"run_1"}),
        ("linked/a.txt", {"linked"}),
        ("l*/a.txt", set()),
        ("**/*.png", set()),
        ("missing/", set()),
    ],
)
def test_only_directories_that_a_pattern_leads_to_are_found(tmp_path, pattern, expected):
    for name in ("out/bad/deep", "out/.hidden", "out/full/empty", "run_1", "run_2", "private"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("out/full/a.txt", "run_2/a.txt"):  # an empty copy of these would mislead a call
        (tmp_path / name).touch()
    (tmp_path / "linked").symlink_to("private")
    found = find_output_directories([str(tmp_path)], [pattern])
    assert set(found) == {str(tmp_path / name) for name in expected}


ROUNDS = """
import os, shutil
from pyboinc import Pool

def search(round, number):
    os.mkdir(f"out/own{number}")
    open(f"out/own{number}/{round}", "w").close()
    if number == 1:
        os.system(f"echo hit > out/{round}/hit.txt")

if __name__ == "__main__":
    with Pool(outputs=["out/"]) as pool:
        for round in "ab":
            shutil.rmtree("out", ignore_errors=True)
            os.makedirs(f"out/{round}")
            pool.starmap(search, [(round, number) for number in range(3)])
            print(os.listdir(f"out/{round}"))
"""


def test_call_finds_the_directories_of_its_round(tmp_path):
    assert run(Workdir(tmp_path, {"fit.py": ROUNDS}), "fit.py").stdout == "['hit.txt']\n" * 2
