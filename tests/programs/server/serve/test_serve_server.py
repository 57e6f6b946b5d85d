"""End-to-end tests of ``--serve``, with a real master and server, and fake clients over HTTP.

The master sums squares.  ``Crowd(...).run()`` lets fake clients work until the master ends.
``wait_briefly`` returns whether a process is still running.  In the SQL queries, a row of
``result`` is an instance; outcome 1 is success and 7 withdrawn, and server state 4 is "in
progress".

Emulated hosts are named "host-N", and clients "boinc-N".
"""

from __future__ import annotations

import fcntl
import os
import random
import re
import signal
import socket
import sqlite3
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import pytest
from job_hosts.fake_client import FakeClient
from launching.starter import WITHOUT_FORKING, Process
from runs import other_processes
from runs.masters import Workdir, crash, finish
from servers.served_masters import (
    Address,
    Crowd,
    address_of,
    command_lines,
    hold_emulated_hosts,
    make_workdir,
    program_files,
    square,
    wait_briefly,
)

from pyboinc.server.addresses import listen_for_clients
from pyboinc.server.scheduler.files.keys import TransferSecret

SERVE = ("--serve", "127.0.0.1:0")
MASTER_COMMAND = (sys.executable, "app_master.py")
"""Unlike the tests' default command, this has no ``--workers``, so clients do all the work."""

ANSWER = "The answer is 140\n"  # the sum of the squares of 0 to 7


def test_emulated_hosts_and_clients_work_on_one_batch(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 20)
    gate = hold_emulated_hosts(workdir)

    def work(client: FakeClient, name: str, number: int) -> None:
        gate.touch()
        client.finish(name, square(number))

    workdir.check(Crowd(workdir, workdir.start(*SERVE), 1, 1, work=work).run())
    hosts = {str(host).partition("-")[0] for (host,) in workdir.select("select host from result")}
    assert hosts == {"host", "boinc"}


def test_a_quorum_may_wait_for_clients(tmp_path: Path) -> None:
    """The quorum is 2, but there is only one emulated host."""
    workdir = make_workdir(tmp_path / "job", 2)
    run = Crowd(workdir, workdir.start(*SERVE, "--hosts=1", "--quorum=2"), cpus=1).run()
    workdir.check(run)
    assert run.stderr.count("there are 1; its jobs wait for 1 more to attach") == 1
    kinds = workdir.select("select substr(host, 1, 4) from result order by workunit, host")
    assert kinds == [("boin",), ("host",)] * 2, "the one emulated host counts once for each job"


CRASH_POINTS = [
    ("publish", ".pyboinc/local/keys/*"),
    ("write rows", "*"),
    ("sync uploads", "*"),
    ("remove", ".pyboinc/local/incoming/*"),
]
"""The steps before which the server is killed, each as (name, pattern of the file's path).

``tests/steps.md`` describes the steps.
"""
MORE_CRASH_POINTS = [
    ("publish", ".pyboinc/local/address"),
    ("publish", ".pyboinc/local/apps/*"),
    ("deliver", "*"),
]


@pytest.mark.parametrize("steps", [CRASH_POINTS, MORE_CRASH_POINTS])
def test_a_server_that_is_killed_loses_nothing_and_repeats_nothing(
    tmp_path: Path, steps: list[tuple[str, str]], seed: int
) -> None:
    # Unlike make_workdir(), this installs no keys, so the server can be killed while it makes them.
    workdir = Workdir(tmp_path / "job", program_files(8))
    environ: Mapping[str, str] | None = None
    # Chain the kills, so that each one strikes the server that was restarted after the one before.
    for step in reversed(steps):
        number = random.Random(seed).choice([1, 2, 3]) if step[0] == "write rows" else 1
        environ = crash(*step, number, who="server", then=environ)
    process = workdir.start(*SERVE, environ=environ, command=MASTER_COMMAND)
    run = Crowd(workdir, process).run()

    # Each kill leaves a file: "crashed", "crashed then", "crashed then then", and so on.
    for number in range(len(steps)):
        mark = workdir / f"crashed{number * ' then'}"
        assert mark.exists(), f"{steps[number]} was not reached"
        mark.unlink()
    workdir.check(run, ANSWER)
    repeated = "select count(*) from result where outcome = 1 group by workunit having count(*) > 1"
    assert workdir.select(repeated) == []
    assert workdir.select("select count(*) from result where host is not null")[0] == (8,)


def test_restarted_master_keeps_its_clients(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    first = workdir.start(*SERVE, command=MASTER_COMMAND)
    before = address_of(workdir, first)
    os.killpg(first.pid, signal.SIGKILL)
    first.communicate()
    workdir.wait_for_processes()
    again = workdir.start(*SERVE, command=MASTER_COMMAND)
    run = Crowd(workdir, again).run()

    workdir.check(run, ANSWER)
    saved_address = (workdir / ".pyboinc/local/address").read_text()
    assert f'"port": {before.url.split(":")[2].split("/")[0]}' in saved_address
    assert f"to attach one: boinccmd --project_attach {before.url}" in run.stderr
    assert "can read and write the work directories of your pools" in run.stderr
    assert "jobs wait for such clients; add --workers 2 to run some" in run.stderr


def test_run_without_serve_reclaims_client_jobs(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    process = workdir.start(*SERVE, command=MASTER_COMMAND)
    address = address_of(workdir, process)
    client = FakeClient(address.keys[0], address.post)
    while not client.tasks:
        client.ask()
    os.killpg(process.pid, signal.SIGKILL)
    process.communicate()
    workdir.wait_for_processes()
    status, output = (
        workdir.run(*words, command=[sys.executable, "-m", "pyboinc"]).stdout
        for words in (["status"], ["output", next(iter(client.tasks)).rpartition("_")[0]])
    )
    assert status.endswith("to resume:    python app_master.py --serve 127.0.0.1:0\n")
    assert "(nothing so far, or its host sends it only when the job has ended)" in output

    run = workdir.run()
    workdir.check(run, ANSWER)
    assert f"jobs that BOINC clients hold ({len(client.tasks)}) will run again" in run.stderr
    detached = workdir.select("select count(*) from result where outcome = 7")[0][0]
    assert detached == len(client.tasks)


def has_begun(workdir: Workdir) -> bool:
    """Whether an instance is in progress."""
    try:
        return workdir.select("select count(*) from result where server_state = 4") != [(0,)]
    except sqlite3.OperationalError:
        return False  # the database is still being made


def test_clients_take_over_jobs_of_emulated_hosts(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    slave = workdir / "app_slave.py"
    slave.write_text(f"import signal\nsignal.pause()\n{slave.read_text()}")
    first = workdir.start(*SERVE)
    while not has_begun(workdir):
        assert wait_briefly(first), "the master ended before a job ran"
    os.killpg(first.pid, signal.SIGKILL)
    first.communicate()
    workdir.wait_for_processes()
    status = workdir.run("status", command=[sys.executable, "-m", "pyboinc"]).stdout
    assert "to resume:    python app_master.py --serve 127.0.0.1:0 --workers 1\n" in status

    workdir.check(Crowd(workdir, workdir.start(*SERVE, command=MASTER_COMMAND)).run(), ANSWER)


# ---------------------------------------------------------------- tests that share one server


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Workdir, Address]]:
    """A served project with eight jobs and no clients."""
    workdir = Workdir(tmp_path_factory.mktemp("served") / "job", calls=8)
    # A forked server would not have its own command line.
    process = workdir.start(*SERVE, command=MASTER_COMMAND, environ=WITHOUT_FORKING)
    address = address_of(workdir, process)
    while workdir.select("select count(*) from workunit") != [(8,)]:
        assert wait_briefly(process), "the master ended before its jobs were made"
    yield workdir, address
    os.kill(process.pid, signal.SIGINT)
    process.communicate()
    workdir.wait_for_processes()


def test_keys_are_hidden_from_other_users(served: tuple[Workdir, Address]) -> None:
    workdir, address = served
    readable = [
        path
        for path in (workdir / ".pyboinc").rglob("*")
        if path.is_file() and workdir / ".pyboinc/local" not in path.parents
    ]
    commands = command_lines()

    assert (workdir / ".pyboinc/local").stat().st_mode & 0o777 == 0o700
    assert workdir / ".pyboinc/log" in readable and str(workdir.path) in commands
    for key in address.keys:
        assert key not in commands
        assert [path for path in readable if key.encode() in path.read_bytes()] == []


def test_accounts_are_made_and_looked_up(served: tuple[Workdir, Address]) -> None:
    """BOINC's error -136 means no such account, -206 a wrong password, -205 a bad address."""
    _, address = served
    credentials = f"email_addr=a%40b.c&passwd_hash={'5' * 32}"
    status, configuration = address.get("get_project_config.php")
    assert status == 200 and f"<master_url>{address.url}<".encode() in configuration
    assert b"<error_num>-136<" in address.get(f"lookup_account.php?{credentials}")[1]
    account_reply = address.get(f"create_account.php?{credentials}&user_name=Ada")[1]
    assert re.search(rb"<authenticator>[0-9a-f]{32}</authenticator>", account_reply)
    assert address.get(f"create_account.php?{credentials}")[1] == account_reply
    assert address.get(f"lookup_account.php?{credentials}")[1] == account_reply
    wrong = f"email_addr=a%40b.c&passwd_hash={'6' * 32}"
    assert b"<error_num>-206<" in address.get(f"lookup_account.php?{wrong}")[1]
    assert b"<error_num>-205<" in address.get("create_account.php?email_addr=x")[1]


def test_downloads_support_ranges(served: tuple[Workdir, Address]) -> None:
    workdir, address = served
    secret = TransferSecret(workdir / ".pyboinc/local/keys/upload")
    name = f"download/{secret.input_token('1_0.in')}/1_0.in"
    status, data = address.get(name)
    assert status == 200
    size = len(data)
    assert address.get(name, {"Range": "bytes=10-"}) == (206, data[10:])
    assert address.get(name, {"Range": "bytes=2-5"}) == (206, data[2:6])
    assert address.get(name, {"Range": f"bytes={size}-"})[0] == 416
    assert address.get(name, {"Range": "nonsense"})[1] == data


@pytest.mark.parametrize(
    "name",
    [
        "1_0.in",
        "00000000000000000000000000000000/1_0.in",
        "%c3%a9/1_0.in",
        "1_99.in",
        "2_0.in",
        "x",
        "..%2f..%2fspool",
        "%2e%2e/keys/upload",
        "code_sign",
        "1_0.in%00",
        "%ff",
    ],
)
def test_nothing_else_can_be_downloaded(served: tuple[Workdir, Address], name: str) -> None:
    _, address = served
    status, body = address.get(f"download/{name}")

    # A public key in BOINC's format begins with its size, 1024.
    assert status == 404 and b"1024" not in body


def test_malformed_request_gets_error_reply(served: tuple[Workdir, Address]) -> None:
    _, address = served
    for noise in (b"", b"\0" * 1000, b"GET / HTTP", b"<scheduler_request>" * 100):
        answer = address.post("cgi", noise)
        assert answer.startswith(b"<scheduler_reply>") and b"incomplete request" in answer
        assert b"<status>-1</status>" in address.post("file_upload_handler", noise)
    assert address.get("")[0] == 200


def test_oversized_request_is_cut_off(served: tuple[Workdir, Address]) -> None:
    _, address = served
    host, port = address.url.split("/")[2].split(":")
    path = "/" + address.url.split("/")[3] + "/cgi"
    with socket.create_connection((host, int(port))) as sock:
        sock.settimeout(60)
        head = f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nTransfer-Encoding: chunked\r\n\r\n"
        sock.sendall(head.encode())
        chunk = b"100000\r\n" + b"x" * 0x100000 + b"\r\n"
        try:
            for _ in range(11):
                sock.sendall(chunk)
            answer = sock.recv(100)
        except BrokenPipeError, ConnectionResetError:
            answer = b"HTTP/1.1 413 "
    assert answer.startswith(b"HTTP/1.1 413")
    assert address.get("")[0] == 200


def test_unknown_path_or_method_is_rejected(served: tuple[Workdir, Address]) -> None:
    _, address = served
    assert address.get("../etc/passwd")[0] == 404
    assert address.get("cgi")[0] == 405


def test_remembered_port_is_used_again_once_it_is_free(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    port_file = tmp_path / "address"
    with listen_for_clients(port_file, "127.0.0.1", 0) as first:
        address = first.getsockname()
        with listen_for_clients(port_file, "127.0.0.1", 0) as second:
            other = second.getsockname()
    stderr = capsys.readouterr().err
    assert other != address
    assert f"clients know this project at port {address[1]}, which is taken" in stderr
    assert f"--serve 127.0.0.1:{other[1]}" in stderr

    with listen_for_clients(port_file, "127.0.0.1", 0) as again:
        assert again.getsockname() == address
    assert capsys.readouterr().err == ""


def test_address_in_use_is_reported(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        workdir = make_workdir(tmp_path / "job", 4)
        run = workdir.run("--serve", f"127.0.0.1:{taken.getsockname()[1]}")
    assert run.code == 3
    assert "cannot be served at 127.0.0.1" in run.stderr and "or port 0" in run.stderr


def test_unreachable_quorum_is_rejected(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 4)
    bin_directory = workdir / "bin"
    bin_directory.mkdir()
    (bin_directory / "boinc").write_text("#!/bin/sh\nexec sleep 1000\n")
    (bin_directory / "boinc").chmod(0o755)
    path = f"{bin_directory}:{os.environ['PATH']}"
    run = workdir.run(
        "--boinc-clients=2", "--quorum=3", command=MASTER_COMMAND, environ={"PATH": path}
    )
    assert run.code == 2
    assert "give --boinc-clients 3 or more" in run.stderr
    workdir.wait_for_processes()


def test_missing_client_error_says_how_to_install(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    run = workdir.run("--boinc-clients=1", environ={"PATH": "/nowhere"})

    assert run.code == 2
    assert "apt-get install boinc-client" in run.stderr


def test_suspended_master_does_not_block_server(tmp_path: Path) -> None:
    """The master is stopped as by ^Z, so its pipe from the server fills up."""
    workdir = make_workdir(tmp_path / "job", 100)
    master = workdir.start(*SERVE, command=MASTER_COMMAND, environ=WITHOUT_FORKING)
    address = address_of(workdir, master)
    client = FakeClient(address.keys[0], address.post)
    count_jobs = "select count(*) from workunit"
    while workdir.select(count_jobs) != [(100,)] or not client.tasks:
        assert wait_briefly(master)
        client.ask()
    os.kill(master.pid, signal.SIGSTOP)
    shrink_pipe_to_master(workdir, master)
    while client.tasks:
        name = next(iter(client.tasks))
        client.finish(name, square(int(name.split("_")[1])))
        client.ask(0.0)  # reports the task, and asks for no work
        client.ask()
    done = workdir.select("select count(*) from workunit where canonical_instance is not null")
    assert done == [(100,)]
    os.kill(master.pid, signal.SIGCONT)
    workdir.check(finish(master), "The answer is 328350\n")


def shrink_pipe_to_master(workdir: Workdir, master: Process) -> None:
    """Shrink the pipes between the server and its *master*, so that they fill up quickly."""
    module_name = b"pyboinc.server.serve.server"
    command_lines = other_processes.command_lines()
    (server,) = [pid for pid in workdir.processes() if module_name in command_lines.get(pid, b"")]
    server_pipes = set(pipes_of(server).values())
    shared = [path for path, pipe in pipes_of(master.pid).items() if pipe in server_pipes]
    for path in shared:
        descriptor = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, 4096)
        os.close(descriptor)
    assert shared


def pipes_of(process: int) -> dict[Path, str]:
    """Return the names of the pipes that *process* has open, by their paths in /proc."""
    files = {}
    for path in Path(f"/proc/{process}/fd").iterdir():
        with suppress(FileNotFoundError):  # it has just been closed, as a client's connection is
            files[path] = os.readlink(path)
    return {path: name for path, name in files.items() if name.startswith("pipe:")}
