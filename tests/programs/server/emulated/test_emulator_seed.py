"""Tests that ``--seed`` makes a run on the emulator reproducible, whatever the timing.

The fault ``restart`` kills a slave at a point that is drawn from the seed, and starts it again.
"""

from __future__ import annotations

import random
import sched
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from runs.masters import Workdir

from pyboinc import codec, config
from pyboinc.backends.local import LocalBackend
from pyboinc.config.limits import Limits
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.batch.uploads import Uploads
from pyboinc.server.batch_database import records
from pyboinc.server.batch_database.store import Store
from pyboinc.server.emulated import instances
from pyboinc.shipping.validation.output_rules import OutputValidator, UserRules
from pyboinc.shipping.validation.user_classes import UserClasses
from pyboinc.worker.reseeded_servers import MAX_SERVERS
from pyboinc.worker.worker import EndedInstance

MAX_OUTPUT = 1000
JOBS = 6

FRESH_INTERPRETER = {"PYTHON_WHOLE": "1"}
"""Environment variables that make the tests' ``python`` a new interpreter.

To save time, it is normally a fork of a running one, and would ignore PYTHONHASHSEED.
"""

SLAVE_HEADER = """
import json, os, sys, time
from app_types import Output
from pyboinc import (
    pyboinc_get_input, pyboinc_load_checkpoint, pyboinc_return_output, pyboinc_save_checkpoint,
)

number = pyboinc_get_input().number
"""

COUNTING_SLAVE = """
first = pyboinc_load_checkpoint() or 0
for step in range(first, STEPS):
    time.sleep(PAUSE)
    open("scratch", "w").close()
    pyboinc_save_checkpoint(step + 1)
print("resumed at", first, file=sys.stderr)
pyboinc_return_output(Output(first))
"""

SLAVE_THAT_CRASHES_ON_RESUME = """
saved = pyboinc_load_checkpoint()
total = saved["sum"] if saved else 0
pyboinc_save_checkpoint({"total": total})
pyboinc_return_output(Output(total))
"""

SLAVE_WITH_STATE_FILE = """
first = json.load(open("state")) if os.path.exists("state") else 0
for step in range(first, 10):
    with open(NAME, "w") as file:
        json.dump(step + 1, file)
    os.replace(NAME, "state") if NAME != "state" else None
pyboinc_return_output(Output(first))
"""

HASHING_SLAVE = """
print(hash("text"), file=sys.stderr)
pyboinc_return_output(Output(hash("text")))
"""


def workdir_with(path: Path, body: str, calls: int = 1, **constants: object) -> Workdir:
    """Create a job directory whose slave defines the *constants*, and then runs *body*."""
    workdir = Workdir(path, calls=calls)
    assignments = "".join(f"{name} = {value!r}\n" for name, value in constants.items())
    (workdir / "app_slave.py").write_text(SLAVE_HEADER + assignments + body)
    return workdir


def stderr_of_instances(workdir: Workdir) -> list[str]:
    rows = workdir.select(
        "select stderr from result where host not null order by workunit, instance"
    )
    return [str(text) for (text,) in rows]


def replay(workdir: Workdir, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pyboinc", "replay", "0", str(workdir.path), *flags]
    return subprocess.run(command, input="", capture_output=True, text=True, check=False)


def test_restart_point_does_not_depend_on_speed(tmp_path: Path) -> None:
    runs = []
    for pause, flags in ((0, ["--workers=2"]), (0.005, ["--workers=1", "--isolation=spawn"])):
        workdir = workdir_with(tmp_path / str(pause), COUNTING_SLAVE, JOBS, STEPS=10, PAUSE=pause)
        assert workdir.run("--fault=restart=1", "--seed=7", *flags).code == 0
        runs.append(stderr_of_instances(workdir))
    assert runs[0] == runs[1]
    assert "resumed at 0\n" not in runs[0]
    assert len(set(runs[0])) > 1


def test_slave_with_one_checkpoint_resumes_from_it(tmp_path: Path) -> None:
    """The slave is restarted even if the drawn point is beyond its last checkpoint."""
    workdir = workdir_with(tmp_path / "job", COUNTING_SLAVE, JOBS, STEPS=1, PAUSE=0)
    assert workdir.run("--fault=restart=1", "--seed=7").stdout == f"The answer is {JOBS}\n"


@pytest.mark.parametrize(("name", "is_torn"), [("state", True), ("state.tmp", False)])
def test_restart_tears_only_file_written_in_place(tmp_path: Path, name: str, is_torn: bool) -> None:
    """The slave saves its state in a file of its own, rather than in a checkpoint.

    A kill can leave that file *torn* (incomplete), unless the slave writes another file first and
    then renames it.
    """
    workdir = workdir_with(tmp_path / "job", SLAVE_WITH_STATE_FILE, JOBS, NAME=name)
    run = workdir.run("--fault=restart=1", "--seed=7")
    assert any("JSONDecodeError" in text for text in stderr_of_instances(workdir)) == is_torn
    assert 0 < int(run.stdout.removeprefix("The answer is ")) < 10 * JOBS, run


POOL = """
from pyboinc import Executor

def square(number):
    return number**2

if __name__ == "__main__":
    with Executor(1) as pool:
        print(sum(pool.map(square, range(4))))
"""


def test_restart_of_local_pool_keeps_answer(tmp_path: Path) -> None:
    run = Workdir(tmp_path / "job", {"app_master.py": POOL}).run(
        environ={"PYBOINC_FAULT": "restart=1"}
    )
    assert (run.stdout, run.code) == ("14\n", 0), run


def test_replay_shows_crash_on_resume(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path / "job", SLAVE_THAT_CRASHES_ON_RESUME)
    assert workdir.run("--fault=restart=1", "--seed=7", "--max-errors=1").code == 1

    crashed = replay(workdir)
    assert (crashed.returncode, "KeyError: 'sum'" in crashed.stderr) == (1, True), crashed
    assert "(Pdb)" in replay(workdir, "--pdb").stdout

    (workdir / "app_slave.py").write_text(
        SLAVE_HEADER + SLAVE_THAT_CRASHES_ON_RESUME.replace('"sum"', '"total"')
    )
    fixed = replay(workdir, "--current")
    assert (fixed.returncode, "resuming" in fixed.stderr) == (0, True), fixed


def test_replay_repeats_restart_point_and_hash_seed(tmp_path: Path) -> None:
    body = COUNTING_SLAVE.replace('"resumed at",', 'hash("text"), "resumed at",')
    workdir = workdir_with(tmp_path / "job", body, STEPS=10, PAUSE=0)
    assert workdir.run("--fault=restart=1", "--seed=7", environ=FRESH_INTERPRETER).code == 0
    (stderr,) = stderr_of_instances(workdir)
    assert stderr in replay(workdir).stderr


def test_quorum_finds_dependence_on_hash_seed(tmp_path: Path) -> None:
    """Each instance of a job gets a different hash seed, and ``--seed`` determines them all."""
    runs = []
    for flags in (["--workers=1"], ["--workers=2"]):
        workdir = workdir_with(tmp_path / flags[0], HASHING_SLAVE)
        run = workdir.run("--quorum=2", "--seed=7", *flags, environ=FRESH_INTERPRETER)
        assert (run.code, "outputs differ" in run.stderr) == (1, True), run
        runs.append(stderr_of_instances(workdir))
        workdir.check()
    assert runs[0] == runs[1]
    # Each hash seed needs its own fork server.  There are more seeds than a keeper keeps servers.
    assert len(set(runs[0])) == len(runs[0]) > MAX_SERVERS + 1


def emulate(path: Path, quorum: int, order: random.Random) -> tuple[int, list[object]]:
    """Run jobs on mock workers, with the events in a random *order*.

    Return the number of retries, and a list with each instance's name, host and outcome, followed
    by each job's accepted instance.
    """
    options = LocalBackend(JobDirectory(path), config.load(path, environ={})).options()
    faults = "late=0.2,duplicate=0.2"
    options = replace(options, seed=7, failure_rate=0.4, faults=faults, max_output=MAX_OUTPUT)
    path.mkdir()
    with closing(Store(path / "project.sqlite")) as store:
        uploads = Uploads(path / "upload", path / "new", path / "old")
        rules = OutputValidator(UserClasses(path), MAX_OUTPUT, UserRules())
        emulator = BatchJobs(1, store, uploads, rules, MAX_OUTPUT)
        workers = Mock(lanes=[Mock()])
        timers = sched.scheduler(emulator.now)
        running = []
        workers.assign.side_effect = lambda lane, request: running.append(request)
        runner = instances.InstanceRunner(emulator, workers, timers, Mock(), options)
        limits = Limits(quorum=quorum, max_errors=2)
        for job in range(20):
            emulator.create_job(SpooledCall(job, "app_slave.py", "ab", 1, {}, 0, 0, "0"), limits)
        while emulator.tally.unfinished:
            event = order.choice(["send", "end", "timer"])
            if event == "send":
                workers.lane_with_room.side_effect = [Mock(number=0), None]
                runner.assign_instances()
            elif event == "end" and running:
                request = running.pop(order.randrange(len(running)))
                Path(request.slot).mkdir(parents=True, exist_ok=True)
                Path(request.slot, "out").write_bytes(codec.encode(7))
                ended = EndedInstance(request.name, int(bool(request.fault)), False, None, 1.0)
                workers.take_ended.return_value = [ended]
                runner.handle_ended(Mock())
            elif event == "timer" and timers.queue:
                timer = timers.queue[0]
                timers.cancel(timer)
                timer.action(*timer.argument)
        jobs = [emulator.job(records.workunit_id(1, job)) for job in range(20)]
    rows = [(row.name, row.host, row.outcome) for job in jobs for row in job.results]
    return emulator.tally.retries, [*rows, *(job.workunit.canonical_instance for job in jobs)]


@pytest.mark.parametrize("quorum", [1, 2, 3])
def test_retries_do_not_depend_on_order_of_events(
    tmp_path: Path, quorum: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(records, "read_input", lambda *arguments: b"")
    monkeypatch.setattr(instances, "check_archive", lambda path, digest: None)
    order = random.Random(seed)
    first, *others = (emulate(tmp_path / str(run), quorum, order) for run in range(3))
    assert first[0] > 0
    assert others == [first, first]
