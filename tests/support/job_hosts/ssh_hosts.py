"""Runs a real ``sshd`` for an account without root, Python or BOINC, in a bubblewrap sandbox."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from servers.served_site import free_port

from job_hosts.bare_hosts import BARE_HOST, libraries_of, libraries_of_python
from job_hosts.clients import until

_SSHD = "/usr/sbin/sshd"

SSH_HOST = [
    *BARE_HOST,
    pytest.mark.skipif(not os.path.exists(_SSHD), reason="needs openssh-server (apt)"),
]
"""Marks for tests with such a host.  No others reach their lines, so they are measured."""

HOST_NAME = "workstation"

_PROGRAMS = (
    "sh cat chmod df env flock getconf gzip head ln mkdir mv nice nproc rm sed sleep tail tar "
    "timeout touch tr uname"
)

_SERVER = """\
ListenAddress 127.0.0.1:{port}
HostKey {keys}/host
AuthorizedKeysFile {keys}/authorized
StrictModes no
LogLevel VERBOSE
PidFile none
"""

_CLIENT = """\
Host ws1 ws1-again refused
    HostName 127.0.0.1
    Port {port}
    IdentityFile {keys}/user
    IdentitiesOnly yes
    UserKnownHostsFile {keys}/known
    StrictHostKeyChecking no
Host refused
    User nobody
Host behind
    ProxyJump ws1
Host unknown
    ProxyCommand false
Host *
    User ann
"""


class SshHost:
    """The host ``ws1``, whose files are in the new *directory*.

    It shares the network, and with *shares_disk* all files but those in /tmp.
    """

    def __init__(self, directory: Path, shares_disk: bool = False) -> None:
        self._shares_disk = shares_disk
        self.home = directory / "home"
        self.place = self.home / ".cache/pyboinc/hosts" / HOST_NAME
        self.bin = directory / "bin"
        """Has an ``ssh`` that knows this host, and reaches no other."""
        self._keys = keys = directory / "keys"
        self._port = free_port()
        for path in self.home, self.bin, keys:
            path.mkdir(parents=True)
        for name in "host", "user":
            command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keys / name]
            subprocess.run(command, check=True)
        self.allow_logins(True)
        (keys / "server").write_text(_SERVER.format(port=self._port, keys=keys))
        (keys / "client").write_text(_CLIENT.format(port=self._port, keys=keys))
        home = self.home if shares_disk else "/home/ann"
        (keys / "passwd").write_text(f"ann:x:1234:1234::{home}:/bin/sh\n")
        ssh = self.bin / "ssh"
        ssh.write_text(
            f'#!/bin/sh\necho $$ >> {keys}/pids\nexec {shutil.which("ssh")} -F {keys}/client "$@"\n'
        )
        ssh.chmod(0o700)
        programs = {f"/bin/{name}": str(shutil.which(name)) for name in _PROGRAMS.split()}
        programs |= {str(path): str(path) for path in Path("/usr/lib/openssh").glob("sshd-*")}
        self.files = {
            **programs,
            **libraries_of([_SSHD, *programs.values()]),
            **libraries_of_python(),
            _SSHD: _SSHD,
            "/bin/sync": "/bin/true",  # the real one would wait for the files of all other tests
            "/etc/passwd": str(keys / "passwd"),
            str(keys): str(keys),
        }
        """The original of each of the host's files."""

    def allow_logins(self, are_allowed: bool) -> None:
        key = (self._keys / "user.pub").read_text()
        (self._keys / "authorized").write_text(key if are_allowed else "")

    def log(self) -> str:
        return (self._keys / "log").read_text()

    def cut_connection(self) -> None:
        """End the connections, and refuse others until :meth:`allow_logins`."""
        self.allow_logins(False)
        for pid in (self._keys / "pids").read_text().split():
            with suppress(FileNotFoundError, ProcessLookupError):
                if str(self._keys) in Path(f"/proc/{pid}/cmdline").read_text():
                    os.kill(int(pid), signal.SIGKILL)

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        command = ["ssh", "-F", self._keys / "client", "ws1", "sh"]
        return subprocess.run(command, input=script, capture_output=True, text=True, timeout=60)

    def processes(self) -> dict[int, str]:
        """Return the names of the processes that work in PyBOINC's directory, by their ID here."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            try:
                is_inside = "/pyboinc/hosts/" in os.readlink(process / "cwd")
                if is_inside and (process / "root/home/ann").samefile(self.home):
                    found[int(process.name)] = (process / "comm").read_text().strip()
            except OSError:
                continue  # it has ended, or is another user's
        return found

    @contextmanager
    def running(self) -> Iterator[SshHost]:
        options = ["--unshare-all", "--share-net", "--die-with-parent", "--hostname", HOST_NAME]
        options += ["--uid", "1234", "--gid", "1234", "--clearenv"]
        if self._shares_disk:
            options += ["--bind", "/", "/", "--tmpfs", "/tmp"]
            options += ["--ro-bind", str(self._keys / "passwd"), "/etc/passwd"]
        # Before the host's files are mounted, because the keys may be in /dev/shm.
        options += ["--proc", "/proc", "--dev", "/dev"]
        if not self._shares_disk:
            for path, original in self.files.items():
                options += ["--ro-bind", original, path]
            options += ["--bind", str(self.home), "/home/ann", "--remount-ro", "/"]
        command = ["bwrap", *options, _SSHD, "-D", "-e", "-f", str(self._keys / "server")]
        with (
            (self._keys / "log").open("w") as log,
            subprocess.Popen(command, stderr=log, start_new_session=True) as server,
        ):
            try:
                until(self._is_listening)
                yield self
            finally:
                os.killpg(server.pid, signal.SIGKILL)

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0
