"""Has a bug: its answer depends on the order in which the results arrive."""

from pyboinc import pyboinc_call, pyboinc_master

squares = []


def make_calls():
    for number in range(1, 5):
        pyboinc_call("app_slave.py", number)


pyboinc_master(make_calls, squares.append)
print("The answer is", squares[0] - squares[-1])
