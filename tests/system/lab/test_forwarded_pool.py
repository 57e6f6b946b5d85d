"""Tests that the hosts of a lab with ``--project`` count as public."""

from __future__ import annotations

import re
import signal
import sys
from contextlib import closing

from boinc_project.place import StandIn
from boinc_project.world import World
from pools.pool_files import script
from servers.lab_site import LabSite


def test_forwarding_lab_gets_no_file_on_a_guess(tmp_path):
    workdir = script(tmp_path / "job", "return Path(f'{argument}.csv').read_text()", "", [1, 2])
    for number in (1, 2, 3):
        (workdir / f"{number}.csv").touch()
    with closing(StandIn(tmp_path / "project")) as project:
        project.install_app_version()
        flags = "--project", str(project.root), "--signing-key", str(project.key)
        lab = LabSite(tmp_path, *flags, "--batch-user", "ada@example.org")
        try:
            environ = {**lab.invite("ann"), "PYBOINC_BACKEND": "lab"}
            world = World(project)
            with world.at_work():
                ran = workdir.run(command=[sys.executable, "fit.py"], environ=environ)
            world.close()
        finally:
            lab.kill(signal.SIGTERM)
    assert ran.code == 2, ran
    assert re.search(r"call\(\) reads [12].csv, but public hosts", ran.stderr)
