"""Tests which variables count as rebound after a script's import."""

from __future__ import annotations

import os

import pytest

from pyboinc.pools.remote.program.assignments import Assignments

MAIN = "if __name__ == '__main__':"


class Instrument:
    pass


@pytest.mark.parametrize(
    ("source", "rebound"),
    [
        ("ROOT = os.ROOT = Instrument.root = 1", set()),
        ("ROOT = 0\ndef f(self):\n    ROOT = self.root = 1", set()),
        (f"ROOT = 0\n{MAIN} ROOT = pool = 1", {f"{__name__}.ROOT"}),
        ("ROOT = B = 0\ndef f():\n    global ROOT, B\n    ROOT = B", {f"{__name__}.ROOT"}),
        (f"{MAIN} os.path.ROOT = 1", {f"{os.__name__}.path.ROOT"}),
        ("def f(): Instrument.root = 1", {f"{__name__}.Instrument.root"}),
    ],
)
def test_only_functions_and_the_main_block_rebind_variables(source: str, rebound: set[str]) -> None:
    assert Assignments({__name__: source.encode()}).rebound() == rebound
