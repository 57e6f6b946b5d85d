"""Outputs that hosts have compressed are read as if they had not; bombs and stumps are refused."""

from __future__ import annotations

import gzip

import pytest

from pyboinc.errors import RejectedResult
from pyboinc.jobdir.outcomes import gunzip_if_compressed

TEXT = b"\x80\x04 some output " * 100


def test_compressed_output_is_decompressed() -> None:
    """Outputs: the first bytes tell; what is not compressed is left as it is."""
    assert gunzip_if_compressed(gzip.compress(TEXT), 10_000) == TEXT
    assert gunzip_if_compressed(TEXT, 1) is TEXT
    assert gunzip_if_compressed(b"", 10) == b""


@pytest.mark.slow
def test_decompression_bomb_is_rejected() -> None:
    """Outputs: much in little is refused, and no more than the limit is ever made of it."""
    bomb = gzip.compress(bytes(50_000_000))
    with pytest.raises(RejectedResult, match="more than 1000 bytes when it is expanded"):
        gunzip_if_compressed(bomb, 1000)
    assert gunzip_if_compressed(gzip.compress(bytes(1000)), 1000) == bytes(1000)


@pytest.mark.parametrize("cut", [1, 5, 20])
def test_corrupt_compressed_output_is_rejected(cut: int) -> None:
    """Outputs: a compressed file that was cut short or changed is refused, with the reason."""
    whole = gzip.compress(TEXT)
    with pytest.raises(RejectedResult, match="cut short"):
        gunzip_if_compressed(whole[:-cut], 10_000)
    with pytest.raises(RejectedResult, match="cannot be expanded"):
        gunzip_if_compressed(whole[:12] + b"\xff" * 8 + whole[20:], 10_000)
