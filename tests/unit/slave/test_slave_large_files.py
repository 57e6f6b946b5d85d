"""Tests how a host links a job's large files, where its system refuses a link or a ``chmod``.

The *store* is the directory in which a BOINC client keeps the downloads that its jobs share.
"""

from __future__ import annotations

import errno
import os
import subprocess
from hashlib import sha256
from pathlib import Path
from typing import Any, NoReturn

import pytest
from job_hosts.computers import pack
from job_hosts.slot_python import python

from pyboinc import codec
from pyboinc.errors import SlaveError
from pyboinc.jobs.backend_api.causes import parse_stderr
from pyboinc.slave import files as slave_files
from pyboinc.slave.files import OUTPUTS_MEMBER, unpack
from pyboinc.slave.large_files import LARGE_FILES_MEMBER, LargeFile, to_member
from pyboinc.slave.program import SlaveProgram, place_data

CONTENT = b"#!/bin/sh\necho solved\n"

REFUSED_LINKS = [[], ["symlink"], ["symlink", "link"]]
"""Most users of Windows may not create symbolic links, and some disks have no links at all."""


def refuse(*_: Any) -> NoReturn:
    raise PermissionError(errno.EPERM, "Operation not permitted")


class Host:
    """A host whose store has one large file, which the slave knows as ``solve``."""

    def __init__(self, path: Path, patch: pytest.MonkeyPatch) -> None:
        self.path = path
        self._patch = patch
        self._digest = sha256(CONTENT).hexdigest()
        self.stored = path / "large" / self._file(is_executable=False).stored_name
        self.stored.parent.mkdir()
        self.download()
        patch.setattr(slave_files, "_MAX_COPY_BYTES", 0)

    def _file(self, is_executable: bool) -> LargeFile:
        return LargeFile("solve", self._digest, len(CONTENT), is_executable, False)

    def download(self, content: bytes = CONTENT) -> None:
        self.stored.unlink(missing_ok=True)
        self.stored.write_bytes(content)
        self.stored.chmod(0o660)

    def refuse(self, *functions: str) -> None:
        for name in functions:
            self._patch.setattr(os, name, refuse)

    def give_store_to_another_user(self) -> None:
        """As on macOS: a job may read and remove a download, but not change its mode or time."""
        for name in ("chmod", "utime", "link"):
            function = getattr(os, name)

            def unless_stored(path: str, *arguments: Any, function: Any = function) -> None:
                (refuse if Path(path).resolve() == self.stored else function)(path, *arguments)

            self._patch.setattr(os, name, unless_stored)

    def archive(self, is_executable: bool, members: dict[str, str]) -> str:
        listed = to_member([self._file(is_executable)]).decode()
        (self.path / "archives").mkdir(exist_ok=True)
        return str(pack(self.path / "archives/a.zip", {LARGE_FILES_MEMBER: listed, **members}))

    def unpack(self, is_executable: bool = False) -> SlaveProgram:
        store = str(self.stored.parent)
        unpack(self.archive(is_executable, {"slave.py": ""}), str(self.path / "program"), store)
        return SlaveProgram(str(self.path / "program"), "slave.py", store)

    def start(self, is_executable: bool = False) -> Path:
        """Prepare a job's working directory; return the large file's path there."""
        place_data(self.unpack(is_executable), str(self.path / "files"))
        return self.path / "files/solve"


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path.resolve(), monkeypatch)


def assert_blames_the_host(error: pytest.ExceptionInfo[SlaveError]) -> None:
    assert parse_stderr(str(error.value)).found_damaged_file


@pytest.mark.parametrize("refused", REFUSED_LINKS)
def test_damaged_download_is_removed(host: Host, refused: list[str]) -> None:
    host.refuse(*refused)
    host.download(CONTENT.upper())
    with pytest.raises(SlaveError, match="solve was damaged.* has been removed") as error:
        host.start()
    assert_blames_the_host(error)
    assert not host.stored.exists()


@pytest.mark.parametrize("refused", REFUSED_LINKS)
def test_missing_download_is_reported_as_missing(host: Host, refused: list[str]) -> None:
    host.refuse(*refused)
    host.stored.unlink()
    with pytest.raises(SlaveError, match="solve is missing") as error:
        host.start()
    assert_blames_the_host(error)


def test_new_download_stays_when_a_job_still_has_the_damaged_one(host: Host) -> None:
    host.refuse("symlink")
    host.download(CONTENT.upper())
    program = host.unpack()
    host.download()
    with pytest.raises(SlaveError, match="solve was damaged"):
        program.check_large_files()
    assert host.stored.read_bytes() == CONTENT


def test_damaged_download_that_cannot_be_removed_is_still_reported(host: Host) -> None:
    """Windows does not remove a file that another job has open."""
    host.download(CONTENT.upper())
    program = host.unpack()
    host.refuse("unlink")
    with pytest.raises(SlaveError, match="solve was damaged.* cannot be removed") as error:
        program.check_large_files()
    assert_blames_the_host(error)


def test_program_runs_although_its_download_cannot_be_made_executable(host: Host) -> None:
    host.give_store_to_another_user()
    program = host.start(is_executable=True)
    assert subprocess.check_output([program]) == b"solved\n"
    assert program.stat().st_mode & 0o222 == 0


def test_data_of_another_user_is_not_copied(host: Host) -> None:
    host.give_store_to_another_user()
    assert host.start().samefile(host.stored)


def test_damaged_download_is_removed_although_the_job_has_a_copy(host: Host) -> None:
    host.download(CONTENT.upper())
    host.give_store_to_another_user()
    with pytest.raises(SlaveError, match="solve was damaged"):
        host.start(is_executable=True)
    assert not host.stored.exists()


def run_without_symbolic_links(host: Host, slave: str) -> subprocess.CompletedProcess[str]:
    """Run a whole job, whose slave returns every file that it writes."""
    archive = host.archive(False, {"slave.py": f"import pyboinc\n{slave}", OUTPUTS_MEMBER: "*\n"})
    (host.path / "in").write_bytes(codec.encode(0))
    code = (
        "import os, sys; from pyboinc.slave import runner\n"
        "def refuse(*_): raise PermissionError\n"
        "os.symlink = refuse; os._exit(runner.main(sys.argv[1:]))"
    )
    return python(host.path, "-c", code, archive, "slave.py")


def test_job_that_writes_through_a_hard_link_removes_the_download(host: Host) -> None:
    slave = (
        "import os\n"
        "path = os.path.join(os.path.dirname(__file__), 'solve')\n"
        "os.chmod(path, 0o666)\n"  # as it is on Windows
        "with open(path, 'r+') as file: file.write('oops')\n"
        "pyboinc.pyboinc_return_output(1)"
    )
    run = run_without_symbolic_links(host, slave)
    assert (run.returncode, "solve was damaged" in run.stderr) == (1, True), run.stderr
    assert not host.stored.exists()


def test_verifying_a_download_does_not_count_as_writing_it(host: Host) -> None:
    run = run_without_symbolic_links(host, "pyboinc.pyboinc_return_output(1)")
    assert (run.returncode, run.stderr) == (0, "")
