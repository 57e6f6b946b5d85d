"""What a run says about the software that it is about to put on its computers."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from pyboinc.lab.private.transfer_size import HostCache, describe_transfer

SIZES = {"python": 100_000_000, "numpy.zip": 70_000_000, "torch.zip": 800_000_000}

CATALOGUE = SimpleNamespace(software_sizes=lambda *_: SIZES)


@pytest.mark.parametrize(
    ("caches", "parts"),
    [
        ([[], []], ["970 MB", "on each of ws0, ws1"]),
        ([SIZES, ["python", "torch.zip"]], ["70 MB", "on ws1"]),
        ([SIZES], []),
    ],
)
def test_only_what_computers_lack_is_announced(caches, parts):
    hosts = [HostCache(f"ws{number}", "linux", files) for number, files in enumerate(caches)]
    text = describe_transfer(CATALOGUE, "digest", hosts)
    assert all(part in text for part in parts) and bool(text) == bool(parts)
