"""Tests that no result of an old slave reaches a handler after the user has edited the slave.

A master that starts with an edited slave first checks whether any results have arrived.  If there
are none, it *switches* the jobs to the new slave without asking the user.  These tests make results
of the old slave arrive at the worst moments around that switch.

``crash(...)`` returns an environment in which a master is killed, or pauses, before the named step.
``workdir.crashed()`` returns whether that has happened, and lets a paused master continue.

The steps used here are "publish" (a file gets its final name), "begin batch" and "make jobs" (the
master contacts the backend), "retire" (an outcome moves to old/) and "set aside" (an outcome moves
to .pyboinc/previous/).  A master publishes ``pyboinc_checkpoint`` once all its jobs exist, and
records a switch by publishing ``run.json``.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.world import World
from launching.starter import Process
from runs.masters import Workdir, crash, finish
from servers.lab_site import LabSite, OfficeComputer, start_master
from servers.served_masters import MASTER_COMMAND, PYBOINC, serve, stop, until, wait_briefly

from pyboinc import codec

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for line in open("numbers.txt"):
        pyboinc_call("app_slave.py", int(line), max_errors=1)

outputs = []
pyboinc_master(make_calls, outputs.append)
print(*outputs)
"""

NEW_SLAVE = """
from pyboinc import pyboinc_return_output
pyboinc_return_output("new")
"""

OLD_SLAVE = NEW_SLAVE.replace('"new"', '"old"')
BROKEN_SLAVE = NEW_SLAVE.replace('"new"', "1 / 0")
FILES = {"app_master.py": MASTER, "app_slave.py": OLD_SLAVE, "numbers.txt": "0\n1\n"}

KILL_AFTER_JOB_CREATION = crash("publish", "pyboinc_checkpoint")
PAUSE_BEFORE_SWITCH = crash("publish", ".pyboinc/run.json", what="pause")


def create_jobs_then_edit_slave(workdir: Workdir) -> None:
    """Let a master make the jobs and be killed; then edit the slave."""
    assert (
        workdir.run(environ=KILL_AFTER_JOB_CREATION, command=MASTER_COMMAND).killed
        and workdir.crashed()
    )
    (workdir / "app_slave.py").write_text(NEW_SLAVE)


def start_and_pause_before_switch(workdir: Workdir, *flags: str) -> Process:
    """Start a master that finds no results, and then pauses until ``workdir.crashed()``."""
    master = workdir.start(*flags, environ=PAUSE_BEFORE_SWITCH, command=MASTER_COMMAND)
    until((workdir / "crashed").exists, master)
    return master


def assert_all_new(master: Process) -> None:
    run = finish(master)
    assert (run.stdout, run.code) == ("new new\n", 0), run


# A project served by `pyboinc serve`, which keeps running between masters.


def add_gate(slave: str, gate: Path) -> str:
    """Return the source of *slave*, changed to wait until the file *gate* exists."""
    return f"import os, time\nwhile not os.path.exists({str(gate)!r}): time.sleep(0.01)\n{slave}"


@pytest.mark.parametrize(
    ("slave", "is_killed"),
    [
        pytest.param(OLD_SLAVE, True, id="killed-outputs"),
        pytest.param(BROKEN_SLAVE, False, id="paused-failures"),
        pytest.param(OLD_SLAVE, False, id="paused-outputs"),
        pytest.param(BROKEN_SLAVE, True, id="killed-failures"),
    ],
)
def test_stale_results_from_served_project_are_discarded(
    tmp_path: Path, slave: str, is_killed: bool
) -> None:
    """The results arrive after the master's check, but before the server learns of the edit."""
    gate = tmp_path / "gate"
    workdir = Workdir(tmp_path / "job", {**FILES, "app_slave.py": add_gate(slave, gate)})
    server, _ = serve(workdir, "--workers=1")
    try:
        create_jobs_then_edit_slave(workdir)
        if is_killed:
            # A master tests this lock to find out whether `pyboinc serve` is running.
            kill_before_connecting = crash("lock", ".pyboinc/local/standing")
            assert workdir.run(environ=kill_before_connecting, command=MASTER_COMMAND).killed
        else:
            master = start_and_pause_before_switch(workdir)
        gate.touch()
        until(lambda: len(workdir.names("new")) == 2, server)
        assert workdir.crashed()
        assert_all_new(workdir.start(command=MASTER_COMMAND) if is_killed else master)
    finally:
        stop(server)


def test_stale_result_is_discarded_after_data_file_edit(tmp_path: Path) -> None:
    """The slave's archive is unchanged, but a file that it reads by its absolute path is edited."""
    gate = tmp_path / "gate"
    began = tmp_path / "began"
    data = tmp_path / "data.txt"
    data.write_text("old")
    slave = (
        "from pyboinc import *\ntext = open(pyboinc_get_input()).read()\n"
        f"open({str(began)!r}, 'w')\n{add_gate('pyboinc_return_output(text)', gate)}"
    )
    master_text = MASTER.replace("int(line)", "line.strip()")
    files = {"app_master.py": master_text, "app_slave.py": slave, "numbers.txt": f"{data}\n" * 2}
    workdir = Workdir(tmp_path / "job", files)
    server, _ = serve(workdir, "--workers=1")
    try:
        assert (
            workdir.run(environ=KILL_AFTER_JOB_CREATION, command=MASTER_COMMAND).killed
            and workdir.crashed()
        )
        until(began.exists, server)
        data.write_text("new")
        master = start_and_pause_before_switch(workdir, "--run-new-calls")
        gate.touch()
        until(lambda: len(workdir.names("new")) == 2, server)
        assert workdir.crashed()
        assert_all_new(master)
    finally:
        stop(server)


SLAVE_THAT_READS_TWICE = """
import time
from pyboinc import *

data, began = pyboinc_get_input()
texts = pyboinc_load_checkpoint() or []
while len(texts) < 2:
    texts.append(open(data).read())
    pyboinc_save_checkpoint(texts)
    if began and texts == ["old"]:
        open(began, "w").close()
        time.sleep(600)
pyboinc_return_output("+".join(texts))
"""

MASTER_THAT_PASSES_PATHS = """
import os
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    data, began = (os.path.abspath(f"../{name}") for name in ("data.txt", "began"))
    for signal_file in SIGNAL_FILES:
        pyboinc_call("app_slave.py", (data, signal_file and began))

outputs = []
pyboinc_master(make_calls, lambda output: (outputs.append(output), open("../handled", "w").close()))
print(*outputs)
"""


@pytest.mark.parametrize("has_result", [False, True], ids=["no result", "accepted"])
def test_checkpoint_is_discarded_after_data_file_edit(tmp_path: Path, has_result: bool) -> None:
    """The job must start over, or its output would combine both versions of the file."""
    (tmp_path / "data.txt").write_text("old")
    text = MASTER_THAT_PASSES_PATHS.replace(
        "SIGNAL_FILES", "False, True" if has_result else "[True]"
    )
    workdir = Workdir(
        tmp_path / "job", {"app_master.py": text, "app_slave.py": SLAVE_THAT_READS_TWICE}
    )
    master = workdir.start("--workers=1")
    awaited = ["began", "handled"] if has_result else ["began"]
    until(lambda: all((tmp_path / name).exists() for name in awaited), master)
    master.send_signal(signal.SIGINT)
    finish(master)
    (tmp_path / "data.txt").write_text("new")
    run = workdir.run("--workers=1", *["--trust-old-results"] * has_result)
    assert (run.stdout, run.code) == ("old+old " * has_result + "new+new\n", 0), run


# A BOINC project: a real database, with imitated daemons and hosts.


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    """A project whose daemons and hosts do nothing until the test runs them.

    ``settle()`` runs them until nothing is left to do, and ``at_work()`` keeps them running in a
    thread.  ``fate`` maps an instance's name to what its host does: it may "run" the slave, report
    an "error", or "vanish" until ``report_late()``.
    """
    mariadb.require()
    world = World(StandIn(tmp_path / "project"))
    yield world
    world.close()
    world.project.close()


@pytest.fixture
def workdir(tmp_path: Path, world: World) -> Workdir:
    return BoincWorkdir(tmp_path / "job", world.project, FILES)


@pytest.mark.parametrize("slave", [OLD_SLAVE, BROKEN_SLAVE], ids=["outputs", "failures"])
def test_stale_results_from_boinc_project_are_discarded(
    workdir: Workdir, world: World, slave: str
) -> None:
    """The results arrive after a master recorded the edit, but was killed before applying it."""
    (workdir / "app_slave.py").write_text(slave)
    create_jobs_then_edit_slave(workdir)
    assert workdir.run(environ=crash("begin batch")).killed
    world.settle()
    with world.at_work():
        assert_all_new(workdir.start())


def test_stale_results_of_later_phase_are_discarded(workdir: Workdir, world: World) -> None:
    """The first phase makes no calls, so there is no result that the user could be asked about."""
    text = MASTER.replace("outputs = []", "outputs = []\npyboinc_master(lambda: None, print)")
    (workdir / "app_master.py").write_text(text)
    assert (
        workdir.run(environ=crash("publish", "pyboinc_checkpoint", 3)).killed and workdir.crashed()
    )
    assert workdir.workunits("1") == ["1_0", "1_1"]
    (workdir / "app_slave.py").write_text(NEW_SLAVE)
    master = workdir.start(environ=crash("make jobs", what="pause"))
    until((workdir / "crashed").exists, master)
    world.settle()
    assert workdir.crashed()
    with world.at_work():
        assert_all_new(master)


def test_stale_output_after_stale_failures_is_discarded(workdir: Workdir, world: World) -> None:
    """Job 0 has failed and is to be retried.  Then job 1 succeeds with the old slave."""
    world.fate = lambda name: "error" if name.startswith("pyb_1_0_") else "vanish"
    assert workdir.run(environ=KILL_AFTER_JOB_CREATION).killed and workdir.crashed()
    world.settle()
    assert workdir.run(environ=crash("retire", "*.error")).killed and workdir.crashed()
    (workdir / "app_slave.py").write_text(NEW_SLAVE)
    master = start_and_pause_before_switch(workdir)
    world.fate = lambda name: "run"
    world.report_late("pyb_1_1", fate="run")
    world.settle()
    assert workdir.crashed()
    with world.at_work():
        assert_all_new(master)
    # Job 1 must not stay listed as cancelled, or the next edit of the slave would not ask the user
    # about its result.
    assert workdir.directory().run_record.withdrawn == []


def edit_slave_with_undelivered_outputs(workdir: Workdir, world: World) -> None:
    """Edit the slave, and have both jobs succeed with the old one while the assimilator is down."""
    create_jobs_then_edit_slave(workdir)
    world.assimilator_stop_reason = "it is stopped"
    world.settle()
    world.assimilator_stop_reason = ""


def test_stale_outputs_awaiting_assimilator_are_discarded(workdir: Workdir, world: World) -> None:
    """The jobs have finished before the master starts, and are assimilated after it is killed."""
    edit_slave_with_undelivered_outputs(workdir, world)
    assert workdir.run(environ=KILL_AFTER_JOB_CREATION).killed
    world.settle()
    assert_all_new(workdir.start())


@pytest.mark.parametrize("program", ["cp", "mv"])
def test_stale_output_being_assimilated_is_discarded(
    workdir: Workdir, world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str
) -> None:
    """The master lists the outputs to discard while the assimilator is delivering one.

    The assimilator is a shell script.  It is held up in the command *program*, which the test
    replaces with one that waits.
    """
    edit_slave_with_undelivered_outputs(workdir, world)
    began = tmp_path / "began"
    gate = tmp_path / "gate"
    slow_program = tmp_path / "bin" / program
    slow_program.parent.mkdir()
    wait_commands = f"touch {began}; until [ -e {gate} ]; do sleep 0.01; done"
    slow_program.write_text(f'#!/bin/sh\n{wait_commands}\nexec /bin/{program} "$@"\n')
    slow_program.chmod(0o755)
    monkeypatch.setenv("PATH", str(slow_program.parent), prepend=":")
    with world.at_work():
        master = workdir.start(environ=crash("begin batch", what="pause"))
        try:
            until(lambda: began.exists() and workdir.crashed(), master)
            until((workdir / "pyboinc_checkpoint").exists, master)
        finally:
            gate.touch()
        assert_all_new(master)


def test_cancel_does_not_admit_stale_results(workdir: Workdir, world: World) -> None:
    """``pyboinc cancel`` does not tell the project of the new slave; the next master does."""
    edit_slave_with_undelivered_outputs(workdir, world)
    assert workdir.run(environ=crash("begin batch")).killed
    assert workdir.run(command=(*PYBOINC, "cancel")).code == 0
    with world.at_work():
        assert_all_new(workdir.start())


# A lab.


@pytest.mark.parametrize("flags", [(), ("--trust-old-results",)], ids=["edited", "accepted"])
def test_stale_results_at_lab_are_used_only_on_request(
    tmp_path: Path, flags: tuple[str, ...]
) -> None:
    """The lab computes the results while no master runs; ``--trust-old-results`` keeps them."""
    lab = LabSite(tmp_path)
    workdir = Workdir(tmp_path / "job", FILES)
    try:
        member_environment = lab.invite("ann")
        master = start_master(workdir, member_environment)
        until((workdir / "pyboinc_checkpoint").exists, master)
        until(
            lambda: "is_started" in next(lab.workdir.path.rglob("about.json")).read_text(), master
        )
        master.kill()
        master.communicate()
        (workdir / "app_slave.py").write_text(NEW_SLAVE)
        # A fake BOINC client, which returns the outputs that the test gives it as `answer`.
        computer = OfficeComputer(lab.address, lab.password, 0)
        computer.answer = lambda _: codec.encode("old")
        while len(list(lab.workdir.path.glob("people/ann/*/new/*.out"))) < 2:
            computer.ask_lab()
            computer.work()
            assert wait_briefly(lab.process)
        computer.answer = lambda _: codec.encode("new")
        master = start_master(workdir, member_environment, *flags)
        while wait_briefly(master):
            with suppress(OSError, HTTPException):  # its project restarts for the new slave
                computer.ask_lab()
                computer.work()
        run = finish(master)
        assert run.stdout == ("old old\n" if flags else "new new\n"), run
    finally:
        lab.kill(signal.SIGTERM)


def test_stale_results_at_project_behind_lab_are_discarded(
    tmp_path: Path, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This lab sends its jobs on to a BOINC project, and must pass the switch on too.

    It cannot look at the master's run record, in which the switch is noted.
    """
    project = world.project
    flags = "--project", str(project.root), "--signing-key", str(project.key)
    lab = LabSite(tmp_path, *flags, "--batch-user", "ada@example.org")
    try:
        monkeypatch.setenv("XDG_CONFIG_HOME", lab.invite("ann")["XDG_CONFIG_HOME"])
        monkeypatch.setenv("PYBOINC_BACKEND", "lab")
        workdir = Workdir(tmp_path / "job", FILES)
        edit_slave_with_undelivered_outputs(workdir, world)
        master = workdir.start(command=MASTER_COMMAND)
        until((workdir / "pyboinc_checkpoint").exists, master)
        with world.at_work():
            assert_all_new(master)
    finally:
        lab.kill(signal.SIGTERM)


# Results of calls that the program was not making when the slave was edited.


@pytest.mark.parametrize(
    "step",
    [
        None,
        ("publish", ".pyboinc/run.json"),
        ("begin batch",),
        ("set aside", "*.out", 2),
        ("publish", ".pyboinc/run.json", 4),
    ],
    ids=str,
)
def test_stale_results_of_resubmitted_calls_are_not_used(tmp_path: Path, step: Any) -> None:
    """The program repeats the calls for 0 and 1 only after the switch.

    Their old results must have been set aside by then, even if a master was killed before *step*.

    ``--run-new-calls`` lets a program go on with different calls, and keeps the earlier results.
    """
    workdir = Workdir(tmp_path / "job", FILES)
    assert workdir.run().stdout == "old old\n"
    (workdir / "numbers.txt").write_text("2\n3\n")
    assert workdir.run("--run-new-calls", environ=crash("begin batch")).killed and workdir.crashed()
    (workdir / "app_slave.py").write_text(NEW_SLAVE)
    if step is not None:
        assert workdir.run(environ=crash(*step)).killed
    assert_all_new(workdir.start())
    (workdir / "numbers.txt").write_text("0\n1\n")
    assert_all_new(workdir.start("--run-new-calls"))
    assert len(list(workdir.path.glob(".pyboinc/previous/*/*.out"))) == 2
