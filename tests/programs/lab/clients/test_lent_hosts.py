"""What a lent computer's trouble is reported as.

A script stands in for ``ssh``, and opens a shell on this computer.  Another stands in for BOINC's
client.  ``tests/system/test_ssh.py`` has the real ones.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
import subprocess
import sys
from itertools import accumulate
from unittest.mock import AsyncMock

import pytest

from pyboinc.lab.clients import lent_hosts, logins
from pyboinc.lab.clients.host_shell import ConnectionLost
from pyboinc.lab.clients.lent_hosts import Lending
from pyboinc.lab.clients.project_login import ProjectLogin

pytestmark = pytest.mark.linux

SSH = """
echo "$@" >> "$XDG_CACHE_HOME/../logins"
for word; do case $word in 127.0.0.1:0:*) port=${word##*:} ;; esac; done
printf 'Welcome, without a newline'
echo "Allocated port 40000 for remote forward to 127.0.0.1:$port" >&2
exec sh
"""
REFUSES = "echo 'ann@ws1: Permission denied (publickey).' >&2; exit 255"
CLIENT = 'case $1 in --version) echo 7.20.5 ;; *) echo $$ > "$HOME/pid"; exec sleep 600 ;; esac'


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Returns a function that puts a shell script on PATH."""

    def install(name, text):
        if name == "ssh":
            text = f'[ "$1" = -G ] && echo "$SSH_OPTION" && exit\n{text}'
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / "bin" / name).chmod(0o700)

    (tmp_path / "bin").mkdir()
    (tmp_path / "cache").mkdir()
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(logins, "_has_terminal", lambda: False)
    monkeypatch.setattr(logins, "_RETRY_PAUSES", [0, 0])
    monkeypatch.delenv("SSH_ASKPASS", raising=False)
    for name, text in {"ssh": SSH, "boinc": CLIENT, "boinccmd": ""}.items():
        install(name, text)
    return install


def lend(name, meanwhile=lambda host: host.task):
    """Lend a computer until *meanwhile* ends, and return the reports."""
    reports = []

    async def run():
        project = ProjectLogin("http://pyboinc.invalid/", "account-key", "http://127.0.0.1:1/")
        lending = Lending(project, None, "", lambda text, _: reports.append(text))
        async with lending.of([name], says_goodbye=lambda: True) as (host,):
            await asyncio.wait_for(meanwhile(host), 60)

    asyncio.run(run())
    return reports


async def until(happens):
    while not (result := happens()):
        await asyncio.sleep(0.02)
    return result


def client_of(tmp_path):
    files = list(tmp_path.glob("cache/pyboinc/hosts/*/project-*/pid"))
    return int(files[0].read_text() or 0) if files else 0


def uname(flag, answer):
    return f'[ "$1" = {flag} ] && echo {answer} || /bin/uname "$@"'


@pytest.mark.parametrize(
    ("program", "text", "report"),
    [
        ("ssh", REFUSES, "Permission denied (publickey); check that this works: ssh ws1"),
        ("ssh", "exec sh", "allows no tunnel"),
        ("uname", uname("-s", "Darwin"), "it runs Darwin, but only Linux"),
        ("uname", uname("-m", "ppc64le"), "its processor is ppc64le"),
        ("getconf", "exit 1", "it lacks glibc"),
        ("mkdir", "echo 'mkdir: Disk quota exceeded' >&2; exit 1", "(mkdir: Disk quota exceeded)"),
        ("df", "echo; echo /dev/home 9000 4000 5000", "has only 5 MB free"),
        ("flock", "exit 65", "cannot be locked"),
    ],
)
def test_unusable_computer_gets_one_line(install, program, text, report):
    install(program, text)
    (line,) = lend("ws1")
    assert line.startswith("ws1: not used: ") and report in line


def test_name_is_never_taken_for_an_option_of_ssh(install, tmp_path):
    (line,) = lend("-oProxyCommand=true")
    assert "cannot begin with '-'" in line and not (tmp_path / "logins").exists()


def test_refused_login_is_repeated_with_prompts(install, tmp_path, monkeypatch):
    monkeypatch.setattr(logins, "_has_terminal", lambda: True)
    install("ssh", f'case "$*" in *BatchMode*) {REFUSES} ;; esac\n{SSH}')
    assert lend("ws1", lambda host: until(lambda: client_of(tmp_path))) == []


DROPS = "echo 'kex_exchange_identification: Connection closed by remote host' >&2; exit 255"


@pytest.mark.parametrize(
    ("text", "count"),
    [
        (DROPS, 3),
        (f"echo 'ann@gateway: Permission denied (publickey).' >&2; {DROPS}", 1),
        (SSH.replace("exec sh", "sed -u /^describe$/Q | sh"), 3),
    ],
    ids=["dropped", "refused by a jump host", "dropped after the login"],
)
def test_dropped_login_is_repeated_but_not_a_refused_one(install, tmp_path, text, count):
    install("ssh", f'[ "$1" = -O ] && exit; echo >> {tmp_path}/tries\n{text}')
    (line,) = lend("ws1")
    assert "not used" in line and len((tmp_path / "tries").read_text()) == count


def log_in_to(count):
    async def log_in():
        opener = logins.Logins()
        opened = (opener.open(f"ws{n}", None, True) for n in range(count))
        return await asyncio.gather(*opened, return_exceptions=True)

    return asyncio.run(log_in())


def test_only_a_few_logins_are_under_way(monkeypatch):
    changes = []

    async def open_shell(*_):
        changes.append(1)
        await asyncio.sleep(0)
        changes.append(-1)

    monkeypatch.setattr(logins.HostShell, "open", open_shell)
    monkeypatch.setattr(logins, "_gateway_of", AsyncMock(return_value=""))
    log_in_to(30)
    assert changes.count(1) == 30 and max(accumulate(changes)) < 10


BY_GATEWAY = "ann@gateway: Permission denied (publickey).\nConnection closed by UNKNOWN port 65535"
BY_HOST = "ann@ws: Permission denied (publickey)."
UNREACHED = "open failed: connect failed: Permission denied\nConnection closed by UNKNOWN"


@pytest.mark.parametrize(
    ("option", "output", "user", "failures", "shells"),
    [
        ("proxyjump gateway", BY_GATEWAY, "answers", 1, 8),
        ("proxyjump gateway", BY_GATEWAY, "mistypes", 2, 0),
        ("proxyjump gateway", BY_GATEWAY, "is away", 1, 0),
        ("proxycommand /bin/ssh -W %h:%p gateway", BY_GATEWAY, "is away", 1, 0),
        ("proxycommand tunnel %h", BY_GATEWAY, "is away", 8, 0),
        ("proxyjump gateway", BY_HOST, "is away", 8, 0),
        ("proxyjump gateway", UNREACHED, "is away", 8, 0),
    ],
)
def test_gateway_sees_one_failed_login_for_all_its_hosts(
    install, monkeypatch, option, output, user, failures, shells
):
    """Since OpenSSH 9.8, four failures at once block the user's address."""
    errors = []

    async def open_shell(command, *_, **__):
        await asyncio.sleep(0)
        if "-oBatchMode=yes" in command or user != "answers":
            errors.append(ConnectionLost("refused"))
            errors[-1].output = output
            raise errors[-1]

    monkeypatch.setenv("SSH_OPTION", option)
    monkeypatch.setattr(logins, "_has_terminal", lambda: user != "is away")
    monkeypatch.setattr(logins, "_VERDICT_SECONDS", math.inf)
    monkeypatch.setattr(logins.HostShell, "open", open_shell)
    assert (log_in_to(8).count(None), len(errors)) == (shells, failures)


def test_lent_computers_keys_are_private_and_in_no_command_line(install, tmp_path):
    lend("ws1", lambda host: until(lambda: client_of(tmp_path)))
    login, cleanup = (tmp_path / "logins").read_text().splitlines()
    assert " -a " in login and login.endswith("-- ws1 exec sh") and "-O cancel" in cleanup
    paths = list((tmp_path / "cache").rglob("*"))
    assert any("account-key" in path.read_text() for path in paths if path.suffix == ".xml")
    assert [path for path in paths if path.lstat().st_mode & 0o077 and not path.is_symlink()] == []


def test_client_that_never_reaches_the_server_is_stopped(install, tmp_path, monkeypatch):
    monkeypatch.setattr(lent_hosts, "_CONTACT_SECONDS", 1.0)
    (line,) = lend(None)
    assert "its client does not reach the server" in line
    assert not os.path.exists(f"/proc/{client_of(tmp_path)}")


def test_client_without_heartbeats_ends_by_itself(install, tmp_path, monkeypatch):
    monkeypatch.setattr(lent_hosts, "PATIENCE_SECONDS", 1)

    async def vanish(host):
        client = await until(lambda: client_of(tmp_path))
        host.task.cancel()
        await asyncio.wait([host.task])
        await host._shell.close()
        await until(lambda: not os.path.exists(f"/proc/{client}"))

    assert lend("ws1", vanish) == []


LENDS = """
import asyncio, sys
from pyboinc.lab.clients.lent_hosts import Lending
from pyboinc.lab.clients.project_login import ProjectLogin

async def lend():
    login = ProjectLogin("http://pyboinc.invalid/", "key", "http://127.0.0.1:1/", "1024\\n.\\n")
    async with Lending(login, None, "", print).of(["ws1"], lambda: False) as (host,):
        await host.task

asyncio.run(lend())
"""


def test_client_has_the_signing_key_and_ends_with_a_killed_process_group(install, tmp_path):
    def await_that(happens):
        return asyncio.run(asyncio.wait_for(until(happens), 60))

    with subprocess.Popen([sys.executable, "-c", LENDS], start_new_session=True) as lender:
        try:
            client = await_that(lambda: client_of(tmp_path))
        finally:
            os.killpg(lender.pid, signal.SIGKILL)
    await_that(lambda: not os.path.exists(f"/proc/{client}"))
    (state,) = tmp_path.glob("cache/pyboinc/hosts/*/project-*/client_state.xml")
    assert "<code_sign_key>\n1024" in state.read_text()


def test_directories_of_projects_that_are_long_unused_are_removed(install, tmp_path):
    place = tmp_path / "cache/pyboinc/hosts" / os.uname().nodename
    for name in "project-old", "project-recent":
        (place / name).mkdir(parents=True)
    os.utime(place / "project-old", (0, 0))
    lend("ws1", lambda host: until(lambda: client_of(tmp_path)))
    assert [(place / name).exists() for name in ("project-old", "project-recent")] == [False, True]


def test_projects_share_a_computer_but_each_has_one_client(install, tmp_path):
    reports = []

    def lending(key):
        project = ProjectLogin("http://pyboinc.invalid/", key, "http://127.0.0.1:1/")
        return Lending(project, None, "", lambda text, _: reports.append(text))

    async def lend_three_times():
        first = lending("first").of(["ws1"], says_goodbye=lambda: False)
        second = lending("second").of(["ws1"], says_goodbye=lambda: False)
        async with first, second:
            await until(lambda: len(list(tmp_path.glob("cache/**/connected"))) == 2)
            async with lending("first").of(["ws1"], says_goodbye=lambda: False) as (host,):
                await host.task

    asyncio.run(asyncio.wait_for(lend_three_times(), 60))
    assert "they share its cores" in reports[0]
    assert "another of your commands is using it" in reports[-1]
