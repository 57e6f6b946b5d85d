"""Tests that a BOINC project's hosts get no file that was not named."""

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

DOUBLES_ITS_FILE = """text = Path(f"data/set{argument}.csv").read_text()
    Path(f"{argument}.out").write_text(2 * text)"""


@pytest.fixture
def project(tmp_path):
    mariadb.require()
    with closing(StandIn(tmp_path / "project")) as stand_in:
        yield stand_in


def test_run_stops_at_the_first_result_and_prints_the_line_that_works(project, tmp_path):
    source = SCRIPT.format(body=DOUBLES_ITS_FILE, settings="", arguments="range(3)")
    workdir = BoincWorkdir(tmp_path / "job", project, {"fit.py": source})
    (workdir / "data").mkdir()
    for number in range(3):
        (workdir / f"data/set{number}.csv").write_text(str(number))
    command = [sys.executable, "fit.py"]

    with closing(World(project)) as world, world.at_work():
        for line in ('include = ["data/set*.csv"]', 'outputs = ["*.out"]'):
            refused = workdir.run(command=command)
            assert refused.code == 2, refused
            assert re.findall(r"(?m)^    (\w+ = .*)", refused.stderr) == [line], refused
            with open(workdir / "pyboinc.toml", "a") as file:
                print(line, file=file)
        ran = workdir.run(command=command)
    assert ran.code == 0, ran
    assert [(workdir / f"{number}.out").read_text() for number in range(3)] == ["00", "11", "22"]
