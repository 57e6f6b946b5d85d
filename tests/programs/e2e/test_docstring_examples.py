"""Runs the code blocks in the docstrings of the API reference, each in a small program.

The interactive examples are doctests, which ``tests/unit/repository/test_docstrings.py`` runs.
"""

from __future__ import annotations

import inspect
import re
import sys
from pkgutil import resolve_name
from textwrap import dedent, indent

import pytest
from runs.masters import Workdir
from source import ROOT

DEFINITIONS = """\
import math, random, subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
import pyboinc
import pyboinc.multiprocessing as mp
from pyboinc import *
from app_types import Input, Output
temperatures = [1.0, 2.0]
meshes = ["coarse", "fine"]
squares = []
def simulate(temperature):
    return temperature**2
def make_calls():
    for number in range(1, 6):
        pyboinc_call("app_slave.py", Input(number))
def handle_result(output):
    squares.append(output.square)
"""

PROGRAM = {
    "app_types.py": """\
from typing import NamedTuple
class Input(NamedTuple):
    number: int
class Output(NamedTuple):
    square: int
""",
    "app_slave.py": """\
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output, pyboinc_save_checkpoint
pyboinc_save_checkpoint(1)
pyboinc_return_output(Output(pyboinc_get_input().number ** 2))
""",
    "app_master.py": f"""{DEFINITIONS}
pyboinc_master(make_calls, handle_result)
print("The answer is", sum(squares))
""",
    "pyboinc.toml": 'simulate.select = ["faults"]  # all checks would take much longer',
    "solver": '#!/bin/sh\ncat "$1"\n',
}

CONTEXTS = {
    "pyboinc.pyboinc_call": "{}\npyboinc_master(make_calls, handle_result)",
    "pyboinc.load_results": "pyboinc_master(make_calls, handle_result)\n{}",
    "pyboinc.stored_results.StoredResult": "pyboinc_master(make_calls, handle_result)\n{}",
    "pyboinc.stored_results.ResultRun": "pyboinc_master(make_calls, handle_result)\n{}",
    "pyboinc.backends.Attempt": (
        "{}\npyboinc_master(lambda: pyboinc_call('app_slave.py', None), print, handle_error)"
    ),
    "pyboinc.joblib_backend.PyboincBackend": (
        "import joblib\nfrom pyboinc.joblib_backend import PyboincBackend\n{}"
    ),
}
"""What some examples need around them."""


def find_examples():
    page = (ROOT / "docs/api.md").read_text()
    for name in re.findall(r"auto(?:class|exception|function):: ([\w.]+)", page):
        docstring = inspect.cleandoc(resolve_name(name).__doc__) + "\n"
        if block := re.search(r"(?<!toml``)::\n\n((?:    .*\n|\n)+)", docstring):
            yield name, dedent(block[1])


EXAMPLES = dict(find_examples())
IN_TESTS = [name for name in EXAMPLES if re.search("pytest|testing", name)]
IN_SLAVES = [name for name in EXAMPLES if resolve_name(name).__module__ == "pyboinc.slave"]


def run_program(tmp_path, files, *arguments):
    workdir = Workdir(tmp_path / "app", PROGRAM | files)
    (workdir / "solver").chmod(0o755)
    return workdir.run(command=[sys.executable, *arguments])


@pytest.mark.parametrize("name", sorted(EXAMPLES.keys() - {*IN_TESTS, *IN_SLAVES}))
def test_example_runs_in_a_main_program(tmp_path, name):
    script = DEFINITIONS + CONTEXTS.get(name, "{}").format(EXAMPLES[name])
    run = run_program(tmp_path, {"example.py": script}, "example.py")
    assert run.code == 0, run


def test_examples_run_in_a_slave(tmp_path):
    slave = DEFINITIONS + "".join(EXAMPLES[name] for name in IN_SLAVES)
    run = run_program(tmp_path, {"app_slave.py": slave}, "app_master.py")
    assert run.stdout == f"The answer is {5 * 49}\n", run


def as_test(name):
    example = EXAMPLES[name]
    if example.startswith("def "):
        return example
    fixture = re.search(r"pyboinc_\w+", example)[0]
    return f"def test_{name.replace('.', '_')}({fixture}):\n{indent(example, '    ')}"


def test_examples_pass_in_pytest(tmp_path):
    tests = DEFINITIONS + "".join(map(as_test, IN_TESTS))
    run = run_program(tmp_path, {"test_app.py": tests}, "-m", "pytest", "-q")
    assert f"\n{len(IN_TESTS)} passed" in run.stdout, run
