"""Tests reading outputs that a host has compressed with gzip."""

from __future__ import annotations

import gzip

import pytest

from pyboinc.errors import RejectedResult
from pyboinc.jobs.jobdir.outcomes import gunzip_if_compressed

TEXT = b"\x80\x04 some output " * 100


def test_compressed_output_is_decompressed() -> None:
    assert gunzip_if_compressed(gzip.compress(TEXT), 10_000) == TEXT
    assert gunzip_if_compressed(TEXT, 1) is TEXT
    assert gunzip_if_compressed(b"", 10) == b""


def test_decompression_bomb_is_rejected() -> None:
    bomb = gzip.compress(bytes(50_000_000))
    with pytest.raises(RejectedResult, match="more than 1000 bytes when it is expanded"):
        gunzip_if_compressed(bomb, 1000)
    assert gunzip_if_compressed(gzip.compress(bytes(1000)), 1000) == bytes(1000)


@pytest.mark.parametrize("cut", [1, 5, 20])
def test_corrupt_compressed_output_is_rejected(cut: int) -> None:
    compressed = gzip.compress(TEXT)
    with pytest.raises(RejectedResult, match="cut short"):
        gunzip_if_compressed(compressed[:-cut], 10_000)
    with pytest.raises(RejectedResult, match="cannot be expanded"):
        gunzip_if_compressed(compressed[:12] + b"\xff" * 8 + compressed[20:], 10_000)
