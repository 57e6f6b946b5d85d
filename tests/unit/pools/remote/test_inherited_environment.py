"""Tests which environment variables a job inherits, and on which hosts."""

from __future__ import annotations

import pytest

from pyboinc.jobs.backend_api import hosts
from pyboinc.pools.remote.packing.environment import inherited_variables


@pytest.mark.parametrize(
    "others", [hosts.LAB, hosts.OWN_COMPUTERS, hosts.VOLUNTEERS, hosts.SIMULATED]
)
def test_hosts_of_other_people_inherit_nothing(monkeypatch, others):
    monkeypatch.setenv("TOLERANCE", "1e-9")
    assert inherited_variables(hosts.THIS_COMPUTER)["TOLERANCE"] == ("1e-9", "")
    assert inherited_variables(others) == {}


def test_variable_depends_on_installed_software_but_not_on_the_users_data(monkeypatch):
    monkeypatch.setenv("SOLVER_PATH", "/data/solver:/usr/lib")
    monkeypatch.setenv("SOLVER_DATA", "/tmp")
    variables = inherited_variables(hosts.THIS_COMPUTER)
    assert variables["SOLVER_PATH"][1] == "/usr/lib"
    assert variables["SOLVER_DATA"] == ("/tmp", "")
