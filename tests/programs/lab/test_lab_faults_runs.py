"""Tests real masters and commands while their lab is away, is restored or deletes their batch.

``make_program`` creates a job directory whose master sums squares, and ``start_master`` starts that
master.

The quick tests are in ``test_lab_faults.py``.
"""

from __future__ import annotations

import shutil
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from launching.starter import Process
from runs.masters import Workdir, finish
from servers.lab_site import LabSite, OfficeComputer, kill, make_program, start_master
from servers.served_masters import square, wait_briefly

ANSWER = "The answer is 140\n"  # the sum of the squares of 0 to 7


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[LabSite]:
    site = LabSite(tmp_path)
    yield site
    site.kill(signal.SIGTERM)


@contextmanager
def stopped(lab: LabSite) -> Iterator[Path]:
    """Stop the lab for the duration of the context, and yield its directory."""
    lab.kill(signal.SIGTERM)
    yield lab.workdir.path
    lab.start()


def back_up(lab: LabSite) -> None:
    with stopped(lab) as path:
        shutil.copytree(path, path.with_name("copy"))


def restore(lab: LabSite) -> None:
    with stopped(lab) as path:
        shutil.rmtree(path)
        path.with_name("copy").rename(path)


def wait_until(condition: Callable[[], object], master: Process) -> None:
    while not condition():
        assert wait_briefly(master), master.communicate()


def handled_jobs(workdir: Workdir) -> set[int]:
    return {int(path.stem.partition("_")[2]) for path in workdir.path.glob("old/*.out")}


def compute_some(lab: LabSite, workdir: Workdir, master: Process) -> set[int]:
    """Let the master get the results of one computer's first jobs, and return those jobs."""
    client = OfficeComputer(lab.address, lab.password, 1).client_with_tasks(master)
    jobs = {task.sequence for task in client.tasks.values()}
    for name, task in list(client.tasks.items()):
        client.finish(name, square(task.sequence))
    client.ask(seconds=0.0)
    wait_until(lambda: handled_jobs(workdir) == jobs, master)
    return jobs


def compute_the_rest(lab: LabSite, master: Process) -> list[int]:
    """Work until the master has ended, and return the jobs that were computed."""
    jobs: list[int] = []
    computer = OfficeComputer(lab.address, lab.password, 2)
    computer.answer = lambda job: jobs.append(job) or square(job)
    computer.ask_lab()
    while wait_briefly(master):
        computer.work()
    return sorted(jobs)


def count_repairs(lab: LabSite) -> int:
    """Return how often a master has resent what the lab had lost, according to the log."""
    return (lab.workdir / "log").read_text().count("the lab had lost some of it")


def test_commands_that_only_look_end_while_the_lab_is_away(lab: LabSite, tmp_path: Path) -> None:
    workdir = make_program(tmp_path / "job", 8)
    environ = lab.invite("ann")
    master = start_master(workdir, environ)
    compute_some(lab, workdir, master)
    kill(master)
    lab.kill(signal.SIGKILL)
    for command in "status", "jobs":
        run = workdir.run(command, environ=environ, command=[sys.executable, "-m", "pyboinc"])
        assert run.stderr.count("showing only what is in the job directory") == 1, run
    lab.start()


def test_running_master_resends_a_deleted_batch(lab: LabSite, tmp_path: Path) -> None:
    workdir = make_program(tmp_path / "job", 8)
    master = start_master(workdir, lab.invite("ann"))
    earlier = compute_some(lab, workdir, master)
    (lab.workdir / "people/ann").rename(tmp_path / "deleted")
    wait_until(lambda: count_repairs(lab), master)
    assert compute_the_rest(lab, master) == sorted(set(range(8)) - earlier)
    run = finish(master)
    assert (run.stdout, run.code, count_repairs(lab)) == (ANSWER, 0, 1), run
    assert run.stderr.count(f"the {len(earlier)} of 8 that have results are not repeated") == 1
    assert "8 of 8 handled: 8 done, 0 failed" in run.stderr
    assert "are gone" not in run.stderr


def test_restored_lab_does_not_deliver_outcomes_of_jobs_that_were_rerun(
    lab: LabSite, tmp_path: Path
) -> None:
    """The backup is made while the jobs are cancelled, and restored after they were rerun."""
    ann = lab.invite("ann")
    workdir = make_program(tmp_path / "job", 8)
    pyboinc = sys.executable, "-m", "pyboinc"
    master = start_master(workdir, ann)
    wait_until((workdir / "pyboinc_checkpoint").exists, master)
    kill(master)
    assert "8 jobs were cancelled" in workdir.run("cancel", environ=ann, command=pyboinc).stdout
    back_up(lab)
    rerun = workdir.run("rerun", "--failed", environ=ann, command=pyboinc)
    assert "8 jobs will be done again" in rerun.stdout
    master = start_master(workdir, ann)
    earlier = compute_some(lab, workdir, master)
    kill(master)
    restore(lab)
    master = start_master(workdir, ann)
    wait_until(lambda: count_repairs(lab), master)
    assert compute_the_rest(lab, master) == sorted(set(range(8)) - earlier)
    run = finish(master)
    assert (run.stdout, run.code) == (ANSWER, 0), run
    assert "the lab has an older state of this batch" in run.stderr
