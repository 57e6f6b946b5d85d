from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from lab_bench import LabBench


@pytest.fixture
def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LabBench]:
    with closing(LabBench(tmp_path / "lab", monkeypatch)) as bench:
        yield bench
