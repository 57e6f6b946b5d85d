"""Runs scripts in place, through a real ``sshd`` and a real client that share the test's disk."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from job_hosts.clients import until
from job_hosts.ssh_hosts import HOST_NAME, SSH_HOST, SshHost
from runs.masters import Workdir, finish, processes_of

pytestmark = SSH_HOST

STUDY = (sys.executable, "study.py")

# Call 1 saves a checkpoint, and ends once the test has made the file "go".
SCRIPT = """
import logging, os, socket, subprocess, sys, time
from fractions import Fraction
import importlib.util, pyboinc, model

os.system("echo once >> imported.log")

class Result:  # a host that is sent copies could not return this
    def __init__(self, value):
        self.value = iter([value])

def study(number):
    start = pyboinc.pyboinc_load_checkpoint() or "fresh"
    subprocess.run(["sh", "-c", f"echo {number} {start} >> started.log; touch made"], check=True)
    if number == 1:
        pyboinc.pyboinc_save_checkpoint("resumed")
        pyboinc.pyboinc_fraction_done(0.5)
        while not os.access("go", os.F_OK):
            time.sleep(0.1)
    print("printed", number)
    logging.info("logged %d", number)
    value = FACTOR * model.f(number) + plugin.f(0)
    return Result((value, socket.gethostname(), os.environ["COLOUR"]))

def fail(number):
    with open("/tmp/left-by-a-call", "w"):
        raise ValueError("it fails")

if __name__ == "__main__":
    spec = importlib.util.spec_from_file_location("plugin", "plug-in.py")
    sys.modules["plugin"] = plugin = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(plugin)
    FACTOR = Fraction(1, 2)
    logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="%(message)s")
    with pyboinc.ProcessPoolExecutor() as pool:
        for result in pool.map(study, range(3)):
            sys.stdout.write("%s %s %s\\n" % next(result.value))
        print(pool.submit(study, 3).result() and pool.submit(fail, 0).exception())
"""
MODEL = "def f(number):\n    return 2 * number\n"


@pytest.fixture
def host(shared_directory: Path) -> Iterator[SshHost]:
    with SshHost(shared_directory / "host", shares_disk=True).running() as host:
        yield host


@pytest.fixture
def environ(shared_directory: Path, host: SshHost) -> Iterator[dict[str, str]]:
    yield {
        "PATH": f"{host.bin}:{os.environ['PATH']}",
        "XDG_CACHE_HOME": str(shared_directory / "cache"),
        "PYBOINC_SSH": "ws1",
        "PYBOINC_SSH_CORES": "1",
        "COLOUR": "it's blue",
    }
    # The run's server ends a moment after the script, and logs that in the cache.
    until(lambda: not any(processes_of(str(shared_directory / "study"))))


def test_calls_in_place_resume_after_a_kill_and_ignore_an_edit(shared_directory, environ):
    workdir = Workdir(
        shared_directory / "study", {"study.py": SCRIPT, "model.py": MODEL, "plug-in.py": MODEL}
    )
    started = workdir / "started.log"
    started.touch()

    first = workdir.start(environ=environ, command=STUDY)
    until(lambda: list(workdir.path.glob(".pyboinc/ssh/checkpoints/*/*/*")), seconds=180)
    os.kill(first.pid, signal.SIGKILL)
    assert "jobs run in place" in finish(first).stderr

    second = workdir.start(environ=environ, command=STUDY)
    until(lambda: "1 resumed" in started.read_text(), seconds=180)
    (workdir / "model.py").write_text("def f(number):\n    return -1\n")
    (workdir / "study.py").write_text("not Python (")
    (workdir / "go").touch()
    run = finish(second, 180)

    assert run.code == 0, run
    lines = run.stdout.splitlines()
    assert [line for line in lines if HOST_NAME in line] == [
        f"{number} {HOST_NAME} it's blue" for number in range(3)
    ]
    assert {f"{how} {n}" for how in ("printed", "logged") for n in range(4)} <= set(lines)
    assert started.read_text().splitlines()[-3:] == ["1 resumed", "2 fresh", "3 fresh"]
    assert (workdir / "imported.log").read_text() == "once\n" * 2, "no job repeats the command"
    assert (workdir / "imported.log").stat().st_mode == (workdir / "made").stat().st_mode
    assert "fail() raised ValueError: it fails, on ws1" in run.stderr
    assert "wrote /tmp/left-by-a-call on ws1, but it is not here" in run.stderr
    assert run.stderr.count("it is not here") == 1
    workdir.wait_for_processes()
    state = workdir / ".pyboinc/ssh"
    for pattern in "checkpoints/*/*/*", "jobs/*", "programs", "start":
        assert not list(state.glob(pattern)), pattern


CANCELLING = """
import os, signal, time, pyboinc

def solve(name):
    with open("begun", "a") as file:
        print(name, file=file)
    while name == "waits" and not os.access("go", os.F_OK):
        time.sleep(0.1)
    if name == "crashes":
        os.kill(os.getpid(), signal.SIGKILL)
    return name

if __name__ == "__main__":
    with pyboinc.ProcessPoolExecutor(max_errors=2) as pool:
        names = "waits", "a", "cancelled", "b", "crashes", "c"
        futures = [pool.submit(solve, name) for name in names]
        while not futures[0].running():
            time.sleep(0.1)
        print(futures[0].cancel(), futures.pop(2).cancel())
        print(*(type(each.exception()).__name__ for each in futures))
"""


def test_calls_in_place_are_cancelled_and_crash_one_by_one(shared_directory, environ):
    workdir = Workdir(shared_directory / "study", {"study.py": CANCELLING})
    script = workdir.start(environ=environ, command=STUDY)
    until(lambda: list(workdir.path.glob(".pyboinc/*/*.stop")), seconds=180)
    (workdir / "go").touch()
    run = finish(script, 240)
    outcomes = "NoneType NoneType NoneType JobsFailed NoneType"
    assert run.stdout.splitlines() == ["False True", outcomes], run
    assert {*(workdir / "begun").read_text().split()} == {"waits", "a", "b", "crashes", "c"}


WITH_LARGE_RESULT = """
import os, time, pyboinc

def study():
    while not os.access("go", os.F_OK):
        open("begun", "w").close()
        time.sleep(0.1)
    return os.urandom(20_000)

with pyboinc.Pool() as pool:
    pool.apply(study)
"""


def test_client_keeps_no_upload_of_a_finished_script(shared_directory, host, environ):
    """A script has its last result, and stops the client, before that has uploaded it."""
    first = Workdir(shared_directory / "first", {"study.py": WITH_LARGE_RESULT, "go": ""})
    assert finish(first.start(environ=environ, command=STUDY), 180).code == 0
    first.wait_for_processes()
    left = list(host.place.glob("project-*/projects/*/pyboinc_*_r?"))

    second = Workdir(shared_directory / "second", {"study.py": WITH_LARGE_RESULT})
    script = second.start(environ=environ, command=STUDY)
    until((second / "begun").exists, seconds=180)
    until(lambda: not any(path.exists() for path in left), seconds=40)
    (second / "go").touch()
    assert finish(script, 180).code == 0
    second.wait_for_processes()


def test_slaves_use_the_users_python_and_keep_their_slots(shared_directory, environ):
    slave = (
        "import os, sys\nfrom app_types import *\nfrom pyboinc import *\n"
        f"assert sys.executable == {sys.executable!r} and '/slots/' in os.getcwd()\n"
        f"assert os.path.exists({__file__!r})\n"
    )
    workdir = Workdir(shared_directory / "study")
    (workdir / "app_slave.py").write_text(slave + (workdir / "app_slave.py").read_text())
    workdir.timeout = 180
    run = workdir.run(environ=environ)
    assert run.code == 0 and "jobs run in place" in run.stderr and "packing" not in run.stderr, run


def test_host_without_the_job_directory_is_not_used_in_place(environ):
    with TemporaryDirectory(dir="/tmp") as directory:
        workdir = Workdir(Path(directory))
        run = workdir.run("--run-in-place", "yes", environ=environ)
        workdir.wait_for_processes()
    assert run.code == 3 and "ws1: not used: it does not see the job directory" in run.stderr, run


def test_checkpoint_serves_only_its_own_run(shared_directory, environ):
    script = """
import os, signal, pyboinc

def study():
    if (factor := pyboinc.pyboinc_load_checkpoint()) is None:
        with open("factor.txt") as file:
            factor = file.read()
        pyboinc.pyboinc_save_checkpoint(factor)
    while factor == "1":
        open("saved", "w").close()
        signal.pause()
    return factor

with pyboinc.Pool() as pool:
    print(pool.apply(study))
"""
    workdir = Workdir(shared_directory / "study", {"study.py": script, "factor.txt": "1"})
    first = workdir.start(environ=environ, command=STUDY)
    until((workdir / "saved").exists, seconds=180)
    os.kill(first.pid, signal.SIGKILL)
    finish(first)
    (workdir / "factor.txt").write_text("100")
    asked = finish(workdir.start(environ=environ, command=STUDY), 180)
    assert asked.code == 4 and "factor.txt changed" in asked.stderr, asked
    run = finish(workdir.start(environ=environ, command=(*STUDY, "again")), 180)
    assert run.stdout == "100\n" and "a new run" in run.stderr, run


WITH_TEMPORARY_DIRECTORY = """
import subprocess, tempfile, pyboinc

def shell(command, directory):
    return subprocess.getoutput(f"cd {directory} && {command}")

if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/tmp") as scratch, pyboinc.Pool() as pool:
        open(f"{scratch}/input", "w").close()
        print(scratch, pool.apply(shell, ["echo works > own; cat own; rm own", scratch]))
        pool.apply_async(shell, ["cat input", scratch]).wait()
"""


def test_run_stops_when_a_program_needs_the_scripts_temporary_file(shared_directory, environ):
    workdir = Workdir(shared_directory / "study", {"study.py": WITH_TEMPORARY_DIRECTORY})
    run = finish(workdir.start(environ=environ, command=STUDY), 240)
    scratch, printed = run.stdout.split()
    assert (run.code, printed) == (2, "works"), run
    assert f"{scratch}/input is not shared with ws1" in run.stderr


WITH_LEFT_FILES = """
import os, subprocess, tempfile, pyboinc

def touch(path):
    subprocess.run(["touch", path], check=True)

if __name__ == "__main__":
    with pyboinc.Pool() as pool:
        for is_needed in False, True:
            with tempfile.TemporaryDirectory(dir="/tmp") as scratch:
                pool.apply(touch, [f"{scratch}/left"])
                print(open(f"{scratch}/left").read() if is_needed else scratch)
"""


def test_file_left_by_a_call_stops_only_a_script_that_needs_it(shared_directory, environ):
    workdir = Workdir(shared_directory / "study", {"study.py": WITH_LEFT_FILES})
    run = finish(workdir.start(environ=environ, command=STUDY), 240)
    (scratch,) = run.stdout.split()
    assert run.code == 2 and run.stderr.count(f"{scratch}/left") == 1, run
    assert run.stderr.count("the script needs /tmp/") == 1, run


def test_two_masters_share_a_host_which_gets_their_jobs_in_groups(shared_directory, host, environ):
    workdirs = [Workdir(shared_directory / name, calls=30) for name in ("study", "other")]
    command = sys.executable, "app_master.py"
    masters = [workdir.start(environ=environ, command=command) for workdir in workdirs]
    for master, workdir in zip(masters, workdirs, strict=True):
        run = finish(master, 180)
        assert (run.code, run.stdout) == (0, "The answer is 8555\n"), run
        workdir.wait_for_processes()

    logs = [path.read_text() for path in host.place.glob("project-*/stdoutdae.txt")]
    assert [0 < log.count("Starting task") < 15 for log in logs] == [True, True]
    jobs = workdirs[0].run("-m", "pyboinc", "jobs", "--csv", environ=environ, command=command[:1])
    assert jobs.stdout.count("success") == 30, jobs
