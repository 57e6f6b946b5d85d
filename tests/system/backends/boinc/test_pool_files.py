"""Tests that a BOINC project's hosts get no file that was neither read nor named."""

from __future__ import annotations

import re
import sys
from contextlib import closing

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.world import World
from pools.pool_files import SCRIPT

DOUBLES_ITS_FILE = """__import__("time").sleep(2.1 * (argument == 0))  # one more call is tried
    Path(f"{argument}.out").write_text(2 * Path(f"data/set{argument}.csv").read_text())"""


@pytest.fixture
def project(tmp_path):
    mariadb.require()
    with closing(StandIn(tmp_path / "project")) as stand_in:
        yield stand_in


def test_run_stops_before_the_first_job_and_prints_the_include_that_works(project, tmp_path):
    source = SCRIPT.format(body=DOUBLES_ITS_FILE, settings="", arguments="range(3)")
    workdir = BoincWorkdir(tmp_path / "job", project, {"fit.py": source})
    (workdir / "data").mkdir()
    for number in range(3):
        (workdir / f"data/set{number}.csv").write_text(str(number))
    command = [sys.executable, "fit.py"]

    refused = workdir.run(command=command)
    assert (refused.code, workdir.select("select id from workunit")) == (2, [])
    lines = re.findall(r"(?m)^    (\w+ = .*)", refused.stderr)
    assert lines == ['include = ["data/set*.csv"]', 'outputs = ["*.out"]'], refused

    (workdir / "pyboinc.toml").write_text("\n".join(lines))
    with closing(World(project)) as world, world.at_work():
        ran = workdir.run(command=command)
    assert ran.code == 0, ran
    assert [(workdir / f"{number}.out").read_text() for number in range(3)] == ["00", "11", "22"]
