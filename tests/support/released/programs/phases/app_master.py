"""Two batches of calls, the second made of the first one's answer."""

from app_types import Input

from pyboinc import pyboinc_call, pyboinc_master

squares = []


def first_calls():
    for number in range(4):
        pyboinc_call("app_slave.py", Input(number))


def second_calls():
    for number in range(sum(squares), sum(squares) + 4):
        pyboinc_call("app_slave.py", Input(number))


def handle_result(output):
    squares.append(output.square)


pyboinc_master(first_calls, handle_result)
print("The first answer is", sum(squares))
pyboinc_master(second_calls, handle_result)
print("The second answer is", sum(squares))
