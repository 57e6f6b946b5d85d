"""Tests the processes on a Slurm node: the client that seats share, and an unreachable server.

The quick tests are in ``test_allocations.py``.
"""

from __future__ import annotations

import json
import os
import tarfile

import pytest
from click.testing import CliRunner
from servers.served_site import free_port

from pyboinc.cli import host
from pyboinc.lab.clients import slurm
from pyboinc.lab.clients.client_copy import ClientCopy
from pyboinc.lab.clients.lent_allocation import AllocationReport, RunOrder, Stage
from pyboinc.lab.clients.seats import Seat, unpack_for_seats


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "pyboinc/hosts"


@pytest.mark.parametrize(
    ("lacks", "cause"),
    [("the server", "cannot reach the login node at 127.0.0.1"), ("the home", "XDG_CACHE_HOME")],
)
def test_node_reports_what_it_lacks(tmp_path, monkeypatch, lacks, cause):
    monkeypatch.setenv("SLURM_JOB_ID", "5")
    monkeypatch.setenv("SLURM_JOB_END_TIME", "1")
    (tmp_path / "5.environ").touch()
    if lacks == "the home":
        monkeypatch.setattr(host, "check_key", lambda login: None)
    login = ["http://pyboinc.invalid/", "key", f"http://127.0.0.1:{free_port()}/"]
    (tmp_path / "order").write_text(json.dumps(RunOrder(login, "/absent/client", "", None)))
    result = CliRunner().invoke(host.command, ["--for-run", str(tmp_path / "order")])
    report = AllocationReport(*json.loads((tmp_path / "5.json").read_text()))
    assert result.exit_code and report.stage == Stage.FAILED
    assert cause in report.cause


@pytest.mark.linux
@pytest.mark.parametrize("is_held", [False, True])
def test_seats_share_one_client_which_is_removed_with_the_last(
    hosts, tmp_path, monkeypatch, is_held
):
    with tarfile.open(tmp_path / "copy.tar.gz", "w:gz") as archive:
        archive.addfile(tarfile.TarInfo("boinc"))
    copy = ClientCopy.load(tmp_path / "copy.tar.gz")
    assert unpack_for_seats(copy) == unpack_for_seats(copy)
    assert list(hosts.rglob("boinc")) == [unpack_for_seats(copy) / "boinc"]
    seats = [Seat.claim("project", number) for number in "123"]
    seats[0].release()
    running = [slurm.SlurmEntry(*"333", "RUNNING", "", "", "")] * is_held
    monkeypatch.setattr(slurm, "list_allocations", lambda: running)
    assert CliRunner().invoke(host.command, ["--remove"]).exit_code == 0
    assert sorted(os.listdir(hosts)) == ["slurm-3", "slurm-clients"] * is_held
