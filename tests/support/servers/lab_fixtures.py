"""Fixtures for the tests of a lab."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from pyboinc.utils.messages.log import log, start_log
from servers.lab_bench import LabBench
from servers.package_site import Site


@pytest.fixture
def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LabBench]:
    """A lab in this process, without a web server.  Its clock advances only in ``bench.wait()``."""
    with closing(LabBench(tmp_path / "lab", monkeypatch)) as bench:
        yield bench


@pytest.fixture
def log_file(bench: LabBench, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The path of the log of the lab *bench*."""
    monkeypatch.setattr(log, "handlers", [])
    start_log(bench.path, "lab", verbose=False)
    return bench.path / "log"


@pytest.fixture
def site(
    bench: LabBench, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Site]:
    new_site = Site(bench, tmp_path_factory.mktemp("site"), monkeypatch)
    with new_site.runner:
        yield new_site
