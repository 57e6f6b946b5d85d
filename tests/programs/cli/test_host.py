"""``pyboinc host``, up to the point at which it needs a BOINC client."""

from __future__ import annotations

import os
import signal

import pytest
from click.testing import CliRunner
from runs.masters import Workdir
from servers.lab_site import LabSite
from servers.served_masters import serve, stop

from pyboinc.cli import host, main
from pyboinc.lab.clients.project_login import ProjectLogin, check_key
from pyboinc.lab.server.lab_project import AccountKeys
from pyboinc.lab.server.members.access_keys import AccessKeys


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("ws1", "after --ssh"),
        ("--ssh", "after --ssh"),
        ("--project http://a.b/ --all-members", "is for a lab"),
        ("--project nowhere", "is not a URL"),
        ("--cores 0", "--cores"),
        ("", "you have not joined a lab"),
    ],
)
def test_wrong_usage_gets_one_line(tmp_path, words, text):
    ran = CliRunner().invoke(main, ["host", *words.split()], env={"XDG_CONFIG_HOME": str(tmp_path)})
    assert (ran.exit_code, len(ran.output.splitlines())) == (2, 1) and text in ran.output


@pytest.mark.linux
def test_remove_deletes_only_this_computers_directory(tmp_path):
    hosts = tmp_path / "pyboinc/hosts"
    for name in os.uname().nodename, "another":
        (hosts / name / "project-1").mkdir(parents=True)
    ran = CliRunner().invoke(main, ["host", "--remove"], env={"XDG_CACHE_HOME": str(tmp_path)})
    assert (ran.exit_code, os.listdir(hosts)) == (0, ["another"]), ran.output


def test_other_members_jobs_need_the_flag_and_the_office_password(tmp_path, monkeypatch):
    keys_used = []

    async def lend(lending, computers):
        keys_used.append(lending.project.key)

    monkeypatch.setattr(host, "_lend", lend)
    lab = LabSite(tmp_path)
    try:
        environ = lab.invite("ann")
        run = CliRunner(env=environ).invoke
        assert run(main, ["host"]).exit_code == 0
        assert "not the lab's office password" in run(main, "host --all-members", "guess\n").output
        assert "your ssh keys" in run(main, "host --all-members", f"{lab.password}\n").output
    finally:
        lab.kill(signal.SIGTERM)
    keys = AccountKeys(lab.workdir / "keys/accounts", lambda: lab.password)
    invitation = AccessKeys(lab.workdir.path).first_invitations()["ann"]
    assert keys_used == [keys.for_member(invitation), keys.current()]


def test_served_projects_key_is_asked_for_and_checked(tmp_path):
    server, address = serve(Workdir(tmp_path), "--serve", "127.0.0.1:0")
    try:
        ran = CliRunner().invoke(main, ["host", "--project", address.url], "mistyped\n")
        check_key(ProjectLogin(address.url, address.keys[0]))
    finally:
        stop(server)
    assert ran.exit_code == 2 and "does not accept the key" in ran.output, ran.output
