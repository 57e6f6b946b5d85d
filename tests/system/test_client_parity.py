"""Tests that real BOINC clients, the emulator and the simulator leave the same database rows.

All three run the same list of jobs, called the story.  One job succeeds, one always raises, and one
always segfaults.  One gets a wrong output that two other hosts outvote.  One is reported after its
deadline, when another host has done it.  One is cancelled while it runs.  Real clients run a
further job, which finishes in time but is reported late because its client is offline.

The expected rows are those of a real server (see
``tests/unit/jobs/project/test_project_replay.py``).  ``lab`` here is a ``ServedRun``, the test
helper that controls a master and its clients; it is not a shared server.  As in BOINC, a *result*
or *task* is an instance, and its *outcome* says how it ended.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator, Mapping
from itertools import count
from pathlib import Path

from job_hosts.boinc_lab import BOINC, ServedRun, command, wait_for_success
from runs.masters import Workdir
from servers.served_masters import install_keys
from simulations.simulated_states import simulate_states

from pyboinc.config.faults import FaultKind, FaultPlan

pytestmark = BOINC

TYPES = """
from dataclasses import dataclass

@dataclass(frozen=True)
class Input:
    what: str
    place: str

@dataclass(frozen=True)
class Output:
    value: str
"""

SLAVE = """
import os, signal, time
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output, pyboinc_save_checkpoint

job = pyboinc_get_input()
begun = os.path.join(job.place, job.what)
client = os.path.realpath("../..")  # which may start it anew
with open(begun, "a") as file:
    file.write(client + "\\n")
with open(begun) as file:
    is_first = file.readline() == client + "\\n"

def is_there(name):
    return os.path.exists(os.path.join(job.place, name))

if job.what == "error":
    raise ValueError("this job fails on purpose")
if job.what == "crash":
    os.kill(os.getpid(), signal.SIGSEGV)
    time.sleep(60)
waits_for = {"late": "go", "offline": "cut off"}.get(job.what)
while job.what == "cancelled" or (waits_for and is_first and not is_there(waits_for)):
    time.sleep(0.1)
    # A client ends a suspended task that can go on from a checkpoint.  One that it keeps in memory
    # ends itself when it is resumed after its deadline.
    pyboinc_save_checkpoint(job.what)
if job.what == "offline":
    print("." * 20_000)  # too much for a trickle message, which an update would still deliver
is_liar = job.what == "outvoted" and is_first and is_there("liars")
pyboinc_return_output(Output("a lie" if is_liar else job.what))
"""

MASTER = """
import os, signal
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

SOON = {{"delay_bound": {delay_bound}, "fpops": 1e9}}
LIMITS = {{"error": {{"max_errors": 1}}, "crash": {{"max_errors": 1}}, "outvoted": {{"quorum": 3}},
          "late": SOON, "offline": SOON,
          "cancelled": {{"delay_bound": 86400}}}}  # unlike the others, so that it is not grouped

told = []

def make_calls():
    for what in {story}:
        pyboinc_call("app_slave.py", Input(what, os.getcwd()), **LIMITS.get(what, {{}}))

def handle_result(output):
    told.append(output.value)

def handle_error(failure):
    told.append(failure.reason)
    if failure.reason == "cancelled" and os.path.exists("wait"):
        open("wait").read()

def cancel(*_):
    from pyboinc.master.phases import _masters
    for master in _masters.values():
        master._batch.backend._link.channel.send({{"cancel": True}})

signal.signal(signal.SIGUSR1, cancel)
pyboinc_master(make_calls, handle_result, handle_error)
print(sorted(told))
"""

JOB_KINDS = ("success", "error", "crash", "outvoted", "late", "cancelled")
REAL_JOB_KINDS = ("offline", *JOB_KINDS)
"""The story for real clients, with the extra job whose client goes offline."""

States = Mapping[str, tuple[int, bool, list[tuple[int, ...]]]]
"""By job: its error mask, whether there is a canonical result, and the states of its results.

Of each result: server state, outcome, client state, validate state, exit status; in order.
"""

# BOINC's codes: a server state (OVER), three client states, three outcomes, three validate states.
OVER = 5
UPLOADED = 5
COMPUTE_ERROR = 3
ABORTED = 6
SUCCESS = 1
CLIENT_ERROR = 3
NO_REPLY = 4
VALID = 1
INVALID = 2
TOO_LATE = 5
GOOD = (OVER, SUCCESS, UPLOADED, VALID, 0)

EXPECTED: States = {
    "success": (0, True, [GOOD]),
    "error": (2, False, [(OVER, CLIENT_ERROR, COMPUTE_ERROR, INVALID, 1)] * 2),
    "crash": (2, False, [(OVER, CLIENT_ERROR, COMPUTE_ERROR, INVALID, 11)] * 2),
    "outvoted": (0, True, [GOOD, GOOD, (OVER, SUCCESS, UPLOADED, INVALID, 0)]),
    "late": (0, True, [GOOD, (OVER, SUCCESS, UPLOADED, TOO_LATE, 0)]),
    "cancelled": (16, False, [(OVER, CLIENT_ERROR, ABORTED, INVALID, 202)]),
}
"""The final rows on a real BOINC server.  The numbers are BOINC's state and exit codes."""


def make_workdir(path: Path, delay_bound: float, story: tuple[str, ...] = JOB_KINDS) -> Workdir:
    """Create a job directory whose master submits one job for each name in *story*."""
    master = MASTER.format(story=story, delay_bound=delay_bound)
    files = {"app_types.py": TYPES, "app_slave.py": SLAVE, "app_master.py": master}
    return Workdir(path, files)


def states(workdir: Workdir, story: tuple[str, ...] = REAL_JOB_KINDS) -> States:
    """Return the state of each job of *story*, read from the project's database.

    It leaves out instances that were taken back unstarted, as from a client that went offline.
    """
    actual: dict[str, tuple[int, bool, list[tuple[int, ...]]]] = {}
    rows = workdir.select(
        "select w.sequence, w.error_mask, w.canonical_instance is not null, r.server_state, "
        "r.outcome, r.client_state, r.validate_state, r.exit_status from workunit w join result r "
        "on r.workunit = w.id where not (r.outcome = 7 and r.exit_status = 202) "
        "order by 1, 4, 5, 6, 7, 8"
    )
    for sequence, mask, canonical, *columns in rows:
        entry = actual.setdefault(story[int(str(sequence))], (int(str(mask)), bool(canonical), []))
        entry[2].append(tuple(int(str(column)) for column in columns))
    return actual


def test_clients_emulator_and_simulator_produce_same_rows(tmp_path: Path, seed: int) -> None:
    workdir = make_workdir(tmp_path / "real", delay_bound=25, story=REAL_JOB_KINDS)
    install_keys(workdir / ".pyboinc/local")
    # The master's handler blocks on this pipe at the cancelled job, which keeps the server running
    # until the rows are checked.  With the file "liars", one host returns a wrong output.
    workdir.mkfifo("wait")
    (workdir / "liars").touch()
    # Start one client more than the largest quorum, so retries need not wait for blocked clients.
    lab = ServedRun(workdir, workdir.start(command=command(4, "--max-backups=0")))
    offline = _take_client_offline(lab)
    emulated = _run_emulated(tmp_path, seed)
    assert emulated == EXPECTED
    simulated_ = _run_simulated(tmp_path, seed)
    assert simulated_ == {name: rows for name, rows in EXPECTED.items() if name != "cancelled"}
    _miss_deadlines(lab, offline)
    _cancel_last_job(lab)  # while the late answers are on their way
    for job_kind in ("late", "offline"):
        lab.until(
            f"{job_kind} is answered late",
            lambda w=job_kind: not _has_outcome(workdir, w, NO_REPLY),
        )
    actual = states(workdir)
    # Unlike BOINC's own server, a served project aborts the late instance, unless its client
    # reports it first.  The tuples are GOOD and an instance in the state ABORTED.
    aborted = (0, True, [(5, 1, 5, 1, 0), (5, 3, 6, 2, 202)])
    assert actual.pop("late") in (aborted, EXPECTED["late"])
    assert actual.pop("offline") == EXPECTED["late"]
    assert actual == {name: rows for name, rows in EXPECTED.items() if name != "late"}
    (workdir / "wait").write_text("all is seen")
    assert wait_for_success(lab).stdout == expected_stdout(REAL_JOB_KINDS)


def expected_stdout(story: tuple[str, ...]) -> str:
    """Return the master's final output for *story*."""
    failed = {"error": "too many errors", "crash": "too many errors"}
    return f"{sorted(failed.get(job_kind, job_kind) for job_kind in story)}\n"


OFFLINE = f"1_{REAL_JOB_KINDS.index('offline')}_0"


def _take_client_offline(lab: ServedRun) -> Path:
    """Disconnect the client of the "offline" job, let it finish, and return its directory."""
    lab.until("the task runs whose client will be offline", (lab.workdir / "offline").exists)
    client = Path(lab.task(OFFLINE)["client"])
    # An update still reaches the scheduler, and could bring a task that it cannot download.
    lab.command(client, "--project", lab.url(), "nomorework")
    lab.command(client, "--set_network_mode", "never")
    (lab.workdir / "cut off").touch()
    lab.until("its output waits there", lambda: lab.task(OFFLINE).get("state") == "uploading")
    return client


def _miss_deadlines(lab: ServedRun, offline: Path) -> None:
    """Hold up the "late" and "offline" tasks until other hosts have done their jobs."""
    name = f"1_{REAL_JOB_KINDS.index('late')}_0"
    lab.until("the task that will be late runs", lambda: (lab.workdir / "late").exists())
    lab.do(name, "suspend")
    lab.until("their deadlines have passed", lambda: _both_have(lab, NO_REPLY))
    lab.update()
    lab.until("another one has done them", lambda: _both_have(lab, SUCCESS))
    assert lab.task(OFFLINE).get("state") == "uploading"
    (lab.workdir / "go").touch()
    lab.do(name, "resume")
    lab.command(offline, "--set_network_mode", "auto")
    lab.update()


def _both_have(lab: ServedRun, outcome: int) -> bool:
    """Return whether the "late" and "offline" jobs both have an instance with *outcome*."""
    return all(_has_outcome(lab.workdir, job_kind, outcome) for job_kind in ("late", "offline"))


def _cancel_last_job(lab: ServedRun) -> None:
    """Cancel the one job that is still running, and wait until its client has reported that."""
    _wait_for_all_but_one(lab, len(REAL_JOB_KINDS))
    cancel(lab)
    lab.until("all instances are over", lambda: _is_over(lab.workdir))


def _wait_for_all_but_one(lab: ServedRun, jobs: int) -> None:
    begun = lab.workdir / "cancelled"
    done = "select count(*) from workunit where assimilate_state = 2"
    lab.until("the job to be cancelled runs", begun.exists)
    lab.until("all others are done", lambda: lab.workdir.select(done) == [(jobs - 1,)])


def cancel(lab: ServedRun) -> None:
    """Make the running master send the same request as ``pyboinc cancel``."""
    os.kill(lab.process.pid, signal.SIGUSR1)


def _has_outcome(
    workdir: Workdir, job_kind: str, outcome: int, story: tuple[str, ...] = REAL_JOB_KINDS
) -> bool:
    """Return whether an instance of the job has ended with *outcome*."""
    return any(result[:2] == (OVER, outcome) for result in states(workdir, story)[job_kind][2])


def _is_over(workdir: Workdir) -> bool:
    return all(row[0] == OVER for _, _, rows in states(workdir).values() for row in rows)


# The emulator and the simulator.


def seeds(seed: int) -> Iterator[int]:
    """Yield seeds whose faults are those of the story, and no others."""
    # The first instances of job 3 ("outvoted") and job 4 ("late") get the faults.  `most` is the
    # number of instances that each job of JOB_KINDS has.
    wanted = {(3, 0): (FaultKind.WRONG,), (4, 0): (FaultKind.LATE,)}
    instances = [(job, n) for job, most in enumerate((1, 2, 2, 3, 2, 1)) for n in range(most)]
    for candidate in count(seed):
        draw = FaultPlan(0.0, FAULTS, candidate).draw
        if all(draw(*instance) == wanted.get(instance, ()) for instance in instances):
            yield candidate


FAULTS = {FaultKind.WRONG: 0.15, FaultKind.LATE: 0.15}


def _run_emulated(path: Path, seed: int) -> States:
    """Run the story on the emulator, and return the final states."""
    workdir = make_workdir(path / "emulated", 3600.0)
    (workdir / "go").touch()
    # Two workers suffice, since only one job blocks forever.
    flags = ("--workers=2", f"--seed={next(seeds(seed))}", "--fault=wrong=0.15,late=0.15")
    command = (sys.executable, "app_master.py", *flags)
    # The test helpers normally fork the master from a prepared process.  A changed start-up
    # variable of Python, such as this harmless one, makes them start a fresh interpreter, so that
    # the server can be found by its command line.
    lab = ServedRun(workdir, workdir.start(command=command, environ={"PYTHONNODEBUGRANGES": "1"}))
    _wait_for_all_but_one(lab, len(JOB_KINDS))
    lab.until(
        "the late answer is there", lambda: not _has_outcome(workdir, "late", NO_REPLY, JOB_KINDS)
    )
    cancel(lab)
    assert wait_for_success(lab).stdout == expected_stdout(JOB_KINDS)
    return states(workdir, JOB_KINDS)


def _run_simulated(path: Path, seed: int) -> States:
    """Run the story in the simulator, without the last job: a master cannot cancel there."""
    story = JOB_KINDS[:-1]
    workdir = make_workdir(path / "simulated", 3600.0, story)
    (workdir / "go").touch()
    job_rows = simulate_states(
        workdir, (), FaultPlan(0.0, FAULTS, next(seeds(seed))), to_the_end=True
    )
    return {
        story[int(name.rpartition("_")[2])]: (
            mask,
            canonical is not None,
            sorted(columns[1:] for columns in rows),
        )
        for name, (mask, canonical, rows) in job_rows.items()
    }
