"""Tests of how a lab's keys are shown, protected from guessing, replaced and withdrawn.

The lab is a real process, and its computers are fake BOINC clients.  All computers share the
*office password*.  ``make_program`` creates a job directory, and ``start_master`` starts its
master.  ``lab.key`` is the administrator's key.  To *withdraw* a person is to revoke their key and
cancel their jobs.
"""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing
from hashlib import md5
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import MagicMock, Mock
from urllib.parse import urlsplit

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from job_hosts.fake_client import FakeClient
from runs.cli_apps import run_cli
from servers.lab_site import REQUEST, LabSite, OfficeComputer, kill, make_program, start_master
from servers.served_masters import square, wait_briefly

from pyboinc.jobs.project import ErrorMask
from pyboinc.lab.server.members.access_keys import AccessKeys
from pyboinc.server.web import wrong_passwords


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[LabSite]:
    site = LabSite(tmp_path)
    yield site
    if site.process.poll() is None:
        site.kill(signal.SIGTERM)


def stop(lab: LabSite) -> str:
    """Wait until the lab answers a request, then stop it; return all that it has printed."""
    lab.address.get("")
    run = lab.kill(signal.SIGTERM)
    return run.stdout + run.stderr


def client_with_tasks(lab: LabSite, path: Path, person: str) -> FakeClient:
    """Submit 2 jobs for *person*; return a new computer's client that holds them."""
    master = start_master(make_program(path / person, 2), lab.invite(person))
    computer = OfficeComputer(lab.address, lab.password, len(list(lab.homes.iterdir())))
    client = computer.client_with_tasks(master)
    kill(master)
    return client


def is_administrator(lab: LabSite, key: str) -> bool:
    """Whether the lab shows its status page, which counts the programs "at work", for *key*."""
    return b"at work" in lab.address.get("", {"Cookie": f"pyboinc_lab={key}"})[1]


def is_office_password(lab: LabSite, password: str) -> bool:
    """Whether the lab lets a new computer attach with *password*; it then sends a signing key."""
    return "<signing_key>" in OfficeComputer(lab.address, password, 2).ask_lab()


def test_secrets_are_printed_once_or_on_request(lab: LabSite) -> None:
    first = stop(lab)
    lab.start()
    second = stop(lab)
    requested = run_cli("lab", "keys", lab.workdir.path).stdout
    for secret in (lab.password, lab.key):
        assert len(secret) == 32
        assert [secret in text for text in (first, second, requested)] == [True, False, True]
    assert "pyboinc lab keys" in second


def test_lab_with_a_short_password_opens_and_warns(tmp_path: Path) -> None:
    (tmp_path / "lab").mkdir()
    stored = {"format": 1, "word": "0123abcd", "key": "f" * 32}  # "word" is the office password
    (tmp_path / "lab/lab.json").write_text(json.dumps(stored))
    lab = LabSite(tmp_path)
    try:
        assert is_office_password(lab, "0123abcd") and is_administrator(lab, "f" * 32)
    finally:
        printed = stop(lab)
    assert "--new-office-password" in printed
    assert "0123abcd" not in printed and "f" * 32 not in printed


def test_replaced_secrets_take_effect_in_a_running_lab(lab: LabSite, tmp_path: Path) -> None:
    client = client_with_tasks(lab, tmp_path, "ann")
    keys = AccessKeys(lab.workdir.path)
    printed = run_cli("lab", "keys", lab.workdir.path, "--new-admin-key").stdout
    assert keys.administrator_key in printed and keys.office_password == lab.password
    assert [is_administrator(lab, key) for key in (lab.key, keys.administrator_key)] == [
        False,
        True,
    ]

    printed = run_cli("lab", "keys", lab.workdir.path, "--new-office-password").stdout
    assert keys.office_password in printed and keys.administrator_key not in printed
    assert "attach this computer again" in OfficeComputer(lab.address, lab.password, 1).ask_lab()
    assert is_office_password(lab, keys.office_password)
    task = min(client.tasks)
    client.finish(task, square(0))
    assert "<result_ack>" in client.ask(), "a computer with the old password still reports"
    log = (lab.workdir / "log").read_text()
    secrets = (lab.key, lab.password, keys.administrator_key, keys.office_password, client.key)
    assert [secret for secret in secrets if secret in log] == []


def test_wrong_passwords_do_not_lock_out_the_office(lab: LabSite) -> None:
    """There are more pending guesses than the lab has connections, all from the same address."""
    lab.address.get("")
    # A client sends the MD5 of the password ("guess") followed by the login name ("office").
    guess = md5(b"guessoffice").hexdigest()
    body = REQUEST.format(name="office", password=guess, cpid="1", domain="a", projects="")
    with ExitStack() as stack:
        for _ in range(400):
            guesser = stack.enter_context(closing(HTTPConnection(urlsplit(lab.address.url).netloc)))
            guesser.request("POST", "/rpc.php", body)
        assert is_office_password(lab, lab.password)
        assert b"Wrong name or password" in guesser.getresponse().read()
    printed = stop(lab)
    assert printed.count("wrong office password from 127.0.0.1") == 10
    assert guess not in printed


def test_wrong_password_is_delayed_and_logging_resumes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock = Mock(return_value=0.0)
    delays = []

    async def sleep(seconds: float) -> None:
        delays.append(seconds)

    monkeypatch.setattr(wrong_passwords, "time", Mock(monotonic=clock))
    monkeypatch.setattr(wrong_passwords, "asyncio", Mock(sleep=sleep))
    failures = wrong_passwords.WrongPasswords(MagicMock())
    for clock.return_value in [0.0] * 20 + [60.0]:
        asyncio.run(failures.log_and_delay(Mock(remote="127.0.0.1"), "key"))
    lines = capsys.readouterr().err.splitlines()
    assert delays == [wrong_passwords.DELAY_SECONDS] * 21
    # Ten lines are logged per minute.  The eleventh comes a minute later, and counts all 21
    # failures.
    assert (len(lines), lines[-1].endswith(": 21)")) == (11, True)


def assert_cancelled(client: FakeClient) -> None:
    """Assert that the lab tells *client* to abort all its jobs, and sends no new ones."""
    held = set(client.tasks)
    reply = client.ask(seconds=1000.0)
    assert reply.count("<result_abort>") == len(held)
    assert "<workunit>" not in reply


def test_withdraw_cancels_only_that_persons_jobs(lab: LabSite, tmp_path: Path) -> None:
    anns_client, bobs_client = (
        client_with_tasks(lab, tmp_path, person) for person in ("ann", "bob")
    )
    assert "jobs of ann are cancelled" in run_cli("lab", "withdraw", lab.workdir.path, "ann").stdout
    assert_cancelled(anns_client)
    assert "<result_abort>" not in bobs_client.ask()


def test_withdraw_cancels_jobs_when_a_stopped_lab_starts(lab: LabSite, tmp_path: Path) -> None:
    """Both people lose their jobs when the lab starts again.

    Ann is withdrawn with the command, and invited again before that start.  Bob is not withdrawn
    with the command; his key is merely removed.
    """
    clients = [client_with_tasks(lab, tmp_path, person) for person in ("ann", "bob")]
    stop(lab)
    assert "The lab is stopped" in run_cli("lab", "withdraw", lab.workdir.path, "ann").stdout
    keys = AccessKeys(lab.workdir.path)
    keys.invite("ann")
    keys.withdraw("bob")
    lab.start()
    for client in clients:
        assert_cancelled(client)


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_withdraw_cancels_jobs_at_a_real_project(tmp_path: Path, is_running: bool) -> None:
    mariadb.require()
    with closing(StandIn(tmp_path / "project")) as project:
        flags = f"--project={project.root}", f"--signing-key={project.key}"
        lab = LabSite(tmp_path, *flags, "--batch-user=ada@example.org")
        try:
            workdir = make_program(tmp_path / "job", 4)
            master = start_master(workdir, lab.invite("ann"))
            while len(project.workunits()) < 4 or not (workdir / "pyboinc_checkpoint").exists():
                assert wait_briefly(master), master.communicate()
            kill(master)
            if not is_running:
                stop(lab)
            result = run_cli("lab", "withdraw", lab.workdir.path, "ann")
            masks = [mask for (mask,) in project.select("select error_mask from workunit")]
            assert masks == [ErrorMask.CANCELLED] * 4, result.output
            if not is_running:
                lab.start()
                lab.address.get("pyboinc_0/")  # answered once the lab has resumed its batches
            # This file marks a batch that has yet to be cancelled.
            assert not list(lab.workdir.path.glob("people/ann/*/.pyboinc/withdrawn"))
        finally:
            if lab.process.poll() is None:
                stop(lab)
