"""Inputs drawn at random in both phases: another run would draw others, some of them again."""

import random

from app_types import Input

from pyboinc import pyboinc_call, pyboinc_master

squares = []
drawn = {}


def first_calls():
    drawn["with the inputs"] = random.randrange(10**9)
    for number in random.sample(range(15), 10):
        pyboinc_call("app_slave.py", Input(number))


def second_calls():
    for number in random.sample(range(10**9), 4):
        pyboinc_call("app_slave.py", Input(number))


def handle_result(output):
    squares.append(output.square)


pyboinc_master(first_calls, handle_result)
print("The first answer is", sum(squares), drawn)
pyboinc_master(second_calls, handle_result)
print("The second answer is", sum(squares))
