"""A pool and ``pyboinc output`` follow jobs on a real BOINC client, through trickle messages."""

import os
import signal
import subprocess
import sys

from job_hosts.boinc_lab import BOINC
from job_hosts.clients import until
from runs.masters import Workdir, finish
from servers.served_masters import install_keys

pytestmark = BOINC

SCRIPT = """
import logging, os, signal, subprocess, sys, time
from pyboinc import ProcessPoolExecutor, pyboinc_fraction_done

def solve(item):
    if "PYBOINC_SLOT" not in os.environ:
        return item
    if item == "talks":
        pyboinc_fraction_done(0.5)
        subprocess.run(["sh", "-c", "echo process $$; exec sleep 200"])
        logging.info("converged")
    if item == "crashes":
        os.kill(os.getpid(), signal.SIGKILL)
    return item

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    with ProcessPoolExecutor(max_errors=2) as pool:
        results = pool.map(solve, sys.argv[1].split(","), chunksize=4)
        try:
            for result in results:
                print(result)
        except Exception as error:
            print(type(error).__name__)
"""


def start(tmp_path, items):
    workdir = Workdir(tmp_path / "job")
    install_keys(workdir / ".pyboinc/local")
    (workdir / "sweep.py").write_text(SCRIPT)
    command = sys.executable, "sweep.py", items, "--boinc-clients=1"
    return workdir, workdir.start(command=command)


def test_output_of_a_calls_program_is_followed_while_it_runs(tmp_path):
    workdir, master = start(tmp_path, "talks")
    command = [sys.executable, "-m", "pyboinc", "output", "0", str(workdir / ".")]

    def shown():
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    until(lambda: "running, 50% done" in (text := shown()) and "\nprocess " in text, 180)
    with subprocess.Popen([*command, "--follow"], stdout=subprocess.PIPE, text=True) as follower:
        line = next(line for line in follower.stdout if line.startswith("process "))
        os.kill(int(line.split()[1]), signal.SIGTERM)
        assert follower.stdout.readline() == "INFO:root:converged\n"
        follower.stdout.read()
    assert (follower.returncode, finish(master, 120).code) == (0, 0)


def test_only_the_crashing_call_of_a_job_uses_up_attempts(tmp_path):
    workdir, master = start(tmp_path, "a,b,crashes,c")
    assert finish(master, 240).stdout.split() == ["a", "b", "JobsFailed"]
    # Halving would have given the job of four and a job of two their attempts as well.
    assert len(workdir.select("select id from workunit where error_mask & 2")) == 1
