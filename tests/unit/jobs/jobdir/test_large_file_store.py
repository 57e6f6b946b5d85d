"""Tests that a large file is stored whole or not at all, and is hashed only when it has changed."""

from __future__ import annotations

import errno
import hashlib
import os
from io import BytesIO
from types import SimpleNamespace

import pytest

from pyboinc.errors import (
    ConfigurationError,
    DirectoryDamaged,
    JobDirectoryError,
    RejectedArchive,
    SlaveError,
)
from pyboinc.jobs.jobdir import JobDirectory, large_file_store
from pyboinc.jobs.jobdir.large_file_store import IncomingFile
from pyboinc.shipping.archive import large_files
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.files import unpack
from pyboinc.slave.large_files import CHUNK_BYTES, LargeFile, check, from_member, to_member

CONTENT = bytes(range(256)) * (3 * CHUNK_BYTES // 256)
DIGEST = hashlib.sha256(CONTENT).hexdigest()
FILE = LargeFile("data.bin", DIGEST, len(CONTENT), False, False)


@pytest.fixture
def directory(tmp_path):
    (tmp_path / ".pyboinc").mkdir()
    (tmp_path / "data.bin").write_bytes(CONTENT)
    return JobDirectory(tmp_path)


def describe(directory):
    return large_files.describe(directory.path, {"data.bin": directory.path / "data.bin"})


def stored_content(directory):
    return b"".join(directory.large_files.read(FILE, "reading"))


def begin_copy(directory, beginning):
    IncomingFile(directory.large_files, DIGEST, len(CONTENT), "data.bin").append(beginning)


def test_stored_file_has_the_content_and_its_md5(directory):
    large_files.store(describe(directory), directory)

    assert stored_content(directory) == CONTENT
    assert directory.large_files.md5_of(FILE) == hashlib.md5(CONTENT).hexdigest()


def test_copy_continues_where_an_earlier_one_ended(directory):
    begin_copy(directory, CONTENT[: 2 * CHUNK_BYTES])
    assert not directory.large_files.has(DIGEST, len(CONTENT))
    progress = []
    directory.large_files.show_progress = lambda *step: progress.append(step)

    large_files.store(describe(directory), directory)

    assert progress == [("storing data.bin", len(CONTENT), len(CONTENT))]
    assert stored_content(directory) == CONTENT


def test_damaged_beginning_is_copied_again(directory):
    begin_copy(directory, b"damaged")
    large_files.store(describe(directory), directory)
    assert stored_content(directory) == CONTENT


@pytest.mark.parametrize("content", [CONTENT[::-1], CONTENT[:-1], CONTENT * 2], ids=len)
def test_file_that_changes_while_it_is_stored_is_refused(directory, content):
    sources = describe(directory)
    (directory.path / "data.bin").write_bytes(content)

    with pytest.raises(ConfigurationError, match=r"data\.bin changed while it was being sent"):
        large_files.store(sources, directory)
    assert os.listdir(directory.large_files.directory) == []


def test_file_that_vanishes_is_named(directory):
    sources = describe(directory)
    (directory.path / "data.bin").unlink()

    with pytest.raises(ConfigurationError, match=r"data\.bin cannot be read: No such file"):
        large_files.store(sources, directory)
    with pytest.raises(ConfigurationError, match=r"data\.bin cannot be read: No such file"):
        describe(directory)


def test_database_with_uncommitted_log_is_refused(directory):
    (directory.path / "data.bin").write_bytes(b"SQLite format 3\0")
    (directory.path / "data.bin-wal").write_bytes(b"changes")
    with pytest.raises(ConfigurationError, match=r"latest changes are still in data\.bin-wal"):
        describe(directory)


def test_file_is_refused_before_it_fills_the_disk(directory, monkeypatch):
    status = SimpleNamespace(f_blocks=10**9, f_bavail=len(CONTENT), f_frsize=1)
    monkeypatch.setattr(large_file_store.os, "statvfs", lambda path: status)

    with pytest.raises(JobDirectoryError, match=r"data\.bin needs 3.* is free; free some space"):
        large_files.store(describe(directory), directory)
    assert os.listdir(directory.large_files.directory) == []


def test_part_that_has_filled_the_disk_is_removed(directory, monkeypatch):
    incoming = IncomingFile(directory.large_files, DIGEST, len(CONTENT), "data.bin")

    def fail(*arguments):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(large_file_store, "open", fail, raising=False)
    with pytest.raises(JobDirectoryError, match="No space left"):
        incoming.append(CONTENT)
    assert os.listdir(directory.large_files.directory) == []


def test_unchanged_copy_is_not_hashed_again(directory, monkeypatch):
    large_files.store(describe(directory), directory)
    monkeypatch.delattr(hashlib, "sha256")
    assert directory.large_files.has(DIGEST, len(CONTENT))


def test_damaged_copy_is_neither_sent_nor_used(directory):
    large_files.store(describe(directory), directory)
    path = directory.large_files.path_of(DIGEST)
    path.chmod(0o600)
    path.write_bytes(CONTENT[::-1])

    with pytest.raises(RejectedArchive, match=r"copy of data\.bin is missing or damaged"):
        directory.large_files.md5_of(FILE)
    with pytest.raises(DirectoryDamaged, match=r"copy of data\.bin, is missing or damaged"):
        stored_content(directory)
    with pytest.raises(SlaveError, match=r"copy of data\.bin was damaged.* has been removed"):
        check(str(path), FILE)
    with pytest.raises(SlaveError, match=r"copy of data\.bin is missing"):
        check(str(path), FILE)

    large_files.store(describe(directory), directory)
    assert stored_content(directory) == CONTENT


@pytest.mark.parametrize("name", ["../lock", f"{FILE.stored_name}.md5", "pyb_large_" + "0" * 32])
def test_clients_can_find_nothing_but_stored_content(directory, name):
    large_files.store(describe(directory), directory)
    assert directory.large_files.find(FILE.stored_name)
    assert directory.large_files.find(name) is None


@pytest.mark.parametrize(
    "listing",
    [
        b"not JSON",
        b"[]",
        b'[{"name": "a"}]',
        to_member([LargeFile("a", "../" + "0" * 61, 1, False, False)]),
        to_member([LargeFile("a", DIGEST, -1, False, False)]),
        to_member([FILE] * 81),
    ],
    ids=range(6),
)
def test_invalid_list_of_large_files_is_refused(listing):
    with pytest.raises(RejectedArchive, match="list of large files is invalid"):
        from_member(listing)


def test_job_with_too_many_large_files_is_refused():
    with pytest.raises(ConfigurationError, match=r"would need 81 files .* such as a zip file"):
        large_files.as_members([FILE] * 81)


def test_job_uses_a_download_that_belongs_to_another_user(tmp_path, monkeypatch):
    """That is how BOINC is installed on macOS."""
    download = tmp_path / FILE.stored_name
    download.write_bytes(CONTENT)

    def refuse_for_download(function):
        def checked(path, *arguments):
            if path == str(download):
                raise PermissionError(errno.EPERM, "not the owner")
            function(path, *arguments)

        return checked

    for name in ("chmod", "utime"):
        monkeypatch.setattr(os, name, refuse_for_download(getattr(os, name)))
    archive = BytesIO(uncompressed_zip(large_files.as_members([FILE])))
    unpack(archive, str(tmp_path / "program"), large_files=str(tmp_path))
    check(str(tmp_path / "program/data.bin"), FILE)
    assert (tmp_path / "program/data.bin").read_bytes() == CONTENT
