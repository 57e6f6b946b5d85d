"""End-to-end tests of a lab, with real lab and master processes and fake BOINC clients.

The helpers are from ``lab_site``: ``LabSite`` runs the lab, and ``OfficeComputer`` is a fake
client.  ``lab.office(n)`` runs n such clients, and each counts its finished jobs in ``done``.
``make_program`` creates a job directory whose master sums squares, and ``start_master`` starts that
master.  ``wait_briefly`` also returns whether a process is still running.

The lab is its clients' *account manager*: the server that tells them which project to work for.
While a killed lab is down, its *standby* process answers them with <repeat_sec>, the time after
which to ask again.
"""

from __future__ import annotations

import errno
import json
import os
import re
import shutil
import signal
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from urllib.error import URLError
from urllib.parse import urljoin
from xml.etree import ElementTree

import pytest
from job_hosts.clients import until
from runs.cli_apps import run_cli
from runs.masters import Run, Workdir, finish
from servers.lab_site import (
    LabSite,
    OfficeComputer,
    batch_url,
    key_of,
    kill,
    make_program,
    standby_pid,
    start_master,
)
from servers.master_requests import ARCHIVE, CALLS, LOOK_UP, START
from servers.reverse_proxy import Proxy
from servers.served_masters import Address, install_keys, program_files, wait_briefly
from servers.served_site import free_port

from pyboinc import codec
from pyboinc.errors import BackendError, RejectedRequest
from pyboinc.jobs.jobdir import locks
from pyboinc.jobs.jobdir.paths import RELATIVE_PATHS
from pyboinc.lab.backend.api_client import LabApiClient
from pyboinc.lab.backend.membership import JoinedLab
from pyboinc.lab.server.standby import Standby

ANSWER = "The answer is 140\n"  # the sum of the squares of 0 to 7


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[LabSite]:
    """A running lab, which is stopped after the test."""
    site = LabSite(tmp_path)
    yield site
    if site.process.poll() is None:
        site.kill(signal.SIGTERM)


@pytest.fixture(scope="module")
def shared_lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabSite]:
    """A lab that tests share.  Each must invite a different person, and finish all its jobs."""
    site = LabSite(tmp_path_factory.mktemp("shared"))
    yield site
    site.kill(signal.SIGTERM)


def assert_finished(workdir: Workdir, run: Run, answer: str) -> None:
    """Assert that the master printed *answer*, succeeded, and handled every outcome."""
    assert (run.stdout, run.code) == (answer, 0), run
    assert os.listdir(workdir / "new") == []


def test_several_users_share_the_same_hosts(tmp_path: Path) -> None:
    """The lab is behind a reverse proxy that adds a path prefix."""
    proxy = Proxy("/science")
    proxy.port = free_port()
    with proxy.serving():
        lab = LabSite(tmp_path, f"--serve=127.0.0.1:{proxy.port}", f"--public-url={proxy.url}")
        try:
            workdirs = [make_program(tmp_path / name, 8) for name in ("ann", "bob")]
            masters = [start_master(workdir, lab.invite(workdir.path.name)) for workdir in workdirs]
            with lab.office(2) as computers:
                for workdir, master in zip(workdirs, masters, strict=True):
                    assert_finished(workdir, finish(master, 60), ANSWER)
        finally:
            lab.kill(signal.SIGTERM)
    assert sum(computer.done.total() for computer in computers) == 16
    assert [len(computer.projects) for computer in computers] == [1, 1]


def test_master_is_told_if_no_computer_is_attached(lab: LabSite, tmp_path: Path) -> None:
    ann = lab.invite("ann")
    for name, hint_count in (("before", 1), ("after", 0)):
        workdir = make_program(tmp_path / name, 1)
        master = start_master(workdir, ann)
        while not (workdir / "pyboinc_checkpoint").exists():
            assert wait_briefly(master)
        with lab.office(1):
            assert finish(master).stderr.count("no computer is attached to the lab") == hint_count


def test_lab_works_behind_proxy_with_path_prefix(tmp_path: Path) -> None:
    """A proxy may strip its prefix or forward it.  Links, cookies and redirects always have it.

    The second half checks the same for the redirects of the standby.
    """
    port = free_port()
    lab = LabSite(tmp_path, f"--serve=127.0.0.1:{port}", "--public-url=https://a.test/science/")
    addresses = {path: Address(f"http://127.0.0.1:{port}{path}", ()) for path in ("/", "/science/")}
    key = key_of(lab.invite("ann"))
    try:
        for forwarded_prefix, address in addresses.items():
            links = re.findall('(?:href|action)="(?!data:)(.*?)"', address.get("")[1].decode())
            assert links == ["/science/page.css", "/science/login"]
            assert address.get("page.css")[0] == 200
            with closing(HTTPConnection("127.0.0.1", port)) as browser:
                browser.request("POST", f"{forwarded_prefix}login", f"key={lab.key}")
                headers = browser.getresponse().headers
            assert headers["Location"] == "/science/"
            assert "Path=/science/" in headers["Set-Cookie"].split("; ")
            assert "Lab at" in OfficeComputer(address, lab.password, 1).ask_lab()
            assert (
                "platforms" in LabApiClient(JoinedLab(address.url, key), "ann").request("/", {})[0]
            )

        lab.kill()
        with ExitStack() as stack:
            clients = [
                stack.enter_context(closing(HTTPConnection("127.0.0.1", port))) for _ in addresses
            ]
            for client, (forwarded_prefix, address) in zip(clients, addresses.items(), strict=True):
                assert "<repeat_sec>" in OfficeComputer(address, lab.password, 1).ask_lab()
                client.request("GET", f"{forwarded_prefix}x/download/file")
            lab.start()
            transfer = f"{lab.address.url}x/download/file"
            for client in clients:
                assert urljoin(transfer, client.getresponse().headers["Location"]) == transfer
    finally:
        lab.kill(signal.SIGTERM)


def test_hosts_keep_working_while_master_is_offline(shared_lab: LabSite, tmp_path: Path) -> None:
    """Also checks that a copy of the job directory is refused while the first master runs."""
    lab = shared_lab
    ann = lab.invite("ann")
    workdir = make_program(tmp_path / "job", 8)
    master = start_master(workdir, ann)
    batches = lab.workdir / "people" / "ann"
    while not (workdir / "pyboinc_checkpoint").exists():
        assert wait_briefly(master), master.communicate()
    shutil.copytree(workdir.path, tmp_path / "copy", ignore=shutil.ignore_patterns("lock"))
    second = finish(start_master(Workdir(tmp_path / "copy", program_files(8)), ann))
    assert (second.code, "is already running this batch" in second.stderr) == (3, True), second
    kill(master)
    with lab.office(1) as (computer,):
        while len(list(batches.glob("*/new/*.out"))) < 8:
            assert wait_briefly(lab.process)
    assert_finished(workdir, finish(start_master(workdir, ann)), ANSWER)
    assert sum(computer.done.values()) == 8
    command = [sys.executable, "-m", "pyboinc", "plan", "--like", ".", "--seeds", "1"]
    plan = finish(workdir.start(environ=ann, command=command))
    assert "on 1 host (as recorded)" in plan.stdout, plan
    assert "in the real run" in plan.stdout


def test_killed_lab_resumes_without_duplicate_jobs(lab: LabSite, tmp_path: Path) -> None:
    """While the lab is down, its standby process answers clients and stalls their transfers."""
    ann = lab.invite("ann")
    workdir = make_program(tmp_path / "job", 200)
    other = OfficeComputer(lab.address, lab.password, 9)
    with lab.office(1) as (computer,), ThreadPoolExecutor() as threads:
        master = start_master(workdir, ann)
        while not computer.done:
            assert wait_briefly(master), master.communicate()
        lab.kill()
        assert "<repeat_sec>10</repeat_sec>" in other.ask_lab()
        assert lab.address.get("pyboinc_1/cgi")[0] == 503
        transfer = threads.submit(lab.address.get, "x/download/file")
        lab.start()
        assert transfer.result()[0] == 404, "it is sent on to the lab, which has no x"
        assert (other.lab.url, "Lab at" in other.ask_lab()) == (lab.address.url, True)
        run = finish(master)
    assert_finished(workdir, run, "The answer is 2646700\n")
    assert "does not answer" in run.stderr
    assert sum(computer.done.values()) == 200
    assert "only computers with Linux or macOS work" in lab.kill(signal.SIGTERM).stderr


def test_upload_for_an_unknown_batch_ends_unless_that_may_return(lab: LabSite) -> None:
    upload = partial(lab.address.post, "pyboinc_1a/file_upload_handler", b"")
    assert b"<status>0<" in upload()

    absent = lab.workdir / "absent/pyboinc_1a" / RELATIVE_PATHS.lab.metadata
    absent.parent.mkdir(parents=True)
    absent.write_text('{"name": "pyboinc_1a"}')
    with pytest.raises(URLError, match="404"):
        upload()

    lab.kill()
    damaged = lab.workdir / "people/ann" / ("0" * 32) / RELATIVE_PATHS.lab.metadata
    damaged.parent.mkdir(parents=True)
    absent.rename(damaged).write_text("{")
    lab.start()
    with pytest.raises(URLError, match="404"):
        upload()


def test_stopped_lab_keeps_its_computers_in_contact(lab: LabSite) -> None:
    """A client that got no answer would stay away for five minutes or more."""
    computer = OfficeComputer(lab.address, lab.password, 1)
    assert standby_pid(lab.kill(signal.SIGTERM)) is None, "no computer needs it"
    with pytest.raises(URLError, match="refused"):
        computer.ask_lab()
    lab.start()
    computer.ask_lab()
    lab.process.terminate()
    assert standby_pid(finish(lab.process))
    try:
        assert "<repeat_sec>10</repeat_sec>" in computer.ask_lab()
    finally:
        lab.start()  # which ends the standby
    assert "Lab at" in computer.ask_lab()


def is_refused(address: tuple[str, int]) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1.0)  # the queue is full until the standby has started
        return probe.connect_ex(address) == errno.ECONNREFUSED


@pytest.mark.parametrize("is_restored", [False, True], ids=["time is up", "lab is restored"])
def test_standby_of_a_stopped_lab_ends_by_itself(tmp_path: Path, is_restored: bool) -> None:
    install_keys(tmp_path)
    lock = locks.take_lock(tmp_path / "keys/lock")
    standby = Standby(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as listener, standby._port_lock:
        address = listener.getsockname()
        standby.start([listener], ())
    try:
        if is_restored:
            (tmp_path / "copy").touch()
            (tmp_path / "copy").replace(tmp_path / "keys/stand_in")
        standby.take_over(3600.0 if is_restored else 0.01)
        until(lambda: is_refused(address))
    finally:
        standby._process.kill()
        standby._process.wait()
        standby._channel.close()
        locks.release(lock)


def test_moved_lab_keeps_its_computers_and_masters(lab: LabSite, tmp_path: Path) -> None:
    """The lab moves to another directory and another port in the middle of a batch."""
    workdir = make_program(tmp_path / "job", 8)
    master = start_master(workdir, lab.invite("ann"))
    computer = OfficeComputer(lab.address, lab.password, 1)
    computer.client_with_tasks(master)
    lab.kill(signal.SIGTERM)
    lab.workdir = Workdir(lab.workdir.path.rename(tmp_path / "moved"))
    port = free_port()
    lab.process = lab.start_command("serve", f"--serve=127.0.0.1:{port}")
    while str(port) not in (lab.workdir / "url").read_text():
        assert wait_briefly(lab.process), lab.process.communicate()
    while wait_briefly(master):
        computer.ask_lab()
        computer.work()
    assert_finished(workdir, finish(master), ANSWER)
    assert computer.done == {computer.works_for: 8}
    newcomer = OfficeComputer(Address(f"http://127.0.0.1:{port}/", ()), lab.password, 2)
    newcomer.ask_lab()
    assert newcomer.works_for.startswith(newcomer.lab.url)


def test_wizard_of_boinc_manager_finds_an_account_manager(shared_lab: LabSite) -> None:
    status, body = shared_lab.address.get("get_project_config.php")
    tags = {element.tag for element in ElementTree.fromstring(body)}
    assert (status, {"name", "account_manager", "uses_username"} <= tags) == (200, True)


def test_a_dying_lab_is_not_taken_for_the_next_one(tmp_path: Path) -> None:
    """The standby stops when a new lab takes the lock, but a killed lab may still hold it briefly.

    This process plays the killed lab: it closes its channel to the standby, and keeps the lock.
    """
    (tmp_path / "keys").mkdir()
    lock = locks.take_lock(tmp_path / "keys/lock")
    standby = Standby(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as listener, standby._port_lock:
        address = Address(f"http://127.0.0.1:{listener.getsockname()[1]}/", ())
        standby.start([listener], ())
    standby._channel.close()
    try:
        for _ in range(3):
            assert b"<repeat_sec>" in address.post("rpc.php", b"<acct_mgr_request/>")
    finally:
        standby._process.kill()
        standby._process.wait()
        locks.release(lock)


def test_jobs_lost_by_host_are_recomputed(shared_lab: LabSite, tmp_path: Path) -> None:
    """The computer loses its project, with the jobs.  The lab attaches it again."""
    workdir = make_program(tmp_path / "job", 2)
    master = start_master(workdir, shared_lab.invite("bob"))
    computer = OfficeComputer(shared_lab.address, shared_lab.password, 7)
    computer.client_with_tasks(master)
    computer.projects.clear()
    while master.poll() is None and wait_briefly(master):
        computer.ask_lab()
        computer.work()
    assert_finished(workdir, finish(master), "The answer is 1\n")


def test_users_see_only_their_own_results(lab: LabSite, tmp_path: Path) -> None:
    ann = lab.invite("ann")
    bob = lab.invite("bob")
    workdir = make_program(tmp_path / "job", 4)
    master = start_master(workdir, ann)
    computer = OfficeComputer(lab.address, lab.password, 1)
    project = Address(batch_url(computer.client_with_tasks(master)), ())
    keys = {
        "office": computer.projects[computer.works_for].key,
        "word": lab.password,  # the password with which computers sign in
        "nobody": "",
        **{name: key_of(person) for name, person in (("ann", ann), ("bob", bob))},
        "administrator": lab.key,
    }
    statuses = {
        key_name: project.get("api/jobs/0", {"Authorization": f"Bearer {key}"})[0]
        for key_name, key in keys.items()
    }
    assert statuses == {
        **dict.fromkeys(("office", "word", "nobody", "bob"), 401),
        **dict.fromkeys(("ann", "administrator"), 200),
    }
    _check_overview(lab)
    token = json.loads((workdir / ".pyboinc/run.json").read_text())["token"]
    bobs_client = LabApiClient(JoinedLab(lab.address.url, key_of(bob)), "theirs")
    for request in (LOOK_UP, START, CALLS, ARCHIVE):
        with pytest.raises(BackendError, match="has not been started"):
            bobs_client.request(f"/{token}/{request.action}", request.fields, request.data)
    begin_fields = dict.fromkeys(("computer", "program", "folder", "compare"), "") | {"process": 1}
    with pytest.raises(RejectedRequest, match="rejected a request.*seed"):
        bobs_client.request(f"/{token}/begin", {**begin_fields, "seed": "none"})
    assert (
        bobs_client.request(f"/{token}/begin", {**begin_fields, "seed": 1, "max_output": 9})[0][
            "bytes"
        ]
        == 0
    )
    for query, answer in ((["counts"], 0), (["describe", "1_0"], []), (["retried"], [])):
        fields = {"what": query[0], "arguments": query[1:]}
        reply = bobs_client.request(f"/{token}/look-up", fields)[0]["answer"]
        found = reply["named_counts"]["total"] if query == ["counts"] else reply
        assert found == answer, "it is a batch of their own"
    _, page = lab.address.get("", {"Cookie": f"pyboinc_lab={lab.key}"})
    assert b"1 program at work" in page, "a batch without jobs is not at work"
    browser = {"Accept": "text/html", "Cookie": f"pyboinc_lab={keys['bob']}"}
    assert (project.get("", browser)[0], project.get("", {})[0]) == (401, 200)
    kill(master)


def _check_overview(lab: LabSite) -> None:
    """Check that the dashboard lists people, programs and computers, but only with a key."""
    _, page = lab.address.get("", {"Cookie": f"pyboinc_lab={lab.key}"})
    for text in (b"ann", b"app_master.py in job", b"office-1", b"Linux Debian"):
        assert text in page
    assert b"ann" not in lab.address.get("")[1]
    assert b"ann" not in lab.address.get("", {"Cookie": f"pyboinc_lab={lab.password}"})[1]


def test_invalid_keys_are_reported_with_next_step(
    lab: LabSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann = {"XDG_CONFIG_HOME": str(tmp_path / "ann")}
    workdir = make_program(tmp_path / "job", 4)
    monkeypatch.setenv("XDG_CONFIG_HOME", ann["XDG_CONFIG_HOME"])
    join = run_cli("lab", "invite", lab.workdir.path, "ann").stdout.split("pyboinc ")[-1].split()
    # BOINC needs a dot in a project's host name, but `pyboinc join` does not.
    join[1] = join[1].replace("127.0.0.1", "localhost")
    assert run_cli(*join).exit_code == 0
    stranger = finish(start_master(workdir, {"XDG_CONFIG_HOME": str(tmp_path)}))
    assert "you have not joined a lab yet: run the command" in stranger.stderr
    assert OfficeComputer(lab.address, "guess", 1).ask_lab().count("Wrong name or password") == 1
    assert run_cli("lab", "withdraw", lab.workdir.path, "ann").exit_code == 0
    assert (
        "the lab does not know your key, or has withdrawn it"
        in finish(start_master(workdir, ann)).stderr
    )
    assert run_cli("lab", "withdraw", lab.workdir.path, "ann").exit_code == 2
    lab.kill(signal.SIGTERM)
    offline_run = finish(start_master(workdir, ann))
    assert (offline_run.code, "can't be reached: Connection refused" in offline_run.stderr) == (
        3,
        True,
    )


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["join", "lab", "KEY"], "URL: 'lab' is not a URL"),
        (["lab", "serve", ".", "--public-url=http://lab:8080/"], "its name needs a dot"),
        (["lab", "serve", ".", "--hours=night"], "--hours: 'night' is not a range of hours"),
        (["lab", "serve", ".", f"--tls-key={__file__}"], "give that, too, with --tls-certificate"),
        (["lab", "invite", ".", "ann"], "has no address yet"),
    ],
)
def test_invalid_flags_are_rejected_and_create_nothing(
    arguments: list[str], message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    result = run_cli(*arguments)
    assert (result.exit_code, message in result.output) == (2, True), result.output
    assert os.listdir(tmp_path) == []


def test_lab_validates_quorum_without_running_authors_code(
    shared_lab: LabSite, tmp_path: Path
) -> None:
    """The lab compares plain values itself.  A custom ``compare`` runs when the master is back."""
    lab = shared_lab
    cyd = lab.invite("cyd")
    workdir = make_program(tmp_path / "job", 2)
    with lab.office(2):
        assert_finished(
            workdir, finish(start_master(workdir, cyd, "--quorum=2")), "The answer is 1\n"
        )
    custom_workdir = make_program(tmp_path / "own", 4)
    types = "def compare(a, b):\n    print(a, b, file=open('compared', 'a'))\n"
    with open(custom_workdir / "app_types.py", "a") as file:
        file.write(f"{types}    return a % 100 == b % 100\n")
    master = start_master(custom_workdir, cyd, "--quorum=2")
    while not (custom_workdir / "pyboinc_checkpoint").exists():
        assert wait_briefly(master), master.communicate()
    kill(master)
    with lab.office(2) as computers:
        for computer in computers:
            computer.answer = partial(_square_with_offset, computer.number)
        # The lab stores a question for each pair of outputs that only the master can compare.
        while len(list(lab.workdir.path.rglob("*.question"))) < 4:
            assert wait_briefly(lab.process)
        lab.kill()
        lab.start()
        run = finish(start_master(custom_workdir, cyd, "--quorum=2"))
    assert (run.stdout[-3:], run.code) == ("14\n", 0), run
    assert len((custom_workdir / "compared").read_text().splitlines()) >= 4
    assert not list(lab.workdir.path.rglob("compared"))


def _square_with_offset(computer: int, sequence: int) -> bytes:
    """Return an output that differs between computers, but is equal modulo 100."""
    return codec.encode(sequence**2 + 100 * computer)


def test_job_is_run_again_if_the_master_refuses_its_output(shared_lab, tmp_path):
    workdir = make_program(tmp_path / "program", 1)
    with open(workdir / "app_types.py", "a") as types:
        types.write("\nverdicts = [True, False]\ndef validate(output): return verdicts.pop()\n")
    invitation = shared_lab.invite("vera")
    with shared_lab.office(2) as computers:
        assert_finished(workdir, finish(start_master(workdir, invitation), 60), "The answer is 0\n")
    assert sum(computer.done.total() for computer in computers) == 2
