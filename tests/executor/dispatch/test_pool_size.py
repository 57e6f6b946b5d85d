"""Tests that a pool's size is about this computer, and takes no job away from BOINC's clients."""

from __future__ import annotations

import sys
from contextlib import closing
from pathlib import Path

import pytest
from served_masters import make_workdir, serve, stop

from pyboinc import ProcessPoolExecutor
from pyboinc.backends.served import ServedBackend
from pyboinc.jobdir import RunRecord
from pyboinc.server.serve import attaching

SQUARES = """
from pyboinc import Pool

def square(number):
    return number**2

if __name__ == "__main__":
    for size in 4, 3:
        with Pool(size) as pool:
            print(sum(pool.map(square, range(size))))
"""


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


@pytest.mark.slow
def test_running_server_accepts_a_pool_of_any_size(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, "pass")
    (workdir / "squares.py").write_text(SQUARES)
    (workdir / "pyboinc.toml").write_text("workers = 1\n")
    server, _ = serve(workdir)
    ran = workdir.run(command=[sys.executable, "squares.py"])
    stop(server)
    assert (ran.code, ran.stdout) == (0, "14\n5\n"), ran
