"""Tests in which real BOINC clients, from Debian's package, run the jobs of a real master.

Clients are slow, so one test covers most cases.  It watches progress and checkpoints with
``boinccmd``, suspends, resumes and aborts tasks (instances), and kills a client and the server.
One slave raises and another segfaults.  The answer must still be right.

The helper module ``boinc_lab`` is unrelated to ``pyboinc lab``.  Its ``ServedRun`` watches a master
and controls the clients.  ``starts(n)`` lists the checkpoint from which each start of job n began.
Without the Debian package the tests are skipped, except in CI, where a skip is a failure.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path

from job_hosts import pythons
from job_hosts.boinc_lab import BOINC, WITHOUT_GROUPS, ServedRun, command, wait_for_success
from launching.starter import WITHOUT_FORKING
from runs.masters import Workdir, finish
from servers.served_masters import install_keys, make_workdir

from pyboinc.jobs.project import Outcome
from pyboinc.shipping import app_versions as build
from pyboinc.shipping.app_versions.self_contained import Builder
from pyboinc.shipping.archive import signing

pytestmark = BOINC

KEPT = f"outcome != {Outcome.CLIENT_DETACHED:d}"
"""Leaves out the instances that were taken back because they were queued behind endless jobs."""

TYPES = """
from dataclasses import dataclass

@dataclass(frozen=True)
class Input:
    number: int
    what: str
    place: str

@dataclass(frozen=True)
class Output:
    value: int
"""

SLAVE = """
import os, signal, time
from app_types import Output
from pyboinc import (
    pyboinc_fraction_done, pyboinc_get_input, pyboinc_load_checkpoint, pyboinc_return_output,
    pyboinc_save_checkpoint, pyboinc_send_trickle_up,
)

job = pyboinc_get_input()
steps = pyboinc_load_checkpoint() or 0
with open(os.path.join(job.place, f"starts-{job.number}"), "a") as file:
    file.write(f"{steps}\\n")
with open(os.path.join(job.place, f"starts-{job.number}")) as file:
    starts = len(file.readlines())
if job.what == "raise":
    raise ValueError("this job fails on purpose: \\u00fc")
if job.what == "segfault":
    os.kill(os.getpid(), signal.SIGSEGV)
    time.sleep(60)

if job.what == "long":
    pyboinc_send_trickle_up(f"begins with <{steps}> & goes on")

def goes_on():
    if job.what == "abort":
        return starts == 1
    return job.what == "long" and not os.path.exists(os.path.join(job.place, "go"))

while goes_on():
    steps += 1
    sum(range(200000))
    pyboinc_fraction_done(1 - 0.99 ** steps)
    pyboinc_save_checkpoint(steps)
    time.sleep(0.2)
pyboinc_return_output(Output(job.number ** 2))
"""

MASTER = """
import os
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total = 0
failed = []
WHAT = {0: "long", 1: "abort", 6: "long", 7: "raise", 8: "segfault"}

def make_calls():
    for number in range(10):
        pyboinc_call("app_slave.py", Input(number, WHAT.get(number, "square"), os.getcwd()))

def handle_result(output):
    global total
    total += output.value

def handle_error(failure):
    failed.append((failure.index, failure.attempts[-1].exit_status, failure.attempts[-1].signal))

pyboinc_master(make_calls, handle_result, handle_error)
print("The answer is", total, sorted(failed))
"""


def test_four_clients_complete_twenty_jobs(tmp_path: Path) -> None:
    """The clients run an app version from ``pyboinc build``.

    They must not get the default: a script ``pyboinc_<digest>`` that the served project generates.
    """
    workdir = make_workdir(tmp_path / "job", 20)
    program = _build_app_version(workdir)
    start = time.monotonic()
    master = workdir.start(command=command(4, "--signing-key=key.pem", WITHOUT_GROUPS))
    harness = ServedRun(workdir, master)
    run = wait_for_success(harness)
    print(f"20 jobs on 4 clients in {time.monotonic() - start:.0f} s")

    workdir.check(run, "The answer is 2470\n")
    hosts = workdir.select("select distinct host from result")
    assert len(hosts) == 4
    assert workdir.select("select count(*) from result") == [(20,)]
    for client in harness.clients():
        (fetched,) = client.glob(f"projects/*/{program.name}")
        assert fetched.read_bytes() == program.read_bytes()
        assert not list(client.glob("projects/*/pyboinc_????????????????????????????????"))


def _build_app_version(workdir: Workdir) -> Path:
    """Build an app version that includes its own Python; return its main program."""
    key = signing.generate()
    signing.save(key, workdir / "key.pem")
    app_version = build.AppVersion("pyboinc", "1.0", pythons.THIS_PLATFORM, signing.public_key(key))
    builder = Builder(workdir / "scratch", mirror=str(pythons.mirror(workdir / "mirror")))
    builder.fetch([pythons.THIS_PLATFORM])
    files, _ = builder.build(app_version)
    build.write_version(app_version, workdir.path, files)
    return app_version.directory(workdir.path) / next(iter(files))


def test_batch_survives_suspend_abort_kill_and_failure(tmp_path: Path) -> None:
    workdir = Workdir(
        tmp_path / "job", {"app_types.py": TYPES, "app_slave.py": SLAVE, "app_master.py": MASTER}
    )
    install_keys(workdir / ".pyboinc/local")
    # The endless jobs are stragglers.  Their backups would add to the instances counted below.
    master = workdir.start(
        command=command(2, "--max-errors=1", "--max-backups=0", WITHOUT_GROUPS),
        environ=WITHOUT_FORKING,
    )
    harness = ServedRun(workdir, master)
    for number in (0, 1, 6):
        harness.until(f"job {number} runs", lambda n=number: harness.starts(n))
    _check_progress_and_checkpoint(harness, "1_0_0")
    _check_suspend_and_resume(harness)
    harness.do("1_1_0", "abort")
    harness.until(
        "the aborted job is done by another instance", lambda: len(harness.starts(1)) == 2
    )
    _check_resume_after_client_kill(harness)
    os.kill(harness.find("pyboinc.server.serve.server"), signal.SIGKILL)  # finds it by its command
    first_job_id = int(str(workdir.select("select min(id) from workunit")[0][0]))
    _check_trickles_arrive(harness, first_job_id)
    (workdir / "go").touch()
    run = wait_for_success(harness)

    answer = sum(n**2 for n in range(10) if n not in (7, 8))
    assert run.stdout == f"The answer is {answer} [(7, 1, False), (8, 11, True)]\n"
    states = f"select outcome, exit_status from result where workunit = {{}} and {KEPT}"
    states += " order by instance"
    # Outcome 1 is success and 3 an error.  Exit status 203 means aborted by the user.
    assert workdir.select(states.format(first_job_id + 1)) == [(3, 203), (1, 0)]
    assert workdir.select(states.format(first_job_id + 7)) == [(3, 1)] * 2
    assert workdir.select(states.format(first_job_id + 8)) == [(3, 11)] * 2
    assert workdir.select(states.format(first_job_id)) == [(1, 0)], "resumed, not repeated"
    query = f"select stderr from result where workunit = {first_job_id + 7} and {KEPT}"
    stderr = workdir.select(query)[0][0]
    assert str(stderr).endswith("ValueError: this job fails on purpose: \u00fc\n")


def _check_trickles_arrive(harness: ServedRun, first_job_id: int) -> None:
    query = f"select text from trickle where workunit = {first_job_id} and instance = 0"
    expected = [(f"begins with <{steps}> & goes on",) for steps in harness.starts(0)]
    harness.until(
        "the project has heard what a task says", lambda: harness.workdir.select(query) == expected
    )


def _check_progress_and_checkpoint(harness: ServedRun, name: str) -> None:
    def is_shown() -> bool:
        task = harness.task(name)
        checkpoint = task.get("CPU time at last checkpoint", 0)
        return float(task.get("fraction done", 0)) > 0 and float(checkpoint) > 0

    harness.until("boinccmd shows progress and a checkpoint", is_shown)


def _check_suspend_and_resume(harness: ServedRun) -> None:
    harness.do("1_0_0", "suspend")
    harness.until(
        "the task is suspended",
        lambda: "EXECUTING" not in harness.task("1_0_0").get("active_task_state", "EXECUTING"),
    )
    harness.do("1_0_0", "resume")
    harness.until("it goes on from its checkpoint", lambda: len(harness.starts(0)) == 2)
    assert harness.starts(0)[1] > 0


def _fraction(harness: ServedRun, name: str) -> float:
    return float(harness.task(name).get("fraction done", 0))


def _check_resume_after_client_kill(harness: ServedRun) -> None:
    job = "(select min(id) + 6 from workunit)"
    query = f"select min(instance) from result where workunit = {job} and {KEPT}"
    name = f"1_6_{harness.workdir.select(query)[0][0]}"
    harness.until("it has a checkpoint", lambda: _fraction(harness, name) > 0.01)
    number = Path(harness.task(name)["client"]).name
    os.kill(
        harness.find(f"--dir\0{harness.workdir.path}/.pyboinc/local/clients/{number}"),
        signal.SIGKILL,
    )
    harness.until(
        "the client's task goes on from its checkpoint", lambda: len(harness.starts(6)) == 2
    )
    assert harness.starts(6)[1] > 0


def test_run_names_the_program_that_its_only_client_lacks(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 1)
    run = finish(workdir.start(command=command(1, "--programs=no-such-sölver")), 180)

    assert run.code == 2
    assert "no host has: the program no-such-sölver is missing on boinc-1" in run.stderr
    assert workdir.select(f"select * from result where host is not null and {KEPT}") == []


CONTROLLING_SLAVE = """
import subprocess
from pathlib import Path
from pyboinc import pyboinc_return_output

# The client's directory, in which boinccmd finds the password.
data = next(each for each in Path.cwd().parents if (each / "client_state.xml").exists())
boinccmd = ["boinccmd", "--host", "127.0.0.1:" + (data / "port").read_text().strip()]
subprocess.run([*boinccmd, "--set_gpu_mode", "never"], cwd=data, check=True)
status = subprocess.check_output([*boinccmd, "--get_cc_status"], cwd=data, text=True)
(account,) = data.glob("account_*.xml")
pyboinc_return_output(("<authenticator>" in account.read_text()) + ("mode: never" in status))
"""


def test_job_can_read_the_clients_key_and_control_it(tmp_path: Path) -> None:
    """This is what ``docs/safety.md`` tells a host's owner."""
    workdir = make_workdir(tmp_path / "job", 1)
    (workdir / "app_slave.py").write_text(CONTROLLING_SLAVE)
    run = wait_for_success(ServedRun(workdir, workdir.start(command=command(1))))
    assert run.stdout == "The answer is 2\n"
