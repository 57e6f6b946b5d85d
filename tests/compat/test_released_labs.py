"""A released lab's directory, HTTP routes and protocol work with today's code.

A *released* lab is one run by an earlier release of PyBOINC, which is identified by its commit.
``released/labs.py`` recorded its directory, a request to each route (routes.json), and the requests
of its masters (door.json), with the replies.  The tests use only commands and HTTP requests, so
they do not depend on how a lab is built.
"""

from __future__ import annotations

import base64
import json
import os
import platform
import re
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from hashlib import md5
from io import BytesIO
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
from job_hosts import pythons
from job_hosts.fake_client import FakeClient, Report, Task
from launching.starter import Process
from pools.hostile_outputs import output_with
from released.conda_tool import publish_tool
from released.http_answers import answer_to, client_values, file_values, lab_values, send
from released.read_interface import structure
from released.released_data import (
    WITH_FILES,
    WITH_GPUS,
    WITH_LABS,
    WITH_THREE_POOLS,
    WITH_VALUES,
    incompatibilities,
    recorded,
    unpack,
)
from runs.cli_apps import python, run_process
from runs.masters import TIMEOUT, Workdir
from servers.lab_site import REQUEST, LabSite, OfficeComputer, key_of
from servers.served_masters import (
    Address,
    address_of,
    install_keys,
    make_workdir,
    square,
    stop,
    wait_briefly,
)
from source import SUPPORT

from pyboinc import codec
from pyboinc.slave.seal import Seal

ANSWER = "The answer is 506\n"


@pytest.fixture(params=WITH_LABS)
def commit(request: pytest.FixtureRequest) -> str:
    """Each release that had labs, unless the test parametrizes ``commit`` itself."""
    return str(request.param)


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
        wait_until(lambda: send("GET", self.batch_url, {}).status != 503, site.process)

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
            assert codec.decode(send("GET", url, {}).body, codec.Registry({})) == task.sequence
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
    readers = [
        name
        for name, key in lab.keys.items()
        if send("GET", job, {"Authorization": f"Bearer {key}"}).status == 200
    ]
    assert readers == ["ada", "administrator"]
    assert "<error" not in OfficeComputer(lab.site.address, lab.office_password, 1).ask_lab()


def output_with_table(task: Task) -> bytes:
    """Return what the slave of "lab_files" would make of the large file of *task*."""
    (url,) = (url for url in task.files.values() if "pyb_large_" in url)
    return output_with(
        {"table.csv": send("GET", url, {}).body.upper()}, codec.encode(task.sequence)
    )


@pytest.mark.parametrize("commit", WITH_FILES)
def test_unfinished_batch_with_files_finishes(commit: str, tmp_path: Path) -> None:
    """Each job has a large file and two cores, and returns a file.

    The master has handled job 0.  The lab has accepted the sealed output of job 1, which the client
    has yet to report.  The client holds further jobs, and the rest are queued.
    """
    with lab_in(unpack(commit, "lab_files", tmp_path)) as site:
        lab = ReleasedLab(site)
        client = lab.client
        values = file_values(client, lab.project_url, lab.keys["ada"])
        assert changed_answers(recorded(commit, "routes.json")["lab_files"], values) == []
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


# ---------------------------------------------------------------- routes


def changed_answers(requests: list[Any], values: Mapping[str, str]) -> list[str]:
    """Send the recorded *requests*; describe each recorded field that a reply now lacks."""
    return [
        f"{request['method']} {request['url']} {request.get('headers', '')}: {lost}"
        for request in requests
        for lost in lost_from(request["answer"], answer_to(request, values))
    ]


def lost_from(earlier: Any, now: Any) -> list[str]:
    """Describe the fields of the JSON value *earlier* that *now* lacks or has changed.

    A change to or from null is allowed, because a rate is null until it has been measured.
    """
    lost = incompatibilities(earlier, now)
    return [entry for entry in lost if "NoneType" not in entry or ": nothing, " in entry]


def test_lab_routes_answer(commit: str, lab: ReleasedLab) -> None:
    password = md5(f"{lab.office_password}office".encode()).hexdigest()
    manager_request = REQUEST.format(
        name="office", password=password, cpid="f" * 32, domain="office", projects=""
    )
    ask = partial(lab.site.address.post, "rpc.php", manager_request.encode())
    # The lab assigns an account only after it has counted the queued jobs.
    wait_until(lambda: b"<account>" in ask(), lab.site.process)
    values = client_values(lab.client, lab.project_url) | lab.keys
    values |= lab_values(lab.url, lab.keys["administrator"])
    values["manager_request"] = manager_request
    assert changed_answers(recorded(commit, "routes.json")["lab"], values) == []


@contextmanager
def served_with_one_result(
    workdir: Workdir, cpus: int, output_of: Callable[[Task], bytes]
) -> Iterator[tuple[FakeClient, str]]:
    """Serve a master in this context; yield a client that has done job 0, and the project's URL."""
    master = workdir.start("--serve=127.0.0.1:0", command=(sys.executable, "app_master.py"))
    try:
        address = address_of(workdir, master)
        # A lent client downloads even a small input, so its tasks have a URL for that route.
        platforms = "x86_64-pc-linux-gnu", "pyboinc-glibc-2.36"
        client = FakeClient(address.keys[0], address.post, cpus=cpus, platforms=platforms)
        wait_until(lambda: client.ask() and client.tasks, master)
        task = next(iter(client.tasks.values()))
        client.finish(task.name, output_of(task), elapsed=3600.0)
        wait_until(lambda: client.ask() and list(workdir.path.glob("*/1_0.out")), master)
        yield client, address.url
    finally:
        stop(master)
        workdir.wait_for_processes()


def test_served_project_routes_answer(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 12)
    with served_with_one_result(workdir, 2, lambda task: square(task.sequence)) as (client, url):
        for commit in WITH_LABS:
            values = client_values(client, url)
            values |= {"server": url.rsplit("/", 2)[0] + "/", "reading_key": client.key}
            assert changed_answers(recorded(commit, "routes.json")["served"], values) == [], commit


def test_served_project_routes_answer_about_files(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    shutil.copytree(SUPPORT / "released/programs/lab_files", workdir.path, dirs_exist_ok=True)
    install_keys(workdir / ".pyboinc/local")
    with served_with_one_result(workdir, 4, output_with_table) as (client, url):
        for commit in WITH_FILES:
            requests = recorded(commit, "routes.json")["served_files"]
            assert changed_answers(requests, file_values(client, url, client.key)) == [], commit


# ---------------------------------------------------------------- the protocol of masters


class RecordedMaster:
    """Repeats a released master's requests, and checks that it would understand the replies."""

    def __init__(self, site: LabSite, key: str) -> None:
        self._site = site
        self._key = key
        self._batch = "1"
        # Maps each recorded session ID to the current one.
        self._sessions: dict[str, str] = {}
        self.outcomes: dict[str, bytes] = {}
        """The files received, by their names without the batch, as in ``3.out``."""

    def repeat(self, exchange: Mapping[str, Any]) -> None:
        """Send one request; repeat it until the lab has come as far as in the recorded reply.

        An *exchange* is a recorded request with its reply.  The field "answer" of a reply is the
        lab's answer to a query or command.
        """
        earlier = exchange["reply"]
        awaited = {name.partition("_")[2] for name, _ in earlier.get("outcomes", ())}
        replies = []

        def has_caught_up() -> bool:
            replies.append(self.send(exchange))
            lacks_answer = earlier.get("answer") and not replies[-1]["answer"]
            return awaited <= self.outcomes.keys() and not lacks_answer

        wait_until(has_caught_up, self._site.process)
        reply = replies[-1]
        assert lost_from(structure(earlier), structure(reply)) == [], exchange
        for name in earlier.keys() & {"bytes", "checksum", "archives"}:
            assert reply[name] == earlier[name], exchange
        # The released master unpacks the counts as arguments, so an extra count would break it.
        if "counts" in earlier:
            assert len(reply["counts"]) == len(earlier["counts"])
        match exchange["fields"]:
            case {"what": "counts"} | {"command": "cancel"}:
                assert reply["answer"] == earlier["answer"]
            case {"what": "describe"} if earlier["answer"]:  # else the job may have started since
                assert reply["answer"][0].keys() == earlier["answer"][0].keys()

    def send(self, exchange: Mapping[str, Any]) -> Any:
        """Send one request, and return the reply, which must have the recorded status."""
        fields = dict(exchange["fields"])
        if exchange["path"].endswith("/news"):
            fields["seconds"] = 0
        if fields.get("session"):
            fields["session"] = self._sessions[fields["session"]]
        if "python" in fields:
            fields["python"] = platform.python_version()  # so the lab need not download one
        line = re.sub(r'"1_(?=\d)', f'"{self._batch}_', json.dumps(fields))
        body = f"{line}\n".encode() + base64.b64decode(exchange["data"])
        headers = {**exchange["headers"], "Authorization": f"Bearer {self._key}"}
        response = send("POST", self._site.address.url + exchange["path"], headers, body)
        assert response.status == exchange["status"], (exchange, response.body)
        head, _, data = response.body.partition(b"\n")
        reply = json.loads(head)
        self._batch = str(reply.get("batch", self._batch))
        if "session" in exchange["reply"]:
            self._sessions[exchange["reply"]["session"]] = reply["session"]
        for name, size in reply.get("outcomes", ()):
            self.outcomes[name.partition("_")[2]] = data[:size]
            data = data[size:]
        return reply


def test_lab_speaks_protocol_1(tmp_path: Path) -> None:
    """The masters of all releases share one lab, as members who upgrade at different times do."""
    with lab_in(tmp_path) as site:
        masters = {
            commit: RecordedMaster(site, key_of(site.invite(commit))) for commit in WITH_LABS
        }
        for commit, master in masters.items():
            for exchange in recorded(commit, "door.json")["without_computers"]:
                master.repeat(exchange)
            assert master.outcomes.keys() == {f"{number}.error" for number in range(12)}, commit
            master.outcomes.clear()
        with site.office(1):
            for commit, master in masters.items():
                for exchange in recorded(commit, "door.json")["with_computers"]:
                    master.repeat(exchange)
    for commit, master in masters.items():
        assert master.outcomes == {f"{number}.out": square(number) for number in range(12)}, commit


def repeat_batch(master: RecordedMaster, name: str, exchanges: list[Any]) -> None:
    """Send the requests about the recorded batch *name*, and check the replies.

    No computer is attached here, so the job counts of the batch "compared" are not checked.  Hosts
    were working on that batch while it was recorded.
    """
    for exchange in exchanges:
        earlier = exchange["reply"]
        reply = master.send(exchange)
        if "fetching" in earlier:
            continue  # the recorded master asks again
        while "fetching" in reply:
            reply = master.send(exchange)
        assert reply.keys() >= earlier.keys(), (name, exchange["fields"], reply)
        same = {"kind", "wanted", "revision", "calls", "checksum", "files_and_cores", "received"}
        same |= {"gpus", "takes_programs", "resumes_uploads", "max_checked_bytes"}
        if name != "files":  # its lab had no Python for hosts, and so took no packages
            same.add("takes_packages")
        if name != "compared" and exchange["fields"].get("what") == "counts":
            same.add("answer")
        for field in earlier.keys() & same:
            assert reply[field] == earlier[field], (name, exchange["fields"])


@pytest.mark.parametrize("commit", WITH_THREE_POOLS)
def test_lab_accepts_every_kind_of_request(commit: str, tmp_path: Path) -> None:
    """Each release needs a new lab, because a lab asks only once for a wheel."""
    pythons.put(tmp_path / "mirror", "x86_64-pc-linux-gnu", pythons.MACOS)  # small, and never run
    without_index = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "", "PIP_CONFIG_FILE": os.devnull}
    with lab_in(tmp_path, **without_index) as site:
        key = key_of(site.invite("ada"))
        for name, exchanges in recorded(commit, "door.json")["batches"].items():
            repeat_batch(RecordedMaster(site, key), name, exchanges)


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
                files.update(ZipFile(BytesIO(send("GET", url, {}).body)).namelist())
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
def test_lab_accepts_conda_programs_and_staged_uploads(commit: str, tmp_path: Path) -> None:
    """The requests also include those of ``pyboinc jobs`` and ``pyboinc doctor --lab``."""
    pythons.put(tmp_path / "mirror", "x86_64-pc-linux-gnu", pythons.MACOS)  # small, and never run
    with lab_in(tmp_path, f"--conda-channel={publish_tool(tmp_path / 'channel')}") as site:
        master = RecordedMaster(site, key_of(site.invite("ada")))
        repeat_batch(master, "programs", recorded(commit, "door.json")["programs"])
        assert output_of_queued_job(site, tmp_path / "slot") == "1200000 lines\n"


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
        (slot / (name or "app_version")).write_bytes(send("GET", url, {}).body)
    key = site.workdir / "keys/archive.public"
    run = python("-m", "pyboinc.slave.volunteer", "--public-key", str(key), cwd=slot)
    assert run.returncode == 0, run.stderr
    return codec.decode((slot / "out").read_bytes(), codec.Registry({}))
