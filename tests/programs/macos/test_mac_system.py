"""Tests ``pyboinc.system`` and the short paths, and that the imitation hides what a Mac lacks."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import subprocess
from pathlib import Path

import pytest
from job_hosts.mac import IMITATION, MacWorkdir

from pyboinc.errors import BackendError
from pyboinc.system import process_table, short_paths, storage
from pyboinc.worker import copy_socket, processes

DIFFERENCES = """
import ctypes, multiprocessing, os, select, signal, socket, subprocess, sys

def failure(action):
    try:
        action()
    except (OSError, AttributeError) as error:
        return type(error).__name__

zombie = subprocess.Popen(["true"], process_group=0)
while b"Z" not in subprocess.check_output(["ps", "-o", "stat=", "-p", str(zombie.pid)]):
    pass
end, other = socket.socketpair()
other.close()
poller = select.poll()
poller.register(end, 0)
print(sys.platform, multiprocessing.get_start_method(), poller.poll(0))
for action in (
    lambda: os.listdir("/proc/self"),
    lambda: os.memfd_create,
    lambda: ctypes.CDLL(None).inotify_init1,
    lambda: socket.socket(socket.AF_UNIX).bind("/" + "x" * 105),
    lambda: os.killpg(zombie.pid, signal.SIGKILL),
):
    print(failure(action))
"""


def test_imitation_behaves_like_a_mac(tmp_path: Path) -> None:
    """On a real Mac, this test checks what the imitation assumes."""
    assert MacWorkdir(tmp_path, {"fit.py": DIFFERENCES}).run_script().stdout.splitlines() == [
        "darwin spawn []",
        "FileNotFoundError",
        "AttributeError",
        "AttributeError",
        "OSError",
        "PermissionError",
    ]


def test_imitation_does_not_import_the_product() -> None:
    assert "pyboinc" not in (IMITATION / "macos_imitation.py").read_text()


def test_ps_finds_descendants_and_their_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_table, "LINUX", False)
    command = ["sh", "-c", "exec 3<&0; cat <&3 & echo $!; wait"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        cat = int(shell.stdout.readline())
        assert process_table.descendants(shell.pid) == {cat: shell.pid}
        assert shell.pid in process_table.children(os.getpid())
        assert process_table.memory_used(shell.pid) > 100_000
    assert process_table.memory_used(shell.pid) == 0


def test_memory_is_unknown_without_ps(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_, **__):
        raise FileNotFoundError

    monkeypatch.setattr(process_table, "LINUX", False)
    monkeypatch.setattr(os, "posix_spawn", refuse)
    assert process_table.memory_used() == 0


@pytest.mark.parametrize(("number", "falls_back"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_fsync_replaces_only_an_unsupported_full_sync(
    monkeypatch: pytest.MonkeyPatch, number: int, falls_back: bool
) -> None:
    def fail(*_):
        raise OSError(number, os.strerror(number))

    synced = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", synced.append)
    if falls_back:
        storage.sync(7)
    else:
        with pytest.raises(OSError, match=os.strerror(number)):
            storage.sync(7)
    assert synced == [7] * falls_back


def test_output_of_mount_is_parsed() -> None:
    text = (
        "/dev/disk3s1s1 on / (apfs, sealed, local, read-only, journaled)\n"
        "//ann@nas/data on /Volumes/my data (1) (smbfs, nodev, nosuid, mounted by ann)\n"
    )
    assert storage.parse_bsd_mounts(text) == [("/", "apfs"), ("/Volumes/my data (1)", "smbfs")]


def test_short_path_is_a_temporary_link(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    deep = tmp_path / ("deep" * 20)
    deep.mkdir()
    monkeypatch.setenv("TMPDIR", str(deep))
    short = short_paths.ShortPath(40)
    link = short.to(str(deep))
    assert len(link) <= 40
    assert os.path.samefile(link, deep)
    assert (short.to(str(deep)), short.to("/short")) == (link, "/short")
    short.close()
    assert not os.path.lexists(link)


def test_missing_temporary_directories_are_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", "/missing")
    monkeypatch.setattr(short_paths, "_STANDARD_DIRECTORIES", ())
    assert short_paths.ShortPath(40).to("/deep" * 20) == "/deep" * 20
    with pytest.raises(BackendError, match="/missing: No such file.*set TMPDIR"):
        copy_socket.listen()


def test_killing_a_slave_that_is_gone_is_no_error() -> None:
    with subprocess.Popen(["true"]) as child:
        child.wait()
    assert processes.signal_group(child.pid, signal.SIGKILL) is None
