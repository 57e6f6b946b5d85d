"""Tests which changes to a program's variables count as an effect of a pool's call."""

from __future__ import annotations

import pytest
from pyboinc_simulator.campaign.masters.worker_variables import WorkerVariables

PROGRAM = """
import collections, functools, pathlib, random, types
import numpy

count = 0.5
seen = []
many = list(range(1000))
by_name = collections.defaultdict(list, a=[])
histogram = numpy.zeros(10)
settings = types.SimpleNamespace(scale=1)
generator = numpy.random.default_rng(1)
dice = random.Random(1)
path = pathlib.Path("data")

class Model:
    created = 0

    def __init__(self):
        self.steps = 0

model = Model()

def remember(x, memory={}):
    memory[x] = x

def make_counter():
    count = 0
    def counter():
        nonlocal count
        count += 1
    return counter

counter = make_counter()

@functools.cache
def square(x):
    return x * x
"""

CHANGES = [
    "count += 1; count += 1",
    "new = 1",
    "seen.append(1)",
    "many.append(1)",
    "by_name['a'].append(1)",
    "histogram[3] += 1",
    "settings.scale = 2",
    "Model.created += 1",
    "model.steps += 1",
    "remember(1)",
    "remember.calls = 1",
    "counter()",
]

HARMLESS = [
    "square(3)",
    "generator.random(); dice.gauss()",
    "str(path); hash(path)",
    "vars(model)",
    "import copy; copy.copy(model)",
    "seen.append(1); seen.pop()",
]


@pytest.mark.parametrize("statement", CHANGES + HARMLESS)
def test_own_state_changes_only_with_what_the_program_keeps(statement: str) -> None:
    namespace = {"__name__": "__main__"}
    exec(PROGRAM, namespace)
    variables = WorkerVariables()
    before = variables.own_state(None, [namespace])
    exec(statement, namespace)
    assert (variables.own_state(None, [namespace]) != before) == (statement in CHANGES)
