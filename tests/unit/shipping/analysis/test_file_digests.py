"""Tests that a file with an open memory map is flushed, so that its next write is noticed."""

import mmap
import os

import pytest

from pyboinc.shipping.analysis import file_digests
from pyboinc.shipping.analysis.content_key import MAX_HASHED_BYTES


@pytest.mark.parametrize("size", [8, MAX_HASHED_BYTES + 1], ids=["hashed", "stamped"])
def test_mapped_file_is_flushed_before_its_times_are_relied_on(tmp_path, monkeypatch, size):
    # The test directory may be on tmpfs, where a flush has no effect that could be observed.
    flushed = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: flushed.append(os.fstat(descriptor).st_ino))
    monkeypatch.setattr(file_digests, "_RECENT_NANOSECONDS", -1)
    path = tmp_path / "state.bin"
    with open(path, "w+b") as file:
        file.truncate(size)
        mapped = mmap.mmap(file.fileno(), 0)
    with mapped:
        file_digests.flush_if_not_hashed(str(path))
        assert file_digests.file_fingerprint(str(path))
    assert flushed == [path.stat().st_ino]
