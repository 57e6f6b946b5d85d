import json
import os

from pyboinc import pyboinc_call, pyboinc_master

squares = []


def make_calls():
    for number in range(4):
        pyboinc_call("app_slave.py", number)


def handle_result(output, job):
    assert (job.host, job.input**2) == ("here", output)
    squares.append(output)


pyboinc_master(make_calls, handle_result, **json.loads(os.environ.get("ARGUMENTS", "{}")))
print("The answer is", sum(squares))
