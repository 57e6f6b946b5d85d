"""Runs a slave until the point at which the emulator restarted it, for ``replay``.

python -m pyboinc.cli.replay_restart POINT RUNNER ARCHIVE SLAVE MAX_OUTPUT

RUNNER is the module that runs the slave, with the remaining arguments.
"""

from __future__ import annotations

import os
import runpy
import sys

from pyboinc.worker import restarts

if __name__ == "__main__":
    point = sys.argv.pop(1)
    runner = sys.argv.pop(1)
    restarts.kill_at(int(point), os.getcwd())
    runpy.run_module(runner, run_name="__main__")
