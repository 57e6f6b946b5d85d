"""Tests of the shared server (``pyboinc serve DIR``), which keeps running between masters.

Servers and masters are real processes, and BOINC clients are fake.  The shared server is a
supervisor, whose child, the *project process*, does the work.  ``Crowd(...).run()`` lets fake
clients work until a master ends.  In the SQL queries, a row of ``result`` is an instance, and
outcome 1 is success.  In ``.pyboinc/local``, ``channel`` is the server's socket for masters, and
``standing`` is its lock file.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest
from job_hosts.fake_client import FakeClient
from launching.starter import WITHOUT_FORKING, Process
from runs import other_processes
from runs.cli_apps import run_cli
from runs.masters import Workdir, finish
from servers.served_masters import (
    MASTER_COMMAND,
    PYBOINC,
    Address,
    Crowd,
    make_workdir,
    serve,
    square,
    stop,
    until,
)

from pyboinc import config
from pyboinc.errors import BackendError
from pyboinc.jobs.jobdir.locks import lock_holder
from pyboinc.server.serve import shared_server
from pyboinc.server.serve.server_discovery import Introduction, ServerDiscovery
from pyboinc.worker.channel import Channel

ANSWER = "The answer is 140\n"  # the sum of the squares of 0 to 7


def has_jobs(workdir: Workdir, jobs: int) -> Callable[[], bool]:
    """Return a condition that is true once the database has exactly this many *jobs*."""

    def condition() -> bool:
        try:
            return workdir.select("select count(*) from workunit") == [(jobs,)]
        except sqlite3.Error:
            return False  # there is no database yet

    return condition


def kill(process: Process) -> None:
    """Kill a process and its process group with SIGKILL."""
    os.killpg(process.pid, signal.SIGKILL)
    process.communicate()


def compute_jobs(client: FakeClient, limit: int = 1000) -> int:
    """Let *client* compute up to *limit* jobs, while there are any; return their number."""
    done = 0
    while done < limit:
        client.ask()
        names = [
            name for name in client.tasks if all(report.name != name for report in client.reports)
        ]
        if not names:
            return done
        for name in names[: limit - done]:
            client.finish(name, square(int(name.split("_")[1])))
            done += 1
    client.ask(0.0)
    return done


def client_of(address: Address) -> FakeClient:
    return FakeClient(address.keys[0], address.post, cpus=2)


def project_pid_of(workdir: Workdir) -> int:
    """Return the PID of the shared server's project process."""
    module_name = b"pyboinc.server.serve.server"
    command_lines = other_processes.command_lines()
    (project_pid,) = [
        pid for pid in workdir.processes() if module_name in command_lines.get(pid, b"")
    ]
    return project_pid


def test_server_outlives_successive_masters(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    server, address = serve(workdir)
    client = client_of(address)
    assert "no work" in client.ask().lower() or not client.tasks
    first = workdir.start(command=MASTER_COMMAND)
    until(has_jobs(workdir, 8), first, server)
    client.ask()
    assert client.tasks
    kill(first)

    assert compute_jobs(client) == 8, "clients go on without a master"
    status, page = address.get("")
    assert status == 200 and f"{address.url}cgi".encode() in page
    second = workdir.run(command=MASTER_COMMAND)
    assert second.stdout == ANSWER, second
    assert f"pyboinc serve, process {server.pid}" in second.stderr
    assert workdir.select("select count(*) from result where outcome = 1") == [(8,)]

    refused = workdir.run("--fresh", "--workers=3", command=MASTER_COMMAND)
    assert "--workers is 3 for this master" in refused.stderr, refused
    assert not (workdir / ".pyboinc/previous").exists(), "the results were not set aside for that"
    third = Crowd(
        workdir, workdir.start("serve", "--fresh", "app_master.py", command=PYBOINC)
    ).run()
    assert (third.stdout, third.stderr.count("using the running server")) == (ANSWER, 1), third
    assert f"to attach one: boinccmd --project_attach {address.url}" in third.stderr
    assert address.get("")[0] == 200
    ended = stop(server)
    assert (ended.code, ended.stdout) == (0, ""), ended
    assert ended.stderr.count(f"boinccmd --project_attach {address.url} {address.keys[0]}") == 1
    page = workdir / ".pyboinc/local/page.html"
    assert f"page is in {page}\n" in ended.stderr and '"done": 8' in page.read_text()
    workdir.check(third, ANSWER)


def test_master_continues_after_server_restart(tmp_path: Path) -> None:
    """First the project process is killed, and then its supervisor.  No job is repeated."""
    workdir = make_workdir(tmp_path / "job", 8)
    server, address = serve(workdir, environ=WITHOUT_FORKING)  # a fork has no command of its own
    master = workdir.start(command=MASTER_COMMAND)
    until(has_jobs(workdir, 8), master, server)
    os.kill(project_pid_of(workdir), signal.SIGKILL)
    client = client_of(address)
    assert compute_jobs(client, limit=3) == 3, "another process is there, and nobody was refused"
    client.ask()
    assert client.tasks
    os.kill(server.pid, signal.SIGKILL)
    server.communicate()
    new_server, new_address = serve(workdir)
    assert new_address == address, "clients find it where it was"
    assert compute_jobs(client) == 5
    run = finish(master)

    assert stop(new_server, signal.SIGINT).code == 0
    workdir.check(run, ANSWER)
    assert run.stderr.count("the server has ended; waiting") == 1, run.stderr
    assert run.stderr.count(f"running server: pyboinc serve, process {new_server.pid}\n") == 1, (
        run.stderr
    )
    assert workdir.select("select count(*) from result where host is not null") == [(8,)]


def test_status_says_to_start_server_first_after_power_cut(tmp_path: Path) -> None:
    """A master without the server would repeat the jobs that the clients hold."""
    workdir = make_workdir(tmp_path / "job", 8)
    server, address = serve(workdir)
    master = workdir.start(command=MASTER_COMMAND)
    until(has_jobs(workdir, 8), master, server)
    client = client_of(address)
    client.ask()
    kill(master)
    assert "pyboinc serve" not in workdir.run("status", command=PYBOINC).stdout
    os.kill(server.pid, signal.SIGKILL)
    server.communicate()
    workdir.wait_for_processes()

    *_, first, reason, then = workdir.run("status", command=PYBOINC).stdout.splitlines()
    assert first == "  first:        pyboinc serve"
    assert reason == f"  (BOINC clients have {len(client.tasks)} jobs, which would be redone)"
    assert then == "  to resume:    python app_master.py"


def test_status_names_no_server_for_emulated_hosts(tmp_path: Path) -> None:
    """The high latency keeps instances in progress, as if BOINC clients held them.

    But they are on emulated hosts, so the status must not advise starting ``pyboinc serve``.
    """
    workdir = make_workdir(tmp_path / "job", 2)
    master = workdir.start("--latency=1000", command=MASTER_COMMAND)
    until(has_jobs(workdir, 2), master)
    # An instance that has left its slot, and whose report is being delayed.
    reporting = "select 1 from result where host is not null and slot is null"
    until(lambda: workdir.select(reporting), master)
    kill(master)
    workdir.wait_for_processes()

    status = workdir.run("status", command=PYBOINC).stdout
    assert "to resume:    python app_master.py" in status
    assert "pyboinc serve" not in status


def test_crash_looping_project_is_not_restarted_forever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[Any] = []

    def start(options: Any, end: socket.socket, pass_fds: tuple[int, ...]) -> Any:
        started.append(subprocess.Popen(["false"], stdin=end, pass_fds=pass_fds))
        return started[-1]

    monkeypatch.setattr(shared_server, "start_server_process", start)
    with pytest.raises(BackendError, match=r"died 6 times \(the last time with status 1\)"):
        shared_server.serve(tmp_path, config.load(tmp_path, environ={}))
    assert len(started) == 6
    assert not (tmp_path / ".pyboinc/local/channel").exists()
    assert lock_holder(tmp_path / ".pyboinc/local/standing") is None


def test_server_is_refused_while_master_runs_its_own(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    master = workdir.start("--serve=127.0.0.1:0", command=MASTER_COMMAND)
    until(has_jobs(workdir, 8), master)
    refused = workdir.run("serve", command=PYBOINC)
    assert refused.code == 3
    assert f"a master (process {master.pid}) is running" in refused.stderr
    kill(master)


def test_stale_or_copied_socket_is_ignored(tmp_path: Path) -> None:
    """A master ignores the socket in a copied directory, and the socket of a killed server."""
    workdir = make_workdir(tmp_path / "job", 4)
    server, _ = serve(workdir)
    master = workdir.start(command=MASTER_COMMAND)
    until(has_jobs(workdir, 4), master, server)
    kill(master)
    copy = Workdir(tmp_path / "copy", {})
    shutil.rmtree(copy.path)
    _copy_all(workdir.path, copy.path)
    assert (copy / ".pyboinc/socket").exists() or (copy / ".pyboinc/local/channel").is_socket()
    refused = copy.run("serve", command=PYBOINC, environ={"PYBOINC_ACCEPT_COPY": ""})
    assert refused.code == 4 and "is a copy of" in refused.stderr, refused
    assert f"  pyboinc serve --accept-copy {copy.path}\n" in refused.stderr, "it is typed anywhere"
    copy_run = copy.run()
    assert copy_run.stdout == "The answer is 14\n"
    assert "running server" not in copy_run.stderr
    (copy / ".pyboinc/local/channel").unlink()
    copy.check(copy_run)
    assert workdir.select("select count(*) from result where outcome = 1") == [(0,)]

    os.kill(server.pid, signal.SIGKILL)
    server.communicate()
    workdir.wait_for_processes()
    run_after_kill = workdir.run()
    assert "running server" not in run_after_kill.stderr
    (workdir / ".pyboinc/local/channel").unlink()
    workdir.check(run_after_kill, "The answer is 14\n")


def _copy_all(source: Path, target: Path) -> None:
    """Copy a directory with its Unix sockets, as ``cp -a`` does."""
    target.mkdir()
    for path in source.iterdir():
        if path.is_dir():
            _copy_all(path, target / path.name)
        elif path.is_socket():
            with socket.socket(socket.AF_UNIX) as sock, chdir(target):
                sock.bind(path.name)  # a whole path may be too long for a socket
        else:
            shutil.copy2(path, target / path.name)


def test_long_socket_path_is_reachable(tmp_path: Path) -> None:
    directory = tmp_path / ("d" * 60) / ("e" * 60)
    (directory / ".pyboinc").mkdir(parents=True)
    discovery = ServerDiscovery(directory)
    lock = discovery.lock_for_shared_server()
    with discovery.listen() as listener:
        channel = discovery.connect()
        assert channel is not None
        channel.send({"master": 1})
        caller = Channel(listener.accept()[0])
        assert caller.wait_for_message() == {"master": 1}
        caller.close()
        channel.close()
    os.close(lock)


def test_server_survives_early_exit_of_rejected_master(tmp_path: Path) -> None:
    (tmp_path / ".pyboinc").mkdir()
    server = shared_server.SharedServer(tmp_path, config.load(tmp_path, environ={}))
    discovery = ServerDiscovery(tmp_path)
    lock = discovery.lock_for_shared_server()
    with discovery.listen() as server._master_listener:
        channel = discovery.connect()
        assert channel is not None
        channel.send(Introduction(1, "another directory", {}, {}).to_message())
        channel.close()
        server._accept_master()
    os.close(lock)
    assert server._project is None


def test_second_server_and_misplaced_settings_are_rejected(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    for flags, message in (
        (["--quorum=2"], "--quorum is for masters"),
        (["--backend=boinc"], "the backend is 'boinc'"),
        ([".", "more"], "takes flags only, not more"),
        ([".", "--fresh"], "--fresh is for masters"),
    ):
        with chdir(workdir.path):
            result = run_cli("serve", *flags)
        assert result.exit_code == 2 and message in result.output, result.output
    run = workdir.run("serve", "nowhere", command=PYBOINC)
    assert run.code == 2 and "there is no program" in run.stderr, run
    assert workdir.names(".pyboinc/local") == {"keys"}

    server, _ = serve(workdir)
    second = workdir.run("serve", command=PYBOINC)
    assert second.code == 3
    assert f"(pyboinc serve, process {server.pid}) is running" in second.stderr
    workers = workdir.run("--workers=3", command=MASTER_COMMAND)
    assert workers.code == 2
    assert "--workers is 3 for this master and 0 for the running server" in workers.stderr
    clients = workdir.run("clean", "--yes", command=PYBOINC)
    assert clients.code == 3 and "stop it with ^C or kill, then run pyboinc clean" in clients.stderr
    assert stop(server, signal.SIGHUP).code == 0


@pytest.mark.parametrize("has_shared_server", [False, True])
def test_unsent_module_variable_triggers_warning(tmp_path: Path, has_shared_server: bool) -> None:
    """The master changes a module's variable, which slaves on other computers would not see."""
    workdir = make_workdir(tmp_path / "job", 8)
    (workdir / "rates.py").write_text("rate = 1.0\n")
    for name, line in (("app_master.py", "rates.rate = 0.5"), ("app_slave.py", "rates.rate")):
        (workdir / name).write_text(f"import rates\n{line}\n{(workdir / name).read_text()}")
    server = serve(workdir)[0] if has_shared_server else None
    command = MASTER_COMMAND if has_shared_server else (*PYBOINC, "serve", "app_master.py")
    run = Crowd(workdir, workdir.start(command=command)).run()
    assert (run.stdout, run.stderr.count("has set rates.rate, and its slaves")) == (ANSWER, 1), run
    if server is not None:
        assert stop(server).code == 0


POOL = """
import os, time
from pyboinc import Executor

def square(number):
    return number ** 2

def print_sum(pool, count):
    print("The answer is", sum(pool.map(square, range(count), chunksize=8)))

if __name__ == "__main__":
    with Executor() as pool:
        if "GATE" in os.environ:
            print_sum(pool, 2)
            Executor().shutdown()  # waits until the directory is released
            os.mkdir(os.environ["GATE"])
            while os.path.exists(os.environ["GATE"]):
                time.sleep(0.02)
        print_sum(pool, 8)
"""


def test_pool_jobs_outlive_pool_on_standalone_server(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 8)
    (workdir / "app_master.py").write_text(POOL)
    server, _ = serve(workdir)  # without workers
    first = workdir.start(command=MASTER_COMMAND)
    until(has_jobs(workdir, 1), first, server)
    kill(first)
    assert stop(server).code == 0
    server, _ = serve(workdir, "--workers=2")
    run = workdir.run(command=MASTER_COMMAND)
    assert stop(server).code == 0
    assert run.stdout == ANSWER, run
    assert workdir.select("select count(*) from result where outcome = 1") == [(1,)]
    assert has_jobs(workdir, 1)(), "no job was made twice"


def test_open_pool_uses_server_started_later(tmp_path: Path) -> None:
    """A long-lived program, such as a notebook, may be older than the server."""
    workdir = make_workdir(tmp_path / "job", 8)
    gate = tmp_path / "gate"
    (workdir / "app_master.py").write_text(POOL)
    program = workdir.start(command=MASTER_COMMAND, environ={"GATE": str(gate)})
    until(gate.exists, program)
    server, _ = serve(workdir, "--workers=2")
    gate.rmdir()
    run = finish(program)
    assert stop(server).code == 0
    assert run.stdout == f"The answer is 1\n{ANSWER}", run
