"""A released lab's directory works with today's code, and its members collect their batches.

A *released* lab is one run by a release of PyBOINC, which is identified by its commit.
``released/labs.py`` recorded its directory, and those of its members.  The tests use only commands
and HTTP requests, so they do not depend on how a lab is built.
"""

from __future__ import annotations

import json
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen
from zipfile import ZipFile

import pytest
from job_hosts.fake_client import FakeClient, Report, Task
from launching.starter import Process
from pools.hostile_outputs import output_with
from released.released_data import (
    WITH_FILES,
    WITH_GPUS,
    WITH_LABS,
    WITH_THREE_POOLS,
    WITH_VALUES,
    unpack,
)
from runs.cli_apps import python, run_process
from runs.masters import TIMEOUT
from servers.lab_site import LabSite, OfficeComputer
from servers.served_masters import (
    Address,
    square,
    wait_briefly,
)

from pyboinc import codec
from pyboinc.lab.backend.api_client import PROTOCOL
from pyboinc.slave.seal import Seal

ANSWER = "The answer is 506\n"

WITH_OTHER_PROTOCOL = """
import runpy
from pyboinc.lab.backend import api_client

api_client.PROTOCOL = {}
runpy.run_path("app_master.py", run_name="__main__")
"""


@pytest.fixture(params=WITH_LABS)
def commit(request: pytest.FixtureRequest) -> str:
    """Each release that had labs, unless the test parametrizes ``commit`` itself."""
    return str(request.param)


class Response(NamedTuple):
    status: int
    body: bytes


def get(url: str, key: str = "") -> Response:
    """Request *url*, as the holder of *key* if there is one."""
    request = Request(url, headers={"Authorization": f"Bearer {key}"} if key else {})
    try:
        response = urlopen(request, timeout=TIMEOUT)
    except HTTPError as refusal:
        response = refusal
    with response:
        return Response(response.status, response.read())


def wait_until(condition: Callable[[], object], server: Process) -> None:
    """Return once *condition* holds; fail if the *server* ends or hangs."""
    deadline = time.monotonic() + TIMEOUT / 2
    while not condition():
        assert wait_briefly(server), server.communicate()
        assert time.monotonic() < deadline


@contextmanager
def lab_in(path: Path, *flags: str, **environ: str) -> Iterator[LabSite]:
    """Serve the lab *path*/lab in this context."""
    site = LabSite(path, *flags, **environ)
    try:
        yield site
    finally:
        site.kill(signal.SIGTERM)


class ReleasedLab:
    """A released lab served by the current code, with its users' keys and one client's state."""

    def __init__(self, site: LabSite) -> None:
        self.site = site
        self.url = site.address.url
        self.path = site.workdir.path.parent
        # This file has what others held when the lab stopped: people's keys, and a client's tasks.
        text = (self.path / "held.json").read_text()
        held = json.loads(text.replace(json.loads(text)["lab"], self.url))  # the port may differ
        self.keys: dict[str, str] = held["keys"]
        self.office_password: str = held["office_password"]
        self.project_url: str = held["project"]
        tasks = {name: Task(**task) for name, task in held["client"].pop("tasks").items()}
        self.batch_url = next(iter(tasks.values())).files["slave.zip"].partition("download/")[0]
        post = Address(self.project_url, ()).post
        self.client = FakeClient(post=post, cpus=2, tasks=tasks, **held["client"])
        # The status is 503 while the batch is being opened.
        wait_until(lambda: get(self.batch_url).status != 503, site.process)

    def join(self, name: str) -> int:
        """Run ``pyboinc join`` with the key of *name*, and return its exit code."""
        home = str(self.path / name)
        run = run_process("join", self.url, self.keys[name], cwd=self.path, XDG_CONFIG_HOME=home)
        return run.returncode


@pytest.fixture
def lab(commit: str, tmp_path: Path) -> Iterator[ReleasedLab]:
    with lab_in(unpack(commit, "lab", tmp_path)) as site:
        yield ReleasedLab(site)


def test_unfinished_batch_finishes(lab: ReleasedLab) -> None:
    held = {task.sequence for task in lab.client.tasks.values()}
    for name, task in lab.client.tasks.items():
        if url := task.files.get("in"):  # otherwise the client has it in the command line
            assert codec.decode(get(url).body, codec.Registry({})) == task.sequence
        lab.client.finish(name, square(task.sequence))
    lab.client.ask(seconds=0.0)
    assert lab.client.reports == []

    assert lab.join("ada") == 0
    with lab.site.office(1) as (computer,):
        home = str(lab.path / "ada")
        run = python("app_master.py", "--lab", cwd=lab.path / "job", XDG_CONFIG_HOME=home)
    assert (run.returncode, run.stdout) == (0, ANSWER), run.stderr
    queued = set(range(3, 12)) - held
    assert held
    assert computer.done.total() == len(queued) > 0


@pytest.mark.parametrize("commit", ["f20189c8"])
@pytest.mark.parametrize(
    ("protocol", "remedy"),
    [(PROTOCOL - 1, "upgrade yours"), (PROTOCOL + 1, "ask its administrator to upgrade it")],
)
def test_batch_is_collected_once_both_sides_are_upgraded(
    lab: ReleasedLab, protocol: int, remedy: str
) -> None:
    """The batch was submitted before the upgrade.  A refused run in between loses nothing."""
    for name, task in lab.client.tasks.items():
        lab.client.finish(name, square(task.sequence))
    lab.client.ask(seconds=0.0)
    assert lab.join("ada") == 0
    member = {"cwd": lab.path / "job", "XDG_CONFIG_HOME": str(lab.path / "ada")}
    launcher = lab.path / "other_protocol.py"
    launcher.write_text(WITH_OTHER_PROTOCOL.format(protocol))
    refused = python(str(launcher), "--lab", **member)
    assert (refused.returncode, remedy in refused.stderr) == (2, True), refused.stderr

    with lab.site.office(1):
        run = python("app_master.py", "--lab", **member)
    assert (run.returncode, run.stdout) == (0, ANSWER), run.stderr


@pytest.mark.parametrize("commit", ["0b6a8a18"])
def test_computer_leaves_the_batchs_project_after_reporting(lab: ReleasedLab) -> None:
    """In this release, a lab attached computers to a separate project for each batch."""
    computer = OfficeComputer(lab.site.address, lab.office_password, 0)
    computer.projects[lab.project_url] = lab.client
    held = len(lab.client.tasks)
    for _ in range(3):
        computer.ask_lab()
        computer.work()
    assert list(computer.projects) == [computer.works_for] != [lab.project_url]
    assert computer.done[lab.project_url] == held
    assert len(list(lab.path.glob("lab/people/ada/*/new/*.out"))) >= 1 + held


def test_keys_keep_their_rights(lab: ReleasedLab) -> None:
    assert [lab.join(name) for name in ("ada", "bob", "withdrawn")] == [0, 0, 2]
    job = f"{lab.batch_url}api/jobs/0"
    readers = [name for name, key in lab.keys.items() if get(job, key).status == 200]
    assert readers == ["ada", "administrator"]
    assert "<error" not in OfficeComputer(lab.site.address, lab.office_password, 1).ask_lab()


def test_pages_show_the_stored_batch(lab: ReleasedLab) -> None:
    pages = ("", "?state=done", "jobs/0", "api/batch", "api/jobs?state=done&first=0")
    urls = [lab.url, *(lab.batch_url + page for page in pages)]
    assert [url for url in urls if get(url, lab.keys["ada"]).status != 200] == []


def output_with_table(task: Task) -> bytes:
    """Return what the slave of "lab_files" would make of the large file of *task*."""
    (url,) = (url for url in task.files.values() if "pyb_large_" in url)
    return output_with({"table.csv": get(url).body.upper()}, codec.encode(task.sequence))


@pytest.mark.parametrize("commit", WITH_FILES)
def test_unfinished_batch_with_files_finishes(commit: str, tmp_path: Path) -> None:
    """Each job has a large file and two cores, and returns a file.

    The master has handled job 0.  The lab has accepted the sealed output of job 1, which the client
    has yet to report.  The client holds further jobs, and the rest are queued.
    """
    with lab_in(unpack(commit, "lab_files", tmp_path)) as site:
        lab = ReleasedLab(site)
        client = lab.client
        computed = [1]

        def has_computed_all() -> bool:
            for name, task in client.tasks.items():
                sealed = output_with_table(task) + Seal(b"", 1.0, 1.0).to_bytes()
                if task.sequence != 1:
                    assert "<status>0</status>" in client.upload_sealed(name, sealed)
                    computed.append(task.sequence)
                client.reports.append(Report(name, output=sealed, suffix="_r1"))
            client.ask()
            return len(computed) >= 5

        wait_until(has_computed_all, site.process)
        assert lab.join("ada") == 0
        home = str(lab.path / "ada")
        run = python("app_master.py", "--lab", cwd=lab.path / "job", XDG_CONFIG_HOME=home)
    assert sorted(computed) == [1, 2, 3, 4, 5]
    assert run.stdout == "0:ASH 1:BIRCH 2:CEDAR 3:ELM 4:FIR 5:OAK\n", run.stderr


@pytest.mark.parametrize("commit", WITH_THREE_POOLS)
def test_lab_keeps_packages_repairs_and_removals(commit: str, tmp_path: Path) -> None:
    """The recorded lab has uploaded packages, a *repaired* batch, and a removed computer.

    The lab was restored from a backup, and the master then repaired its batch by sending the jobs
    that the backup lacked.
    """
    with lab_in(unpack(commit, "lab_batches", tmp_path)) as site:
        removed, computer = (OfficeComputer(site.address, site.password, n) for n in (0, 2))
        computer.ask_lab()
        client = computer.projects[computer.works_for]
        jobs: set[int] = set()
        files: set[str] = set()

        def has_all_jobs() -> bool:
            for url in re.findall("<url>([^<]*pyb_wheel_[^<]*)</url>", client.ask()):
                files.update(ZipFile(BytesIO(get(url).body)).namelist())
            for name, task in client.tasks.items():
                jobs.add(task.sequence)
                client.finish(name, square(task.sequence))
            return len(jobs) >= 5

        wait_until(has_all_jobs, site.process)
        if commit in WITH_GPUS:  # those jobs have not been sent yet, for lack of a GPU
            client.gpus = 1
            wait_until(lambda: "<coproc>" in client.ask(), site.process)
        removed.ask_lab()
    assert jobs == {0, 1, 5, 6, 7}  # of the batch with packages, and of the repaired one
    assert {name for name in files if name.endswith(".py")} == {"tides.py", "waves/__init__.py"}
    assert removed.works_for == ""


@pytest.mark.linux
@pytest.mark.parametrize("commit", WITH_VALUES)
def test_lab_keeps_its_conda_packages(commit: str, tmp_path: Path) -> None:
    """The channel is gone, so the job can get its program only from what the release stored."""
    path = unpack(commit, "lab_programs", tmp_path)
    with lab_in(path, f"--conda-channel={(tmp_path / 'gone').as_uri()}") as site:
        assert output_of_queued_job(site, tmp_path / "slot") == "1200000 lines\n"


def output_of_queued_job(site: LabSite, slot: Path) -> object:
    """Fetch a job into *slot*, and run it with today's code for hosts."""
    computer = OfficeComputer(site.address, site.password, 0)
    wait_until(lambda: computer.ask_lab() and computer.works_for, site.process)
    client = computer.projects[computer.works_for]
    wait_until(lambda: client.ask() and client.tasks, site.process)
    (task,) = client.tasks.values()
    slot.mkdir()
    for name, url in task.files.items():
        (slot / (name or "app_version")).write_bytes(get(url).body)
    key = site.workdir / "keys/archive.public"
    run = python("-m", "pyboinc.slave.volunteer", "--public-key", str(key), cwd=slot)
    assert run.returncode == 0, run.stderr
    return codec.decode((slot / "out").read_bytes(), codec.Registry({}))
