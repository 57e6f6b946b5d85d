"""Tests which hosts are private by default, and how a user says otherwise."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from pyboinc import config
from pyboinc.backends.local import LocalBackend
from pyboinc.cli import join
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.lab.backend import LabBackend
from pyboinc.lab.backend.api_client import LabApiClient


def hosts_of(backend, path, **settings):
    environ = {f"PYBOINC_{name.upper()}": value for name, value in settings.items()}
    return backend(JobDirectory(path), config.load(path, environ=environ)).describe_hosts()


@pytest.mark.parametrize(
    ("settings", "are_private"),
    [
        ({"serve": "127.0.0.1:0"}, True),
        ({"serve": "0.0.0.0:8080"}, False),
        ({"serve": "127.0.0.1:8080", "public_url": "https://example.org/"}, False),
        ({"serve": "0.0.0.0:8080", "public_hosts": "no"}, True),
    ],
)
def test_served_project_is_public_if_a_network_reaches_it(tmp_path, settings, are_private):
    assert hosts_of(LocalBackend, tmp_path, **settings).are_private is are_private


@pytest.mark.parametrize(
    ("flags", "settings", "are_private"),
    [
        ([], {}, False),
        ([], {"public_hosts": "no"}, True),
        (["--public-hosts", "no"], {}, True),
        (["--public-hosts", "no"], {"public_hosts": "yes"}, False),
    ],
)
def test_lab_is_public_unless_its_member_trusts_it(
    tmp_path, monkeypatch, flags, settings, are_private
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    greeting = SimpleNamespace(fields={"forwards": False})
    monkeypatch.setattr(LabApiClient, "request", lambda *_: greeting)
    join.command.main(["http://127.0.0.1:8080/", "key", *flags], standalone_mode=False)
    hosts = hosts_of(LabBackend, tmp_path, **settings)
    assert (hosts.are_private, hosts.run_as_user) == (are_private, False)
