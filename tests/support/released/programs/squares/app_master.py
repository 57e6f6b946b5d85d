from app_types import Input

from pyboinc import pyboinc_call, pyboinc_master

squares = []


def make_calls():
    for number in range(12):
        pyboinc_call("app_slave.py", Input(number))


def handle_result(output):
    squares.append(output.square)


pyboinc_master(make_calls, handle_result)
print("The answer is", sum(squares))
