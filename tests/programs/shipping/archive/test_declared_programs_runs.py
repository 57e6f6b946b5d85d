"""Tests in a real run that a slave finds a program that the setting ``programs`` names.

The quick tests are in ``test_declared_programs.py``.
"""

from __future__ import annotations

from runs.installed_programs import install_program
from runs.masters import Workdir

FILES = {
    "app_master.py": """
from pyboinc import pyboinc_call, pyboinc_master
pyboinc_master(lambda: pyboinc_call("app_slave.py", 0), lambda output: print([output]))
""",
    "app_slave.py": """
import os
from pyboinc import pyboinc_return_output
pyboinc_return_output(os.popen("solver").read())
""",
}


def test_slave_finds_a_program_of_the_users_once_it_is_named(tmp_path):
    environ = {"PATH": install_program(tmp_path / "env", "solver")}
    workdir = Workdir(tmp_path / "job", FILES)
    assert "give pyboinc_master programs=['solver']" in workdir.run(environ=environ).stderr
    assert "the list of programs" in workdir.run("--programs", "solver", environ=environ).stderr
    ran = workdir.run("--programs", "solver", "--fresh", environ=environ)
    assert ran.stdout == "['solved\\n']\n"
