"""Inputs drawn at random, without a seed: only the first run knows them."""

import random

import numpy
from app_types import Input, Place, Shape

from pyboinc import pyboinc_call, pyboinc_master

numbers = []


def make_calls():
    for shape in (Shape.LINE, Shape.RING) * 4:
        number = random.randrange(10**12)
        values = numpy.arange(6.0) + number
        work = Input(number, shape, Place("Bern", 540.5), values, {"a": (1, None)})
        pyboinc_call("app_slave.py", work)


def handle_result(output, job):
    assert output.number == job.input.number
    assert output.place == job.input.place
    assert output.total == job.input.values.sum()
    assert sorted(output.values) == sorted(job.input.values * 2)
    numbers.append(output.number)


pyboinc_master(make_calls, handle_result)
print("The answer is", sum(numbers))
