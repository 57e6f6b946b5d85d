"""Tests a pool's size on a running server, and in a resumed run.

The quick tests are in ``test_pool_size.py``.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from pools.served_pools import run
from runs.masters import Workdir
from servers.served_masters import make_workdir, serve, stop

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


def test_running_server_accepts_a_pool_of_any_size(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, "pass")
    (workdir / "squares.py").write_text(SQUARES)
    (workdir / "pyboinc.toml").write_text("workers = 1\n")
    server, _ = serve(workdir)
    ran = workdir.run(command=[sys.executable, "squares.py"])
    stop(server)
    assert (ran.code, ran.stdout) == (0, "14\n5\n"), ran


ASKS_FOR_WORKERS = """
import os, sys
os.cpu_count = lambda: 1
from pyboinc import Pool

if __name__ == "__main__":
    with Pool() as pool:
        print(pool._processes, pool.apply(abs, [-1]), flush=True)
        if "killed" in sys.argv:
            os._exit(0)
"""

ASKS_IN_TWO_POOLS = """
import os, sys
from pyboinc import ProcessPoolExecutor
from pyboinc.backends.served import ServedBackend

os.cpu_count = lambda: 1
ServedBackend.host_cores = lambda *_: {"a": int(sys.argv[1])} if int(sys.argv[1]) else {}

if __name__ == "__main__":
    for cores in 1, 2:
        with ProcessPoolExecutor(cores=cores) as pool:
            print(pool._max_workers, flush=True)
            pool.submit(abs, -cores).result()
    os._exit(0)
"""


def test_resumed_pools_get_their_own_numbers_of_workers_although_hosts_have_attached(tmp_path):
    (tmp_path / "sweep.py").write_text(ASKS_IN_TWO_POOLS)
    workdir = Workdir(tmp_path)
    told = [run(workdir, "sweep.py", cores, PYBOINC_WORKERS="2").stdout for cores in ("8", "64")]
    assert told[0] == told[1] != "1\n1\n"
    assert len(set(told[0].split())) == 2


def test_run_that_resumes_another_is_told_the_same_number_of_workers(tmp_path):
    (tmp_path / "sweep.py").write_text(ASKS_FOR_WORKERS)
    workdir = Workdir(tmp_path)
    runs = ("killed", "2"), ("resumed", "3"), ("new", "3")
    told = [run(workdir, "sweep.py", word, PYBOINC_WORKERS=count).stdout for word, count in runs]
    assert told == ["2 1\n", "2 1\n", "3 1\n"]
