"""Tests that a job's wheels are unpacked once, and only if the signed archive names them.

An *entry* is the directory in the cache that holds one unpacked wheel.  While a job unpacks it,
it is called ``ENTRY.PID``, and the job keeps touching the file ``ENTRY.busy``, so that others wait.
An *environment* has the files of all the wheels of a job.
"""

from __future__ import annotations

import errno
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from unittest.mock import Mock

import pytest

from pyboinc.errors import RejectedArchive
from pyboinc.shipping.app_versions.runtimes import PYTHON_VERSION
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave import package_cache
from pyboinc.slave.package_cache import CACHE, install, remove_unused, wheel_name
from pyboinc.slave.wheel_layout import Layout

LIBRARY = f"lib/python{PYTHON_VERSION}/site-packages"
FILES = {
    "waves/__init__.py": b"height = 7\n",
    "waves/tool": b"#!/bin/sh\n",
    "waves-1.data/platlib/tides.py": b"",
    "waves-1.data/scripts/waves": b"",
    "waves.pth": b"waves\n",
}


class Download:
    """A wheel with these *files*, as a client has downloaded it into the directory *path*."""

    def __init__(self, path: Path, files: dict[str, bytes] = FILES) -> None:
        data = uncompressed_zip(files, ["waves/tool"])
        self.digest = sha256(data).hexdigest()
        self.file = path / wheel_name(self.digest)
        self.file.write_bytes(data)
        self.cache = path / CACHE
        self.entry = self.cache / f"wheel-{self.digest[:32]}"

    def install(self, *others: Download) -> Path:
        """Begin a job with this wheel and *others*, after the last has ended; return its prefix."""
        end_job()
        digests = [wheel.digest for wheel in (self, *others)]
        install(digests, lambda name: str(self.file.with_name(name)), str(self.cache))
        return Path(sys.prefix)

    def entries(self) -> list[Path]:
        """Return what is in the cache besides environments."""
        return [path for path in self.cache.iterdir() if not path.name.startswith("env-")]


def end_job() -> None:
    while package_cache._locks:
        os.close(package_cache._locks.pop())


@pytest.fixture
def wheel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Download]:
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("prefix", "exec_prefix", "executable"):  # so that they are restored
        monkeypatch.setattr(sys, name, getattr(sys, name))
    monkeypatch.setenv("PYTHONPATH", "")
    monkeypatch.setenv("PATH", os.environ["PATH"])
    yield Download(tmp_path)
    end_job()


def test_wheel_is_installed_ahead_of_bundled_packages(wheel: Download) -> None:
    """On ``sys.path``, a job's wheel must precede the packages built into the app version."""
    library = wheel.install() / LIBRARY
    assert sys.path[1] == os.environ["PYTHONPATH"] == str(library)
    assert sys.path[-1] == str(library / "waves"), "its .pth file names this"
    assert set(os.listdir(library)) == {"tides.py", "waves", "waves.pth"}
    assert os.access(library / "waves/tool", os.X_OK)


def test_every_file_is_where_an_installer_puts_it(wheel: Download, tmp_path: Path) -> None:
    places = {f"a/b.{suffix}": f"{LIBRARY}/a/b.{suffix}" for suffix in ("h", "c", "pyx", "lib")}
    places |= {
        "a-1.data/data/share/a/table": "share/a/table",
        "a-1.data/scripts/tool": "bin/tool",
        "a-1.data/headers/a.h": f"include/site/python{PYTHON_VERSION}/a/a.h",
        "maps.data/europe": f"{LIBRARY}/maps.data/europe",
    }
    prefix = Download(tmp_path, {name: name.encode() for name in places}).install()
    assert [(prefix / path).read_text() for path in places.values()] == list(places)


def test_wheels_share_one_directory(wheel: Download, tmp_path: Path) -> None:
    files = {"waves/deep/__init__.py": b"depth = 3\n", "waves/__init__.py": b"", "tides.py/a": b""}
    wheel.install(Download(tmp_path, files))
    code = "import sys, waves.deep; print(waves.height, waves.deep.depth, sys.prefix)"
    output = subprocess.check_output([sys.executable, "-I", "-c", code], text=True)
    assert output == f"7 3 {sys.prefix}\n"


def test_scripts_and_entry_points_run_with_the_jobs_packages(
    wheel: Download, tmp_path: Path
) -> None:
    script = '#!python\n"""Doc."""\nfrom __future__ import annotations\nimport sys, waves\n'
    files = {
        "a-1.data/scripts/script": f"{script}print(waves.height, sys.argv[1:])".encode(),
        "a-1.data/scripts/shell": b"#!/bin/sh\necho shell",
        "a-1.dist-info/entry_points.txt": b"[plugins]\nplugin = a:b\n"
        b"[console_scripts]\n../outside = a:b\ncommand = a:Tool.main [extra]\n",
        "a.py": b"class Tool:\n def main(): print('command')",
    }
    (tmp_path / "BOINC Data").mkdir()
    downloads = [Download(tmp_path / "BOINC Data", each) for each in (files, FILES)]
    prefix = downloads[0].install(downloads[1])
    names = "script", "shell", "command"
    outputs = [subprocess.check_output([name, "a b"], stderr=subprocess.STDOUT) for name in names]
    assert outputs == [b"7 ['a b']\n", b"shell\n", b"command\n"]
    assert set(os.listdir(prefix / "bin")) == {*names, "python", "python3", "waves"}


def test_windows_has_its_own_layout_and_no_launchers() -> None:
    layout = Layout("3.12", is_windows=True)
    assert layout.path_of("a.py") == "Lib/site-packages/a.py"
    assert layout.path_of("a-1.data/scripts/a.exe") == "Scripts/a.exe"
    assert layout.scripts_from("a-1.data/scripts/a", lambda _: b"#!python\n") == {}


def test_scripts_of_bundled_packages_are_found_last(wheel: Download, tmp_path: Path) -> None:
    sys.prefix = str(tmp_path)
    (tmp_path / "bin").mkdir()
    install([], str, str(wheel.cache))
    assert os.environ["PATH"].endswith(f":{tmp_path}/bin")


def test_incomplete_entry_of_an_earlier_release_is_neither_used_nor_removed(
    wheel: Download,
) -> None:
    earlier = wheel.cache / wheel.digest[:32]
    earlier.mkdir(parents=True)
    (earlier / ".sizes").write_text("{}")
    (earlier / ".source").write_text(f"../{wheel.file.name}")
    assert (wheel.install() / LIBRARY / "tides.py").exists()
    assert earlier.exists()


def test_environments_share_files_and_check_them_only_once(
    wheel: Download, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = wheel.install() / LIBRARY / "tides.py"
    second = wheel.install(Download(tmp_path, {"a.py": b""})) / LIBRARY / "tides.py"
    assert first != second
    assert first.samefile(second)
    completed = (first.parents[3] / ".sizes").stat().st_ctime_ns
    while first.stat().st_ctime_ns <= completed:  # the file system's clock advances in steps
        first.chmod(0o444)
    wheel.install()
    monkeypatch.setattr(package_cache, "_checksum", Mock(side_effect=AssertionError))
    wheel.install()


def test_files_are_copied_where_links_are_impossible(
    wheel: Download, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("link", "symlink"):
        monkeypatch.setattr(os, name, Mock(side_effect=PermissionError))
    tool = wheel.install() / LIBRARY / "waves/tool"
    assert (tool.read_bytes(), tool.stat().st_mode & 0o777) == (FILES["waves/tool"], 0o555)
    assert os.path.exists(sys.executable)


def test_old_environment_is_removed_unless_a_job_uses_it(
    wheel: Download, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    idle, busy, recent = (wheel.install(Download(tmp_path, {name: b""})) for name in "abc")
    end_job()
    package_cache._locks.append(package_cache._lock(str(busy)))
    for environment in idle, busy:
        os.utime(environment / ".wheels", (0, 0))
    monkeypatch.setattr(package_cache, "_KEPT_ENVIRONMENTS", 1)
    remove_unused(str(wheel.cache))
    assert set(wheel.cache.glob("env-*")) == {busy, recent}


@pytest.mark.parametrize("is_damaged", [False, True])
def test_environment_is_removed_with_its_wheel(wheel: Download, is_damaged: bool) -> None:
    environment = wheel.install()
    end_job()
    wheel.file.unlink()
    if is_damaged:
        (environment / ".wheels").unlink()
    remove_unused(str(wheel.cache))
    assert os.listdir(wheel.cache) == []


def test_wheel_that_the_signature_does_not_name_is_rejected(wheel: Download) -> None:
    wheel.file.write_bytes(wheel.file.read_bytes().replace(b"= 7", b"= 8"))
    with pytest.raises(RejectedArchive, match="not the one that the signed archive names"):
        wheel.install()
    assert os.listdir(wheel.cache) == []


def test_member_outside_the_entry_is_rejected(wheel: Download, tmp_path: Path) -> None:
    with pytest.raises(RejectedArchive, match="cannot be unpacked"):
        Download(tmp_path, {"a/../../b.py": b""}).install()
    assert os.listdir(wheel.cache) == []


@pytest.mark.parametrize("name", [f"{LIBRARY}/waves/__init__.py", ".sizes"])
def test_entry_emptied_by_a_power_failure_is_unpacked_again(wheel: Download, name: str) -> None:
    path = wheel.install() / name
    path.chmod(0o644)
    path.write_bytes(b"")
    wheel.install()
    assert path.read_bytes()
    assert set(wheel.cache.iterdir()) == {wheel.entry, Path(sys.prefix)}


def test_cached_files_are_read_only(wheel: Download) -> None:
    library = wheel.install() / LIBRARY
    modes = {name: (library / name).stat().st_mode & 0o777 for name in ("tides.py", "waves/tool")}
    assert modes == {"tides.py": 0o444, "waves/tool": 0o555}


def rewrite(path: Path) -> None:
    path.chmod(0o644)
    path.write_bytes(b"height = 8\n")
    path.chmod(0o444)


def replace(path: Path) -> None:
    path.with_name("new").write_bytes(b"height = 8\n")
    path.with_name("new").replace(path)


def rewrite_and_restore_time(path: Path) -> None:
    """Rewrite a file, and restore its modification time, so that only its ctime shows the change.

    The cache checks the files that are newer than ``.sizes``, so the ctime must be later than that.
    """
    before = path.stat()
    completed = max(Path(sys.prefix, ".sizes").stat().st_ctime_ns, before.st_ctime_ns)
    while path.stat().st_ctime_ns <= completed:  # the file system's clock advances in steps
        rewrite(path)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize("change", [rewrite, replace, rewrite_and_restore_time, Path.unlink])
def test_file_changed_at_the_same_size_is_unpacked_again(
    wheel: Download, change, tmp_path: Path
) -> None:
    """The file is shared with another environment, and has been checked since it was linked."""
    other = Download(tmp_path, {"a.py": b""})
    wheel.install()
    wheel.install(other)
    change(wheel.install() / LIBRARY / "waves/__init__.py")
    for environment in wheel.install(other), wheel.install():
        assert (environment / LIBRARY / "waves/__init__.py").read_bytes() == b"height = 7\n"


def test_entry_with_an_added_or_touched_file_is_not_unpacked_again(wheel: Download) -> None:
    library = wheel.install() / LIBRARY
    (library / "waves/table.cache").write_bytes(b"slow to compute")
    (library / "waves/tool").chmod(0o755)
    (library / "waves/tool").touch()
    wheel.install()
    assert (library / "waves/table.cache").exists()


@pytest.mark.parametrize("copy", ["copy", "copy2", "copytree"])
def test_copy_of_a_cached_file_is_writable(
    wheel: Download, copy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("copymode", "copystat"):
        monkeypatch.setattr(shutil, name, getattr(shutil, name))  # so that it is restored
    library = wheel.install() / LIBRARY
    package_cache.keep_copies_writable(str(wheel.cache))
    (tmp_path / "own").touch(0o444)

    if copy == "copytree":
        shutil.copytree(library / "waves", tmp_path, dirs_exist_ok=True)
    else:
        getattr(shutil, copy)(library / "waves/tool", tmp_path)
    shutil.copy(tmp_path / "own", tmp_path / "own copy")

    assert (tmp_path / "tool").stat().st_mode & 0o777 == 0o755
    assert (tmp_path / "own copy").stat().st_mode & 0o222 == 0


def test_job_waits_for_another_that_is_unpacking(
    wheel: Download, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.rmtree(wheel.install())
    partial_entry = wheel.entry.rename(wheel.entry.with_suffix(".1"))
    wheel.entry.with_suffix(".busy").touch()
    wheel.file.write_bytes(b"not read")
    # The other job finishes as soon as this one sleeps.
    clock = Mock(time=time.time, sleep=lambda _: partial_entry.rename(wheel.entry))
    monkeypatch.setattr(package_cache, "time", clock)
    assert (wheel.install() / LIBRARY / "tides.py").exists()


def test_leftovers_of_a_killed_job_are_ignored_and_removed(wheel: Download) -> None:
    (wheel.entry.with_suffix(".1") / "waves").mkdir(parents=True)
    wheel.entry.with_suffix(".busy").touch()
    os.utime(wheel.entry.with_suffix(".busy"), (0, time.time() - 60))
    wheel.install()
    remove_unused(str(wheel.cache))
    assert wheel.entries() == [wheel.entry]


@pytest.mark.parametrize("has_rival", [True, False])
def test_failed_unpacking_is_an_error_unless_another_job_succeeded(
    wheel: Download, monkeypatch: pytest.MonkeyPatch, has_rival: bool
) -> None:
    def fail(*_: str) -> None:
        if has_rival:
            wheel.entry.mkdir()
            (wheel.entry / ".checksums").write_text("{}")
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(package_cache, "_unpack", fail)
    if has_rival:
        wheel.install()
    else:
        with pytest.raises(OSError, match="full"):
            wheel.install()
    assert wheel.entries() == [wheel.entry] * has_rival


def test_follower_relies_on_the_check_of_its_leader(wheel, monkeypatch):
    prefix = wheel.install()
    monkeypatch.setattr(package_cache, "was_just_checked", True)
    (prefix / LIBRARY / "tides.py").unlink()
    assert wheel.install() == prefix and not (prefix / LIBRARY / "tides.py").exists()
