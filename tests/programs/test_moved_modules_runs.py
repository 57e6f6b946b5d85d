"""PyBOINC itself imports no former module name, but ``python -m`` can still run one.

The quick tests are in ``test_moved_modules.py``.
"""

import subprocess
import sys

import pytest
from source import modules

from pyboinc.moved_modules import current_names


def test_own_code_imports_only_current_names():
    imported = {each.name for module in modules() for each in module.all_imports}
    assert [name for name in imported if current_names(name)] == []


@pytest.mark.parametrize("name", ["project.replay", "slave_volunteer", "administration.validate"])
def test_former_name_runs_as_a_program(name):
    command = [sys.executable, "-W", "error", "-m", f"pyboinc.{name}"]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode and "usage: python -m pyboinc." in run.stderr, run.stderr
