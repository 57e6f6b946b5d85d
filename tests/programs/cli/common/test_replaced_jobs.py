"""Tests that the jobs which a pool has cancelled or replaced do not count as failed."""

from __future__ import annotations

import json
import sys

import pytest
from runs.masters import Workdir

SCRIPT = """
import os, time
from pathlib import Path
from pyboinc import Pool

def call(step):
    if step == "hang":
        Path("began").touch()
        time.sleep(600)
    # One job has two attempts.
    if step == "crash" or (step == "crash twice" and len(list(Path().glob("*.died"))) < 2):
        Path(f"{{os.getpid()}}.died").touch()
        os._exit(9)

if __name__ == "__main__":
    with Pool(1, max_errors=1) as pool:
        {main}
"""
STOPS_EARLY = """pool.apply_async(call, ["hang"])
        os.system("until test -e began; do sleep 0.1; done")"""


@pytest.mark.parametrize(
    ("main", "failed"),
    [
        pytest.param(STOPS_EARLY, 0, id="cancelled"),
        pytest.param("pool.map(call, ['crash twice', 0], 2)", 0, id="replaced"),
        pytest.param("pool.map_async(call, ['crash', 0], 2).wait()", 1, id="failed"),
    ],
)
def test_status_and_errors_count_only_jobs_whose_calls_have_failed(tmp_path, main, failed):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT.format(main=main)})
    workdir.run(command=[sys.executable, "fit.py"])
    status = workdir.run(command=[sys.executable, "-m", "pyboinc", "status", "--json"])
    errors = workdir.run(command=[sys.executable, "-m", "pyboinc", "errors"])
    assert (status.code, errors.code) == (failed, failed), status
    report = json.loads(status.stdout)
    assert (report["jobs"]["failed"], report["replaced"]) == (failed, 1)


# The master is held up until the server has used up the job's attempts.
TERMINATES_WHILE_MASTER_IS_BUSY = """
import os, time
from pathlib import Path
from pyboinc import ProcessPoolExecutor

def call():
    Path("began").touch()
    time.sleep(600)

def terminate_and_triage():
    del batch.triage_arrivals
    pool.terminate_workers()
    os.system("until test -e new/1_0.error; do sleep 0.1; done")
    return batch.triage_arrivals()

if __name__ == "__main__":
    pool = ProcessPoolExecutor(1, max_errors=1)
    future = pool.submit(call)
    os.system("until test -e began; do sleep 0.1; done")
    batch = pool._session.master.batch
    batch.triage_arrivals = terminate_and_triage
    print(repr(future.exception()))
"""


def test_job_that_fails_because_its_worker_was_terminated_counts_as_cancelled(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": TERMINATES_WHILE_MASTER_IS_BUSY})
    run = workdir.run(command=[sys.executable, "fit.py"])
    status = workdir.run(command=[sys.executable, "-m", "pyboinc", "status", "--json"])
    report = json.loads(status.stdout)
    assert (status.code, report["jobs"]["failed"], report["replaced"]) == (0, 0, 1)
    assert run.stdout == 'BrokenProcessPool("the pool\'s workers were terminated")\n'
