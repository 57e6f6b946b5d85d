"""Tests that Ctrl-C ends a script, and leaves its jobs to a server that goes on running."""

import json
import os
import signal
import sys
from textwrap import indent

import pytest
from runs.masters import Workdir, finish
from servers.served_masters import serve, stop, wait_briefly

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
    "exit inside with": (f"{EXECUTOR}with pool: wait_for_ctrl_c(); sys.exit(7)", 7),
    "shutdown in finally": (
        f"{EXECUTOR}try: {SAY}; future.result()\nfinally: pool.shutdown()",
        INTERRUPTED,
    ),
    "shutdown and exit in except": (
        (
            f"{EXECUTOR}try: {SAY}; future.result()\n"
            "except KeyboardInterrupt: pool.shutdown(cancel_futures=True); sys.exit(7)"
        ),
        7,
    ),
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
    "terminate an idle pool first": (
        f"{POOL}idle = Pool(); wait_for_ctrl_c(); idle.terminate(); pool.terminate()",
        0,
    ),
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
    (workdir / "study.py").write_text(SCRIPT.format(body=indent(body, "    ")))
    script = workdir.start(command=[sys.executable, "study.py"])
    assert script.stdout.readline() == "waiting\n"
    while not workdir.select("select name from workunit"):
        assert wait_briefly(script), script.communicate()
    return script


def queued_and_cancelled(workdir):
    status = workdir.run(command=[sys.executable, "-m", "pyboinc", "status", "--json"])
    found = json.loads(status.stdout)
    return found["jobs"]["queued"], found["replaced"]


@pytest.mark.parametrize(("body", "code"), ENDINGS.values(), ids=ENDINGS)
def test_ctrl_c_ends_the_script_and_cancels_no_job(workdir, body, code):
    script = start(workdir, body)
    os.kill(script.pid, signal.SIGINT)
    ran = finish(script)
    assert ran.code == code, ran
    assert ran.stderr.count("to resume: python study.py") == 1
    assert queued_and_cancelled(workdir) == (1, 0)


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
    assert queued_and_cancelled(workdir) == (0, 1)


@pytest.mark.parametrize(
    "body",
    [
        f"{EXECUTOR}with pool: wait_for_ctrl_c(); {SAY}",
        f"{POOL}wait_for_ctrl_c(); pool.close(); {SAY}; pool.join()",
    ],
    ids=["end of with", "join"],
)
def test_second_ctrl_c_ends_the_wait_and_cancels_no_job(workdir, body):
    script = start(workdir, body)
    os.kill(script.pid, signal.SIGINT)
    assert script.stdout.readline() == "waiting\n"
    os.kill(script.pid, signal.SIGINT)
    assert finish(script).code in (INTERRUPTED, 130)
    assert queued_and_cancelled(workdir) == (1, 0)


PRESS = "signal.raise_signal(signal.SIGINT)"
CATCH = f"try: {PRESS}\nexcept KeyboardInterrupt:"
RUNNING = f"{EXECUTOR}while not (future.running() or future.done()): time.sleep(0.01)\n"

# A timeout of 0 shows that the pool has waited.
WAITS = {
    "end of with": f"{EXECUTOR}{CATCH} pass\nwith pool: pass\nprint(future.result(0))",
    "cancel_futures": (
        f"{RUNNING}{CATCH} pass\npool.shutdown(cancel_futures=True); print(future.result(0))"
    ),
    "join": f"{POOL}{CATCH} pass\npool.close(); pool.join(); print(*result.get(0))",
    "shutdown in except": f"{EXECUTOR}{CATCH} pool.shutdown(); print(future.result())",
    "join in except": f"{POOL}{CATCH} pool.close(); pool.join(); print(*result.get())",
    "join in except, inside with": (
        f"{POOL}with pool:\n"
        + indent(f"{CATCH} pool.close(); pool.join()\n", "    ")
        + "print(*result.get(0))"
    ),
    "own handler": (
        f"signal.signal(signal.SIGINT, lambda *_: None)\n{EXECUTOR}"
        f"with pool: {PRESS}\nprint(future.result(0))"
    ),
}


@pytest.mark.parametrize("body", WAITS.values(), ids=WAITS)
def test_script_that_has_handled_ctrl_c_may_wait_for_its_results(tmp_path, body):
    workdir = Workdir(tmp_path, {"study.py": SCRIPT.format(body=indent(body, "    "))})
    flags = "--serve=127.0.0.1:0", "--workers=1"
    ran = workdir.run(*flags, command=[sys.executable, "study.py"])
    assert (ran.code, ran.stdout) == (0, "4\n"), ran
