"""Tests that Ctrl-C ends a script, and leaves its jobs to a server that goes on running."""

import json
import os
import signal
import sys

import pytest
from masters import Workdir, finish
from served_masters import serve, stop, wait_briefly

pytestmark = [pytest.mark.slow, pytest.mark.unmeasured]

SCRIPT = """
import os, signal, sys, time
from pyboinc import Pool, ProcessPoolExecutor

def square(x):
    return x * x

def wait_for_ctrl_c():
    try:
        print("waiting", flush=True)
        time.sleep(1000)
    except KeyboardInterrupt:
        pass

def main():
{body}

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    main()
"""

POOL = "pool = Pool(); result = pool.map_async(square, [2])\n"
EXECUTOR = "pool = ProcessPoolExecutor(); future = pool.submit(square, 2)\n"
SAY = "print('waiting', flush=True)"
INTERRUPTED = -signal.SIGINT

ENDINGS = {
    "pool without with": (f"{POOL}{SAY}; result.get()", INTERRUPTED),
    "executor without with": (f"{EXECUTOR}{SAY}; future.result()", INTERRUPTED),
    "with pool": (f"{POOL}with pool: {SAY}; result.get()", 130),
    "at the end of with": (f"{EXECUTOR}with pool: {SAY}", INTERRUPTED),
    "caught inside with": (f"{EXECUTOR}with pool: wait_for_ctrl_c()", 0),
    "terminate in except": (
        f"{POOL}try: {SAY}; result.get()\nexcept KeyboardInterrupt: pool.terminate(); pool.join()",
        0,
    ),
    "join in finally": (
        f"{POOL}try: {SAY}; result.get()\nfinally: pool.close(); pool.join()",
        INTERRUPTED,
    ),
    "terminate later": (f"{POOL}wait_for_ctrl_c(); pool.terminate()", 0),
    "kill_workers later": (f"{EXECUTOR}wait_for_ctrl_c(); pool.kill_workers()", 0),
    "cancel_futures later": (f"{EXECUTOR}wait_for_ctrl_c(); pool.shutdown(cancel_futures=True)", 0),
    "exit later": (f"{POOL}wait_for_ctrl_c(); sys.exit(7)", 7),
    "executor collected": (f"{EXECUTOR}wait_for_ctrl_c(); del pool", 0),
    "own handler": (
        (
            f"{POOL}signal.signal(signal.SIGINT, lambda *_: (pool.terminate(), sys.exit(7)))\n"
            f"{SAY}; result.get()"
        ),
        7,
    ),
    "joblib": (
        (
            "import joblib; from pyboinc.joblib_backend import PyboincBackend\n"
            f"with joblib.parallel_config(backend=PyboincBackend()): {SAY}; "
            "joblib.Parallel()([joblib.delayed(square)(2)])"
        ),
        INTERRUPTED,
    ),
}


@pytest.fixture
def workdir(tmp_path):
    """A job directory with a server that has no hosts, so that every job stays queued."""
    workdir = Workdir(tmp_path / "job")
    server, _ = serve(workdir, "--serve=127.0.0.1:0")
    yield workdir
    stop(server)


def start(workdir, body):
    """Start a script with this *body*, and wait until the server has its job."""
    indented = "\n".join(f"    {line}" for line in body.splitlines())
    (workdir / "study.py").write_text(SCRIPT.format(body=indented))
    script = workdir.start(command=[sys.executable, "study.py", "--skip-trial"])
    assert script.stdout.readline() == "waiting\n"
    while not workdir.select("select name from workunit"):
        assert wait_briefly(script), script.communicate()
    return script


def queued_and_failed(workdir):
    status = workdir.run(command=[sys.executable, "-m", "pyboinc", "status", "--json"])
    jobs = json.loads(status.stdout)["jobs"]
    return jobs["queued"], jobs["failed"]


@pytest.mark.parametrize(("body", "code"), ENDINGS.values(), ids=ENDINGS)
def test_ctrl_c_ends_the_script_and_cancels_no_job(workdir, body, code):
    script = start(workdir, body)
    os.kill(script.pid, signal.SIGINT)
    ran = finish(script)
    assert ran.code == code, ran
    assert ran.stderr.count("to resume: python study.py") == 1
    assert queued_and_failed(workdir) == (1, 0)


@pytest.mark.parametrize(
    "body",
    [
        (
            "signal.signal(signal.SIGUSR1, signal.default_int_handler)\n"
            f"{POOL}wait_for_ctrl_c(); pool.terminate()"
        ),
        f"{POOL}wait_for_ctrl_c(); pool.map_async(square, []); pool.terminate()",
    ],
    ids=["another signal", "the script has gone on"],
)
def test_terminate_cancels_jobs_unless_it_follows_ctrl_c(workdir, body):
    script = start(workdir, body)
    os.kill(script.pid, signal.SIGUSR1 if "SIGUSR1" in body else signal.SIGINT)
    assert finish(script).code == 0
    assert queued_and_failed(workdir) == (0, 1)


def test_script_with_its_own_handler_may_wait_for_its_results(tmp_path):
    body = (
        "    signal.signal(signal.SIGINT, lambda *_: None)\n"
        "    with ProcessPoolExecutor(serve='127.0.0.1:0', workers=1, skip_trial=True) as pool:\n"
        "        future = pool.submit(square, 2)\n"
        "        signal.raise_signal(signal.SIGINT)\n"
        "    print(future.result())"
    )
    workdir = Workdir(tmp_path, {"study.py": SCRIPT.format(body=body)})
    assert workdir.run(command=[sys.executable, "study.py"]).stdout == "4\n"
