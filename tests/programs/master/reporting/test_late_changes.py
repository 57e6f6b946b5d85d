"""Tests the warning about files that a master writes after its slave was packed."""

import pytest
from runs.masters import Workdir

MASTER = """
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

def call(number):
    Path({name}).write_text({text})
    pyboinc_call("app_slave.py", number, {keywords})

def make_calls():
    call(0)
    if not {in_handler}:
        call(1)

def handle_result(result):
    print(*result)
    if {in_handler} and result[0] == 0:
        call(1)

pyboinc_master(make_calls, handle_result, include=["data"])
"""
SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output((pyboinc_get_input(), open("data/0").read()))
"""

pytestmark = pytest.mark.parametrize("in_handler", [False, True])


def run(path, in_handler, name="'data/0'", text="str(number)", keywords=""):
    master = MASTER.format(name=name, text=text, keywords=keywords, in_handler=in_handler)
    workdir = Workdir(path, {"app_master.py": master, "app_slave.py": SLAVE})
    (workdir / "data").mkdir()
    ran = workdir.run("--quiet")
    assert ran.code == 0, ran
    return ran


def test_file_that_is_rewritten_for_each_call_is_reported(tmp_path, in_handler):
    assert run(tmp_path, in_handler).stderr.count("data/0 changed after the first call") == 1


def test_new_included_file_is_reported(tmp_path, in_handler):
    ran = run(tmp_path, in_handler, name="f'data/{number}'")
    assert "data/1 changed after the first call" in ran.stderr


def test_file_that_is_rewritten_alike_is_not_reported(tmp_path, in_handler):
    assert run(tmp_path, in_handler, text="'same'").stderr == ""


def test_file_of_a_call_is_sent_as_it_is_at_that_call(tmp_path, in_handler):
    ran = run(tmp_path, in_handler, keywords="include=['data/0']")
    assert (sorted(ran.stdout.splitlines()), ran.stderr) == (["0 0", "1 1"], "")
