"""Programs that start a master or a command, which Windows does not support."""

from __future__ import annotations

PROGRAMS = [
    "from pyboinc import pyboinc_call, pyboinc_master",
    "from pyboinc import Executor",
    "import sys; from pyboinc.cli import main; sys.argv = ['pyboinc', 'run', 'x.py']; main()",
]
