"""A search: each handled result leads to the next guess, until there is none better."""

from app_types import Input

from pyboinc import pyboinc_call, pyboinc_master

best = []


def make_calls():
    for start in (100, 200, 300):
        pyboinc_call("app_slave.py", Input(start))


def handle_result(output, job):
    if job.input.number % 100 < 3:
        pyboinc_call("app_slave.py", Input(job.input.number + 1))
    else:
        best.append(output.square)


pyboinc_master(make_calls, handle_result)
print("The answer is", sum(best))
