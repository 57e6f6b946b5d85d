"""A pool's jobs inherit the PyBOINC of their archive from the worker, and only that."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from pyboinc_simulator.checks.running.options import make_campaign
from pyboinc_simulator.checks.running.read_options import read_options
from simulations.planted_bugs import write_program

PROGRAM = """\
import gc, sys
from importlib.util import find_spec
from pyboinc import Pool

def describe_library(number):
    runner = sys.modules["pyboinc.slave.calls.call_runner"]
    runner.calls = getattr(runner, "calls", 0) + 1
    is_of_archive = "/.parts/library/" in runner.run_calls.__code__.co_filename
    is_inherited = not any(each is runner for each in gc.get_objects())  # it is frozen
    return is_inherited, is_of_archive, runner.calls, find_spec("pyboinc.master")

if __name__ == "__main__":
    print(*set(Pool().map(describe_library, range(2))))
"""


@pytest.mark.linux
def test_jobs_inherit_an_unused_library_that_lacks_the_masters_half(tmp_path: Path) -> None:
    master = write_program(tmp_path, {"app_master.py": PROGRAM})
    with closing(make_campaign(read_options(master, (), ()))) as campaign:
        assert campaign.baseline().answer.printed == ("(True, True, 1, None)",)
