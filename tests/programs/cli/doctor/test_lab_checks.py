"""``pyboinc doctor --lab`` uploads as much as a job may return, through the lab's proxy."""

from __future__ import annotations

import signal

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir
from servers.lab_site import LabSite
from servers.reverse_proxy import Proxy
from servers.served_site import free_port

from pyboinc.errors import BackendError
from pyboinc.lab.backend.api_client import LabApiClient, LabUnreachable, Message
from pyboinc.lab.backend.membership import JoinedLab, save_membership

URL = "http://lab.test/"
CAN_CHECK = {"max_checked_bytes": 10**9, "forwards": False}


@pytest.fixture(autouse=True)
def config_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def test_limit_of_a_proxy_is_a_fault_until_it_is_raised_as_advised(tmp_path, monkeypatch):
    workdir = Workdir(tmp_path / "job", calls=1)
    assert workdir.run("--max-output=3MB").code == 0  # the batch remembers this
    proxy = Proxy("/science")
    proxy.port = free_port()
    with proxy.serving():
        lab = LabSite(tmp_path, f"--serve=127.0.0.1:{proxy.port}", f"--public-url={proxy.url}")
        try:
            monkeypatch.setenv("XDG_CONFIG_HOME", lab.invite("ann")["XDG_CONFIG_HOME"])
            proxy.max_body = 2**20
            refused = run_cli("doctor", "--lab", workdir.path)
            proxy.max_body = 4 * 2**20
            accepted = run_cli("doctor", "--lab", workdir.path)
        finally:
            lab.kill(signal.SIGTERM)
    assert (refused.exit_code, accepted.exit_code) == (2, 0)
    assert "HTTP status 413" in refused.output
    assert "client_max_body_size 4m" in refused.output
    assert accepted.output.endswith("can be uploaded\nAll is well.\n")


@pytest.mark.parametrize(
    ("greeting", "upload", "exit_code", "text"),
    [
        (CAN_CHECK | {"forwards": True}, None, 0, "doctor --project"),
        (CAN_CHECK | {"max_checked_bytes": 1000}, None, 0, "the lab tests less"),
        (CAN_CHECK, {"received": 1000}, 2, "arrived"),
        (CAN_CHECK, LabUnreachable(URL, "reset by peer"), 2, "broke off (reset by peer)"),
        (CAN_CHECK, BackendError("HTTP status 403"), 2, "HTTP status 403"),
        (LabUnreachable(URL, "refused"), None, 2, "can't be reached"),
    ],
)
def test_upload_that_was_not_seen_to_arrive_is_never_well(
    tmp_path, monkeypatch, greeting, upload, exit_code, text
):
    def request(self, path, *_):
        reply = greeting if path == "/" else upload
        if isinstance(reply, Exception):
            raise reply
        return Message(reply, b"")

    monkeypatch.setattr(LabApiClient, "request", request)
    save_membership(JoinedLab(URL, "key"))
    result = run_cli("doctor", "--lab", tmp_path)
    assert result.exit_code == exit_code
    assert text in result.output
    assert "All is well" not in result.output


def test_user_without_a_lab_is_told_to_join_one(tmp_path):
    result = run_cli("doctor", "--lab", tmp_path)
    assert result.exit_code == 2
    assert "pyboinc join" in result.output
