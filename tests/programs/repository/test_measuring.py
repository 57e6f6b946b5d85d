"""Checks the suite's own collector of coverage, ``measuring``, against coverage.py's."""

import json
import os
import subprocess
import sys

from source import SUPPORT

PROGRAM = """
import os, threading
from pyboinc import codec
from pyboinc.config import faults

def work(value):
    data = codec.encode(value)
    for part in range(len(data)):
        try:
            codec.decode(data[:part], codec.Registry({}))
        except codec.RejectedResult:
            pass

child = os.fork()
if not child:
    faults.parse_faults("late=0.25")
    os._exit(0)
os.waitpid(child, 0)
# After the fork: a thread may outlive its join, and Python warns of a fork beside one.
for value in ([1, "two", {3: (4.0, None)}], {5}):
    thread = threading.Thread(target=work, args=[value])
    thread.start()
    thread.join()
"""

PARENT = """
import subprocess, sys
from pathlib import Path
import coverage
receiver = coverage.Coverage.current()
receiver.stop()  # the import of PyBOINC is not the child's
from tooling import measuring

sources = (path for path in measuring.PACKAGE.rglob("*.py") if "templates" not in path.parts)
events = measuring.EventMap(Path.cwd(), sources)
receiver.start()
killed = "\\nos.kill(os.getpid(), 9)"
program = events.startup_line + Path("program.py").read_text() + killed
assert subprocess.run([sys.executable, "-S", "-c", program]).returncode == -9
events.replay(receiver)
"""

CONFIGURATION = """
[run]
branch = true
source_pkgs = pyboinc
parallel = true
patch = _exit

[report]
include = */pyboinc/codec/*, */pyboinc/config/faults/*
"""


def report(directory, script):
    """Run *script* under coverage.py.  Return the lines and the branches that have run."""
    # Without site, a run of the tests that is itself measured does not install its collector.
    coverage = [sys.executable, "-S", "-m", "coverage"]
    environ = {**os.environ, "PYTHONPATH": os.pathsep.join([str(SUPPORT), *sys.path])}
    for arguments in (["run", script], ["combine"], ["json"]):
        subprocess.run([*coverage, *arguments], cwd=directory, env=environ, check=True)
    files = json.loads((directory / "coverage.json").read_text())["files"].items()
    return (
        {(name, line) for name, file in files for line in file["executed_lines"]},
        {(name, *branch) for name, file in files for branch in file["executed_branches"]},
    )


def test_killed_subprocess_has_the_coverage_that_coverage_py_measures(tmp_path):
    (tmp_path / ".coveragerc").write_text(CONFIGURATION)
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "parent.py").write_text(PARENT)
    expected_lines, expected_branches = report(tmp_path, "program.py")
    lines, branches = report(tmp_path, "parent.py")
    assert len(expected_branches) > 50
    assert lines == expected_lines
    assert branches == expected_branches
