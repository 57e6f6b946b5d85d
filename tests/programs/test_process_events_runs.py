"""Tests the audit events of real starts, in a process of its own, since hooks are permanent."""

from __future__ import annotations

import subprocess
import sys

STARTS = """
import os, subprocess
from pyboinc import process_events

process_events.add_hook(lambda start: print(start.arguments[-1]))
subprocess.run(["/bin/sh", "-c", ": fork"], cwd="/")
subprocess.run(["/bin/sh", "-c", ": spawn"], close_fds=False)  # it uses os.posix_spawn
os.system(": system")
os.waitpid(os.posix_spawn("/bin/sh", ["sh", "-c", ": direct"], os.environ), 0)
"""


def test_each_start_is_announced_once():
    printed = subprocess.check_output([sys.executable, "-c", STARTS], text=True)
    assert printed.splitlines() == [": fork", ": spawn", ": system", ": direct"]
