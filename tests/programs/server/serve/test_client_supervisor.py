"""Tests of the process that supervises local BOINC clients, with a shell script as the client."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from runs.masters import TIMEOUT, Workdir, waits_for_a_lock
from servers.served_masters import command_lines, install_keys

from pyboinc.server.client_files import ClientVersion
from pyboinc.server.serve.client_supervisor import Client, gpu_variables

FAKE_CLIENT = """#!/bin/sh
[ "$1" = --version ] && { echo "7.20.5 x86_64-pc-linux-gnu"; exit; }
trap 'sleep 0.5; echo ends >> "$HOME/../log"; exit' TERM
echo begins >> "$HOME/../log"
while :; do sleep 0.05; done
"""
"""Logs its start and its end, and takes half a second to exit after SIGTERM."""


KEYS = ["0" * 32, "1" * 32]
"""Two account keys.  The client for the n-th key gets the subdirectory n, counted from 1."""


def write_fake_client(workdir: Path) -> Path:
    """Write the fake client into *workdir*, and return its path."""
    program = workdir / "boinc"
    program.write_text(FAKE_CLIENT)
    program.chmod(0o755)
    return program


def start_supervisor(
    directory: Path, program: Path, keys: Sequence[str] = KEYS[:1]
) -> subprocess.Popen[bytes]:
    """Start a supervisor with a client for each of *keys*; closing its stdin stops them."""
    settings = {
        "directory": str(directory),
        "program": str(program),
        "url": "http://127.0.0.1:1/pyboinc_0/",
        "keys": keys,
    }
    command = [sys.executable, "-m", "pyboinc.server.serve.client_supervisor"]
    supervisor = subprocess.Popen(command, stdin=subprocess.PIPE)
    assert supervisor.stdin is not None
    supervisor.stdin.write(json.dumps(settings).encode() + b"\n")
    supervisor.stdin.flush()
    return supervisor


def wait_until(condition: Callable[[], object]) -> None:
    """Wait until *condition* holds."""
    end = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < end, "it did not happen"
        time.sleep(0.02)


def test_new_supervisor_waits_for_previous_clients(tmp_path: Path) -> None:
    program = write_fake_client(tmp_path)
    log = tmp_path / "clients/log"

    def log_lines() -> list[str]:
        return log.read_text().split() if log.exists() else []

    first = start_supervisor(tmp_path / "clients", program)
    wait_until(log_lines)
    second = start_supervisor(tmp_path / "clients", program)
    wait_until(lambda: waits_for_a_lock(second.pid) or len(log_lines()) > 1)
    assert log_lines() == ["begins"]
    assert first.stdin is not None and second.stdin is not None
    first.stdin.close()
    wait_until(lambda: len(log_lines()) == 3)
    second.stdin.close()
    assert [first.wait(TIMEOUT), second.wait(TIMEOUT)] == [0, 0]
    assert log_lines() == ["begins", "ends"] * 2


@pytest.mark.parametrize(
    ("version", "disables_docker"), [((7, 20, 5), False), ((8, 0, 4), False), ((8, 2, 15), True)]
)
def test_a_client_starts_no_container(
    tmp_path: Path, version: ClientVersion, disables_docker: bool
) -> None:
    """Clients from 8.2 on must be told not to use Docker; older ones would warn about the option.

    The directory is first set up for an old client, to check that an upgrade is noticed.
    """
    client = Client(tmp_path / "1", "boinc")
    for client_version in ((7, 16, 1), version):
        client.prepare("http://127.0.0.1:1/pyboinc_0/", KEYS[0], 2, client_version)
    configuration = (tmp_path / "1/cc_config.xml").read_text()
    assert ("<dont_use_docker>1</dont_use_docker>" in configuration) is disables_docker


def test_keys_and_passwords_are_visible_only_to_owner(tmp_path: Path) -> None:
    clients = tmp_path / "clients"
    (clients / "1").mkdir(parents=True)
    # Client 1 was set up by an earlier PyBOINC: the password for controlling it is its account key.
    (clients / "1/gui_rpc_auth.cfg").write_text(KEYS[0])
    (clients / "1/attached").write_text(f"http://127.0.0.1:1/pyboinc_0/\n{KEYS[0]}\n")
    supervisor = start_supervisor(clients, write_fake_client(tmp_path), KEYS)
    wait_until(
        lambda: (clients / "log").exists() and (clients / "log").read_text().count("begins") == 2
    )
    passwords = {(clients / name / "gui_rpc_auth.cfg").read_text().strip() for name in "12"}
    visible_commands = command_lines()

    assert str(clients) in visible_commands
    assert len(passwords) == 2 and not passwords & {*KEYS}
    assert not [secret for secret in (*KEYS, *passwords) if secret in visible_commands]
    for client in (clients / "1", clients / "2"):
        assert client.stat().st_mode & 0o777 == 0o700
    assert [path for path in (clients / "2").iterdir() if path.stat().st_mode & 0o077] == []
    assert supervisor.stdin is not None
    supervisor.stdin.close()
    assert supervisor.wait(TIMEOUT) == 0


FORKING_MASTER = """
import os
from pathlib import Path
from pyboinc.server.serve.attaching import ManagedClients, ProjectAccess

clients = ManagedClients(Path.cwd(), 1, is_quiet=True)
clients.attach(ProjectAccess("", "", "http://127.0.0.1:1/pyboinc_0/", ["0" * 32]))
reader, writer = os.pipe()
if os.fork() == 0:  # it lives as long as the master, like a pool's program copy
    os.close(writer)
    os.read(reader, 1)
    os._exit(0)
clients.stop()
"""


def test_clients_stop_although_the_master_has_forked(tmp_path):
    write_fake_client(tmp_path)
    environ = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    command = [sys.executable, "-c", FORKING_MASTER]
    assert subprocess.call(command, cwd=tmp_path, env=environ, timeout=TIMEOUT) == 0


def test_run_ends_with_an_error_once_its_only_client_is_given_up(tmp_path):
    (tmp_path / "bin").mkdir()
    program = write_fake_client(tmp_path / "bin")
    program.write_text(FAKE_CLIENT.replace("trap ", "echo no such user; exit 1; trap "))
    workdir = Workdir(tmp_path / "job")
    install_keys(workdir / ".pyboinc/local")
    path = f"{program.parent}{os.pathsep}{os.environ['PATH']}"
    ran = workdir.run("--boinc-clients", "1", environ={"PATH": path})
    assert (ran.code, "workers on this computer take jobs too" in ran.stderr) == (0, True), ran

    command = sys.executable, "app_master.py", "--fresh", "--boinc-clients", "1"
    ran = workdir.run(command=command, environ={"PATH": path})
    assert (ran.code, "no BOINC client keeps running" in ran.stderr) == (2, True), ran
    assert (workdir / ".pyboinc/local/clients/1/start.txt").read_text() == "no such user\n"


def test_client_inherits_only_what_it_needs_to_find_the_gpus(tmp_path: Path) -> None:
    (tmp_path / "libcuda.so.1").touch()
    needed = {"CUDA_VISIBLE_DEVICES": "1", "LD_LIBRARY_PATH": str(tmp_path)}
    environ = needed | {"TOKEN": "secret", "LD_LIBRARY_PATH": f"{tmp_path / 'other'}:{tmp_path}"}
    assert gpu_variables(environ) == needed
