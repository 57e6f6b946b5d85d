"""Programs whose slave a test edits between two runs."""

from __future__ import annotations

HALF = """
import time
from pathlib import Path
from pyboinc import (
    pyboinc_get_input, pyboinc_load_checkpoint, pyboinc_return_output, pyboinc_save_checkpoint
)
number, signs = pyboinc_get_input()
before = pyboinc_load_checkpoint() or "nothing"
if "{version}" != "new" and number > 1:
    pyboinc_save_checkpoint("an old slave's")
    Path(signs, "began").touch()
    while not Path(signs, "go on").exists():
        time.sleep(0.01)
"""
"""The first half of a slave.

Unless its version is "new", it saves a checkpoint in jobs 2 and 3, and then waits for the test to
create the file "go on" in the directory *signs*.
"""

PHASES = """
import os
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range(4):
        pyboinc_call("app_slave.py", (number, os.environ["SIGNS"]))

for centre in "ab":
    Path("centre.txt").write_text(centre)
    outputs = {}
    pyboinc_master(make_calls, lambda output, job: outputs.update({job.input[0]: output}))
    print(*outputs.values(), sep=", ")
"""

WITH_CENTRE = (
    HALF.replace("if ", 'centre = open("centre.txt").read()\nif centre == "b" and ')
    + 'pyboinc_return_output("{version} " + centre)\n'
)
