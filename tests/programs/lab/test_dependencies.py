"""A lab works with the installed versions of its dependencies.

``tox -e lowest`` runs this with the lowest versions that pyproject.toml allows.
"""

from __future__ import annotations

import os
import signal
from importlib.metadata import requires, version
from pathlib import Path

from packaging.requirements import Requirement
from packaging.version import Version
from runs.masters import finish
from servers.lab_site import LabSite, make_program, start_master


def dependencies_above_their_minimum() -> list[str]:
    newer = []
    for requirement in map(Requirement, requires("pyboinc")):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            (minimum,) = requirement.specifier
            if Version(version(requirement.name)) != Version(minimum.version):
                newer.append(f"{requirement.name} {version(requirement.name)}")
    return newer


def test_lab_runs_a_batch_with_the_installed_dependencies(tmp_path: Path) -> None:
    # Check that the lowest versions are really installed: another package may require newer ones.
    if os.environ.get("PYBOINC_TEST_LOWEST_VERSIONS"):
        assert dependencies_above_their_minimum() == []
    # Start a real lab that generates its own signing keys, instead of getting ready-made ones.
    lab = LabSite(tmp_path, makes_keys=True)
    try:
        with lab.office(1):  # one fake computer works for the lab
            run = finish(start_master(make_program(tmp_path / "job", 4), lab.invite("ann")))
        assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
        assert lab.address.get("", {"Authorization": f"Bearer {lab.key}"})[0] == 200
    finally:
        lab.kill(signal.SIGTERM)
