"""Tests what the user is told about the BOINC clients that PyBOINC starts."""

from unittest.mock import Mock

import pytest

from pyboinc.server.serve import attaching


@pytest.mark.parametrize("is_quiet", [False, True])
def test_start_of_clients_is_announced_once(tmp_path, monkeypatch, capsys, is_quiet):
    monkeypatch.setattr(attaching, "which", lambda name: name)
    monkeypatch.setattr(attaching.processes, "start_python", Mock())
    clients = attaching.ManagedClients(tmp_path, 2, is_quiet)
    for url in ("first", "second"):
        clients.attach(attaching.ProjectAccess(url, "key", url, ["one", "two"]))
    line = "pyboinc: starting 2 real BOINC clients on this computer\n"
    assert capsys.readouterr().err == ("" if is_quiet else line)
