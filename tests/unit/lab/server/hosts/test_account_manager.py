"""Tests of the account manager protocol, by which a lab assigns projects to BOINC clients."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

from servers.lab_site import PROJECT, REQUEST

from pyboinc.lab.server.hosts.account_manager import (
    AttachedProject,
    ProjectAccount,
    Role,
    parse_request,
    preferences_xml,
    reply_xml,
)
from pyboinc.lab.server.members.access_keys import AccessKeys, KeyOwner
from pyboinc.server.scheduler.files.keys import generate_key, verify_signature


def test_account_manager_request_is_parsed() -> None:
    projects = PROJECT.format(url="http://lab/", hostid=7)
    unmanaged = PROJECT.format(url="http://own/", hostid=0).replace("acct_mgr>1", "acct_mgr>0")
    fields = {"name": "office", "password": "f" * 32, "cpid": "c" * 32, "domain": "desk"}
    request = parse_request(REQUEST.format(**fields, projects=projects + unmanaged).encode())
    assert (request.login, request.domain_name, request.cores, request.system) == (
        "office",
        "desk",
        2,
        "Linux Debian",
    )
    assert request.projects == (
        AttachedProject("http://lab/", host_id=7, is_managed=True, is_suspended=False),
        AttachedProject("http://own/", host_id=0, is_managed=False, is_suspended=False),
    )
    assert parse_request(b"nonsense").projects == ()


def test_reply_has_signed_project_urls() -> None:
    key = generate_key()
    projects = [
        ProjectAccount("http://lab/1/", "one"),
        ProjectAccount("http://lab/2/", "two", Role.FINISH),
        ProjectAccount("http://lab/3/", role=Role.DETACH),
    ]
    reply = ElementTree.fromstring(
        reply_xml("Lab", key, projects, preferences_xml(None, True, 1.0, 1.0))
    )
    accounts = reply.findall("account")
    for account in accounts[:2]:
        signature = account.findtext("url_signature", "").removeprefix("\n")
        assert verify_signature(key.public, account.findtext("url", "").encode(), signature)
    for flag in ("dont_request_more_work", "detach_when_done"):
        assert [account.findtext(flag) for account in accounts] == ["0", "1", None]
    assert [account.findtext("detach") for account in accounts] == [None, None, "1"]
    working, finishing = (int(account.findtext("resource_share")) for account in accounts[:2])
    # The larger share of the client's time makes it finish that project's last tasks first.
    assert finishing > working > 0


def test_preferences_set_working_hours_and_idle_use() -> None:
    preferences = ElementTree.fromstring(preferences_xml((19, 7), False, 5.0, 0.25))
    assert (preferences.findtext("start_hour"), preferences.findtext("end_hour")) == ("19", "7")
    assert preferences.findtext("run_if_user_active") == "0"
    assert preferences.findtext("work_buf_min_days") == "0.25"
    assert (
        ElementTree.fromstring(preferences_xml(None, True, 5.0, 1.0)).findtext("start_hour") is None
    )


def test_password_persists_and_invitation_keys_are_hashed(tmp_path: Path) -> None:
    """Computers sign in with the lab's ``office_password``; invited people get personal keys."""
    access_keys = AccessKeys(tmp_path)
    key = access_keys.invite("ann")
    assert AccessKeys(tmp_path).office_password == access_keys.office_password
    assert key not in (tmp_path / "people.json").read_text()
    assert {path.stat().st_mode & 0o77 for path in tmp_path.iterdir()} == {0}
    keys = [key, access_keys.invite("ann")]
    assert list(map(access_keys.owner_of, keys)) == [KeyOwner("ann")] * 2, "she has two laptops"
    access_keys.withdraw("ann")
    assert list(map(access_keys.owner_of, keys)) == [None, None]
