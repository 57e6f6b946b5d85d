"""Tests that a pool's size is about this computer, and takes no job away from BOINC's clients."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from pyboinc import ProcessPoolExecutor
from pyboinc.backends.served import ServedBackend
from pyboinc.jobs.jobdir import RunRecord
from pyboinc.server.serve import attaching


@pytest.fixture(autouse=True)
def _installed_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attaching, "_find_client", lambda: "boinc")


def count_workers(pool: ProcessPoolExecutor) -> int:
    batch = pool._session.master.batch
    with closing(ServedBackend(batch.directory, batch.settings)) as backend:
        return backend.options().workers


@pytest.mark.parametrize(
    ("size", "settings", "variable", "workers"),
    [
        (3, {"boinc_clients": 1}, "", 0),
        (3, {"boinc_clients": 1, "serve": "127.0.0.1:0"}, "", 0),
        (3, {"boinc_clients": 2, "quorum": 2}, "", 0),
        (3, {"boinc_clients": 1, "quorum": 2}, "", 3),
        (3, {"boinc_clients": 64, "cores": 64}, "", 3),
        (3, {"boinc_clients": 1, "gpus": 1, "gpu_memory": "900GB"}, "", 3),
        (3, {"boinc_clients": 1}, "3", 3),
        (3, {"boinc_clients": 1, "workers": 3}, "", 3),
        (3, {"serve": "127.0.0.1:0"}, "", 3),
        (None, {"serve": "127.0.0.1:0"}, "", 0),
        (None, {"boinc_clients": 1, "quorum": 2}, "", 0),
        (None, {"boinc_clients": 1, "workers": 2}, "", 2),
    ],
)
def test_size_adds_workers_unless_local_clients_can_do_the_work(
    tmp_path, monkeypatch, size, settings, variable, workers
):
    monkeypatch.setenv("PYBOINC_WORKERS", variable)
    with ProcessPoolExecutor(size, directory=tmp_path, **settings) as pool:
        assert count_workers(pool) == workers


def test_remembered_quorum_keeps_its_workers(tmp_path: Path) -> None:
    with ProcessPoolExecutor(3, directory=tmp_path, boinc_clients=1) as pool:
        record = RunRecord(
            token="0" * 32, backend="local", seed=0, program="", limits={"quorum": 2}
        )
        with closing(pool._session.master.batch.directory) as directory:
            directory.lock()
            directory.begin(record)
            assert count_workers(pool) == 3


@pytest.mark.parametrize(("size", "workers"), [(None, 500), (3, 3)])
def test_library_is_told_the_hosts_cores_unless_the_pool_has_a_size(
    tmp_path, monkeypatch, size, workers
):
    monkeypatch.setattr(ServedBackend, "host_cores", lambda *_: {"a": 400, "b": 600})
    with ProcessPoolExecutor(size, directory=tmp_path, boinc_clients=1, cores=2) as pool:
        assert pool._max_workers == workers
