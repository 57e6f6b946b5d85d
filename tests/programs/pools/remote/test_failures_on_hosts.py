"""Tests whose failure it is when a pool's call raises on a host, and when the script sees it."""

from __future__ import annotations

import pytest
from pools.served_pools import run
from runs.masters import Workdir

SCRIPT = """
import errno, os, sys
from pyboinc import Executor

def fit(x):
    {body}
    return x

if __name__ == "__main__":
    with Executor(max_errors=1) as pool:
        assert pool.submit(fit, 0).result() == 0
        print(type(pool.submit(fit, 1).exception()).__name__)
"""


@pytest.mark.parametrize(
    ("number", "exception", "attempts"),
    [("ENOSPC", "JobsFailed", 2), ("ENOENT", "FileNotFoundError", 1)],
)
def test_full_disk_fails_the_instance_so_that_the_job_is_retried(
    tmp_path, number, exception, attempts
):
    body = f"if x: raise OSError(errno.{number}, os.strerror(errno.{number}))"
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT.format(body=body)})
    assert run(workdir, "fit.py").stdout == f"{exception}\n"
    assert workdir.select("select count(*) from result") == [(1 + attempts,)]
