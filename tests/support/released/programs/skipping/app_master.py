"""Handlers write each result into a file, and jobs that have theirs are not called for again."""

from pathlib import Path

from app_types import Input

from pyboinc import pyboinc_call, pyboinc_master

squares = []


def make_calls():
    for number in range(12):
        if not Path(f"{number}.txt").exists():
            pyboinc_call("app_slave.py", Input(number))


def handle_result(output, job):
    Path(f"{job.input.number}.txt").write_text(str(output.square))
    squares.append(output.square)


pyboinc_master(make_calls, handle_result)
print("The answer is", sum(squares))
