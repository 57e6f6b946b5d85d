"""A master program for crash tests on a stand-in project, and the check that it has recovered."""

from __future__ import annotations

import sys
from types import ModuleType

from runs.masters import TYPES

from boinc_project.masters import BoincWorkdir
from boinc_project.world import World
from pyboinc import codec
from pyboinc.backends.boinc.batch_rows import BatchState
from pyboinc.backends.boinc.project import PYBOINC_SUBFOLDERS

PROGRAM = """
import os
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

handled = []

def note(index):
    handled.append(index)
    with open("handled.log", "a") as log:
        print(os.getpid(), index, file=log)

def make_calls():
    for number in (0, 1, 13):
        pyboinc_call("app_slave.py", Input(number), max_errors=1)

def handle_result(output, job):
    note(job.index)
    global total
    total += output.value
    if job.index == 1:
        pyboinc_call("app_slave.py", Input(10))

def handle_error(failure):
    note(failure.index)
    print("failed:", failure.cause)

total = 0
pyboinc_master(make_calls, handle_result, handle_error)
print("handled", sorted(handled), "answer", total)
"""
"""A master with four jobs: one of them fails, and one is submitted by a handler."""

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
if number == 13:
    raise ValueError("unlucky")
pyboinc_return_output(Output(number ** 2))
"""


def _outputs() -> dict[bytes, bytes]:
    """Return the slave's encoded output for each encoded input on which it succeeds."""
    types = ModuleType("app_types")
    sys.modules["app_types"] = types  # pickle looks up the module of each class there
    try:
        exec(compile(TYPES, "app_types.py", "exec", dont_inherit=True), vars(types))
        registry = codec.Registry.from_modules([types])
        return {
            codec.encode(types.Input(n), "input", registry): codec.encode(
                types.Output(n**2), "output", registry
            )
            for n in (0, 1, 10)
        }
    finally:
        del sys.modules["app_types"]


_OUTPUTS = _outputs()


def compute(data: bytes) -> bytes:
    """Return what the slave would return.  These tests kill only the master, so no slave is run."""
    if data not in _OUTPUTS:
        raise ValueError("unlucky")
    return _OUTPUTS[data]


EXPECTED = "failed: ValueError: unlucky\nhandled [0, 1, 2, 3] answer 101\n"
FILES = {"app_master.py": PROGRAM, "app_slave.py": SLAVE}


def check_recovery(workdir: BoincWorkdir, world: World, killed: bool) -> None:
    """Check that a killed master resumes as if it had not been killed."""
    if not workdir.crashed():
        return  # the run never reached the step; how often a step occurs depends on timing
    assert killed
    workdir.check_at_rest()
    recorded = workdir.recorded()
    with world.at_work():
        run = workdir.run()
    if recorded:
        assert workdir.logged()[-1][: len(recorded)] == recorded
    workdir.check(run, EXPECTED)
    assert world.project.batch()["state"] == BatchState.RETIRED
    pyboinc_folder = world.project.pyboinc_folder
    leftovers = [
        path.name for folder in PYBOINC_SUBFOLDERS for path in (pyboinc_folder / folder).iterdir()
    ]
    assert leftovers == ["lock"], "what the project was told of the batch is removed"
    assert not {name for name in world.project.downloads() if name.startswith("pyb_slave_")}
