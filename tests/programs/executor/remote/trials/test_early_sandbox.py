"""Tests that the two runs of a trial go side by side, and when the sandbox must run again."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

import pytest
from pools.served_pools import run
from runs.masters import TIMEOUT, Workdir

from pyboinc.config.table import count_cores

pytestmark = pytest.mark.skipif(count_cores() < 2, reason="on one core, the runs follow each other")

SCRIPT = """
import os, socket, subprocess
from pathlib import Path
from pyboinc import ProcessPoolExecutor

def call(name):
    value = {before}
    with socket.create_connection(("127.0.0.1", {port})) as barrier:
        barrier.recv(1)
    {after}
    return value

if __name__ == "__main__":
    from pyboinc.executor.remote.trials import function_trial
    function_trial.PROBE_SECONDS = 600  # a probe that waits too long for a sandbox would run again
    from pyboinc.executor.remote import host_only_failures
    host_only_failures.FAR_SOONER = float("inf")  # only the local run waits at the barrier
    with ProcessPoolExecutor() as pool:
        print(pool.submit(call, "named.txt").result())
"""


class Barrier:
    """Counts the runs of a call, and lets the first continue only once a second has begun."""

    def __init__(self, listener):
        self.runs = 0
        self.port = listener.getsockname()[1]
        listener.settimeout(TIMEOUT)
        threading.Thread(target=self._serve, args=[listener], daemon=True).start()

    def _serve(self, listener):
        waiting = []
        with suppress(OSError):  # the test has closed the listener
            while True:
                waiting.append(listener.accept()[0])
                self.runs += 1
                while waiting and self.runs >= 2:
                    waiting.pop().close()


READ_IF_PRESENT = "Path('common.txt').read_text() if os.path.exists('common.txt') else 'none'"


@pytest.mark.parametrize(
    ("before", "after", "printed", "needs_further_run"),
    [
        ("'plain'", "Path('results/out.txt').write_text(value)", "plain", False),
        ("Path(name).read_text() + Path('common.txt').read_text()", "", "namedcommon", False),
        (READ_IF_PRESENT, "", "common", True),
        ("os.environ.get('COLOUR', 'none')", "", "red", True),
        ("'program'", "subprocess.run(['true'])", "program", True),
        ("'outside'", "os.mkdir(SHARED + '/own'); os.rmdir(SHARED + '/own')", "outside", True),
        ("'varying'", "value = (value, os.getpid())", "varying", True),
    ],
    ids=["no input", "inputs", "optional", "variable", "program", "writes elsewhere", "varies"],
)
def test_sandbox_runs_beside_the_local_trial(
    tmp_path, shared_with_trials, before, after, printed, needs_further_run
):
    shared = shared_with_trials / "like-tmp"
    shared.mkdir()
    shared.chmod(0o1777)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        barrier = Barrier(listener)
        after = after.replace("SHARED", repr(str(shared)))
        source = SCRIPT.format(before=before, after=after, port=barrier.port)
        files = {"fit.py": source, "named.txt": "named", "common.txt": "common"}
        workdir = Workdir(tmp_path / "job", files)
        (workdir / "results").mkdir()
        assert printed in run(workdir, "fit.py", COLOUR="red").stdout
    local_sandbox_and_host = 3
    assert barrier.runs == local_sandbox_and_host + needs_further_run


def test_call_that_fails_only_in_the_sandbox_is_still_refused(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        after = "import sys; assert 'pyboinc.master' in sys.modules"
        source = SCRIPT.format(before=0, after=after, port=Barrier(listener).port)
        ended = run(Workdir(tmp_path / "job", {"fit.py": source}), "fit.py", code=2)
    assert "nothing was sent" in ended.stderr
