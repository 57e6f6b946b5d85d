"""Tests the slave's API (input, output, progress, checkpoints), and running a slave directly.

The quick tests are in ``test_slave.py``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import pyboinc
from pyboinc import codec, slave


@pytest.fixture
def slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A slot with the input 7, for which this process is the slave; it allows no user classes."""
    monkeypatch.setattr(slave, "_instance", slave.Instance(str(tmp_path), slave.ModuleRegistry([])))
    (tmp_path / "in").write_bytes(codec.encode(7))
    return tmp_path


def test_output_may_exceed_input_size_limit(slot: Path) -> None:
    """Under a BOINC client, only the client limits the output; the codec's usual limit does not."""
    assert slave.current().max_output == 64_000_000
    task: Any = SimpleNamespace(critical=nullcontext(), resolve=lambda name: slot / name)
    slave.set_current(slave.ClientInstance(str(slot), slave.ModuleRegistry(()), task))
    pyboinc.pyboinc_return_output(bytes(codec.DEFAULT.bytes))
    assert (slot / "out").stat().st_size > codec.DEFAULT.bytes
