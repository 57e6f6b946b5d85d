"""How long one batch of sleeping jobs takes on real BOINC clients, to compare with its plan.

    python benchmarks/real_batches.py [--on served|lab|PROJECT_DIR] [FLAG ...] [-- MASTER_FLAG ...]

The time runs from the submission to the last result at the master.  The clients have BOINC's
default buffer and delays, and have done a warm-up batch, so they are in the middle of their lives.
Jobs sleep, because all clients share this computer.  A BOINC project must be running, with the
PyBOINC of --python and its key on the server, and should have no hosts from earlier runs.
For a quorum, set it up with --validator script.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import random
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from measuring import environment

MASTER = """
import sys, time
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    print(time.time(), "submitted", flush=True)
    for number in range(int(sys.argv[2])):
        pyboinc_call(sys.argv[1], (number, float(sys.argv[3])))

pyboinc_master(make_calls, lambda number: print(time.time(), number, flush=True))
"""
SLAVE = """
import time
from pyboinc import pyboinc_get_input, pyboinc_return_output

number, seconds = pyboinc_get_input()
time.sleep(seconds)
pyboinc_return_output(number)
"""
CLIENT_OPTIONS = """<cc_config>
<log_flags><task>1</task><file_xfer>1</file_xfer><sched_op_debug>1</sched_op_debug></log_flags>
<options>
<allow_multiple_clients>1</allow_multiple_clients><ncpus>{cores}</ncpus><no_gpus>1</no_gpus>
<dont_contact_ref_site>1</dont_contact_ref_site><no_info_fetch>1</no_info_fetch>
<skip_cpu_benchmarks>1</skip_cpu_benchmarks><no_priority_change>1</no_priority_change>
</options></cc_config>
"""
# Other work on this computer must not suspend the clients.
PREFERENCES = """<global_preferences>
<suspend_cpu_usage>0</suspend_cpu_usage><run_if_user_active>1</run_if_user_active>
</global_preferences>
"""

OTHER = "Other project"
OTHER_ACCOUNT = """<account>
<master_url>{url}</master_url>
<authenticator>key</authenticator>
</account>
"""
# The client contacts the project at once (6), but computes nothing yet (3).
OTHER_STATE = """<client_state>
<project>
<master_url>{url}</master_url>
<project_name>{name}</project_name>
<rec>{credit}</rec>
<rec_time>{now}</rec_time>
<sched_rpc_pending>6</sched_rpc_pending>
</project>
<user_run_request>3</user_run_request>
</client_state>
"""
# The client has this app already (BOINC's "anonymous platform"), which saves signing it.
OTHER_APP = """<app_info>
<app><name>sleep</name></app>
<file_info><name>sleep</name><executable/></file_info>
<app_version>
<app_name>sleep</app_name><version_num>100</version_num><flops>1e9</flops>
<api_version>7.0.0</api_version>
<file_ref><file_name>sleep</file_name><main_program/></file_ref>
</app_version>
</app_info>
"""
# The first task in each of the client's slots sleeps only its second argument.
OTHER_PROGRAM = """#!/bin/sh
if mkdir "../../used-slot-$(basename "$PWD")"; then sleep $2; else sleep $1; fi
echo 0 > boinc_finish_called
"""
OTHER_JOB = """<workunit>
<name>{name}</name><app_name>sleep</app_name><command_line>{seconds} {left}</command_line>
<rsc_fpops_est>3e11</rsc_fpops_est><rsc_fpops_bound>1e15</rsc_fpops_bound>
<rsc_memory_bound>1e7</rsc_memory_bound><rsc_disk_bound>1e6</rsc_disk_bound>
</workunit>
<result>
<name>{name}</name><wu_name>{name}</wu_name><report_deadline>{deadline}</report_deadline>
<version_num>100</version_num>
</result>
"""
DAILY_CREDIT_PER_CORE = 200  # for the 1 GFLOPS that a client assumes without benchmarks
DAY = 86400


class OtherProject(HTTPServer):
    """One client's second project, which always has jobs of 150 to 450 s."""

    def __init__(self, options: argparse.Namespace, seed: str) -> None:
        super().__init__(("127.0.0.1", 0), OtherProjectHandler)
        self.url = f"http://127.0.0.1:{self.server_port}/"
        self._cores = options.cores
        self._first_buffer = options.other_buffer * DAY * options.cores
        self._is_busy = options.second_project == "busy"
        self._random = random.Random(seed)
        self._sent = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def install(self, client: Path) -> None:
        """Make the data directory *client* look as if it had long worked for this project."""
        name = f"127.0.0.1_{self.server_port}"
        credit = DAILY_CREDIT_PER_CORE * self._cores
        state = OTHER_STATE.format(url=self.url, name=OTHER, credit=credit, now=time.time())
        (client / "client_state.xml").write_text(state)
        (client / f"account_{name}.xml").write_text(OTHER_ACCOUNT.format(url=self.url))
        folder = client / "projects" / name
        folder.mkdir(parents=True)
        (folder / "app_info.xml").write_text(OTHER_APP)
        (folder / "sleep").write_text(OTHER_PROGRAM)
        (folder / "sleep").chmod(0o755)

    def reply(self, request: str) -> str:
        wanted = float(re.findall(r"<cpu_req_secs>(.*?)<", request)[0])
        jobs = math.ceil((wanted if self._sent else self._first_buffer) / 300)
        reported = re.findall(r"<result>\s*<name>(.*?)<", request)
        parts = [f"<result_ack><name>{name}</name></result_ack>\n" for name in reported]
        parts += [self._job() for _ in range(jobs)]
        return (
            f"<scheduler_reply>\n<project_name>{OTHER}</project_name>\n<dont_use_dcf/>\n"
            f"<request_delay>7</request_delay>\n{''.join(parts)}</scheduler_reply>\n"
        )

    def _job(self) -> str:
        self._sent += 1
        seconds = self._random.randint(150, 450)
        # A batch finds the tasks of a busy host partly done.
        left = self._random.randint(10, seconds) if self._is_busy else seconds
        name = f"other_{self._sent}_{seconds}s"
        return OTHER_JOB.format(
            name=name, seconds=seconds, left=left, deadline=time.time() + 7 * DAY
        )


class OtherProjectHandler(BaseHTTPRequestHandler):
    server: OtherProject

    def do_GET(self) -> None:
        self._send(f"<scheduler>{self.server.url}cgi</scheduler>\n")

    def do_POST(self) -> None:
        self._send(self.server.reply(self.rfile.read(int(self.headers["Content-Length"])).decode()))

    def _send(self, text: str) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: Any) -> None:
        pass


class Client:
    """A BOINC client in the new directory *folder*; *stack* ends it."""

    def __init__(self, folder: Path, options: argparse.Namespace, stack: ExitStack) -> None:
        folder.mkdir()
        (folder / "cc_config.xml").write_text(CLIENT_OPTIONS.format(cores=options.cores))
        (folder / "global_prefs_override.xml").write_text(PREFERENCES)
        (folder / "gui_rpc_auth.cfg").write_text("password\n")
        if options.second_project:
            self._other = OtherProject(options, f"{options.seed} {folder.name}")
            self._other.install(folder)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self._port = probe.getsockname()[1]
        command = ["boinc", "--dir", str(folder), "--gui_rpc_port", str(self._port)]
        self.process = subprocess.Popen(
            command,
            env={"PATH": "/usr/bin:/bin", "HOME": str(folder)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        stack.callback(kill_with_children, self.process)
        self._events: list[tuple[float, str]] = []
        threading.Thread(target=self._read_log, args=[folder / "events.log"], daemon=True).start()
        wait_until(lambda: self.tell("--get_cc_status"))

    def _read_log(self, copy: Path) -> None:
        """Note when each line arrives, because the client's own times are in whole seconds."""
        with copy.open("w", buffering=1) as file:
            for line in self.process.stdout or ():
                now = time.time()
                self._events.append((now, line))
                file.write(f"{now:.2f} {line}")

    def times(self, text: str, since: float = 0.0, of_other: bool = False) -> list[float]:
        """Return when the client has logged *text* about our project, or about the other."""
        return [
            at
            for at, line in self._events
            if at >= since and text in line and (f"[{OTHER}]" in line) == of_other
        ]

    def received(self, since: float) -> int:
        """Return how many tasks the client has got from our project."""
        lines = [line for at, line in self._events if at >= since and f"[{OTHER}]" not in line]
        return sum(map(int, re.findall(r"got ([0-9]+) new tasks", "".join(lines))))

    def tell(self, *words: str) -> str:
        command = ["boinccmd", "--host", f"127.0.0.1:{self._port}", "--passwd", "password", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def contact_our_project(self) -> None:
        urls = re.findall(r"name: (.*)\s+master URL: (\S+)", self.tell("--get_project_status"))
        self.tell("--project", next(url for name, url in urls if name != OTHER), "update")

    def suspend_other_project(self) -> None:
        """Let the other project fill the buffer, and keep its tasks off the cores."""
        wait_until(lambda: self.times("Scheduler request completed", of_other=True))
        self.tell("--project", self._other.url, "suspend")
        self.tell("--set_run_mode", "auto")

    def resume_other_project(self) -> None:
        self.tell("--project", self._other.url, "resume")


class Server:
    """The server that --on names, with its files in *path*; *stack* ends its processes.

    ``attach`` has the arguments with which boinccmd attaches a client to it.
    """

    def __init__(self, path: Path, options: argparse.Namespace, stack: ExitStack) -> None:
        self._path = path
        self._stack = stack
        self._python = options.python
        self._environ = environment() | {"XDG_CONFIG_HOME": str(path / "member")}
        if options.mirror:
            self._environ["UV_PYTHON_INSTALL_MIRROR"] = options.mirror
        self._program = path / "program"
        self._program.mkdir()
        (self._program / "app_master.py").write_text(MASTER)
        self._flags = []
        if options.on == "served":
            log = self._start("server", "-m", "pyboinc", "serve", ".")[1]
            wait_until(lambda: attach_words(log.read_text()))
            self.attach = attach_words(log.read_text())
        elif options.on == "lab":
            self._start_lab(path / "lab")
        else:
            self.attach = attach_words(self._pyboinc("setup", options.on, "--yes"))
            self._flags = ["--backend=boinc", f"--project-dir={options.on}"]

    def _start_lab(self, lab: Path) -> None:
        flags = ["--serve=127.0.0.1:0", "--while-in-use"]
        self._start("server", "-m", "pyboinc", "lab", "serve", str(lab), *flags)
        wait_until((lab / "url").exists)
        invitation = self._pyboinc("lab", "invite", str(lab), "ann")
        self._pyboinc(*invitation.split("\n")[1].split()[1:])
        password = json.loads((lab / "lab.json").read_text())["word"]
        url = (lab / "url").read_text().strip()
        self.attach = ["--acct_mgr", "attach", url, "office", password]
        self._flags = ["--lab"]

    def _pyboinc(self, *words: str) -> str:
        command = [self._python, "-m", "pyboinc", *words]
        return subprocess.check_output(command, env=self._environ, cwd=self._path, text=True)

    def _start(self, name: str, *words: str) -> tuple[subprocess.Popen[bytes], Path]:
        log = self._path / f"{name}.log"
        with log.open("w") as file:
            process = subprocess.Popen(
                [self._python, *words],
                env=self._environ,
                cwd=self._program,
                stdout=file,
                stderr=subprocess.STDOUT,
            )
        self._stack.callback(stop, process)
        return process, log

    def submit(self, name: str, *words: object) -> tuple[subprocess.Popen[bytes], Path]:
        """Start a master with a new batch, and return it and the file that has its output."""
        slave = f"{name}_slave.py"  # or the warm-up's run times would size the batch's jobs
        (self._program / slave).write_text(SLAVE)
        return self._start(name, "app_master.py", slave, *map(str, words), "--fresh", *self._flags)


def attach_words(text: str) -> list[str]:
    match = re.search(r"--project_attach \S+ \S+(?=\s)", text)
    return match[0].split() if match else []


def wait_until(condition: Callable[[], object]) -> None:
    """Wait without a limit of its own, because --timeout ends the whole run."""
    while not condition():
        time.sleep(0.2)


def kill_with_children(process: subprocess.Popen[Any]) -> None:
    """Kill *process* and its descendants without warning, as a power cut would."""
    pids = [process.pid] if process.poll() is None else []
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, signal.SIGSTOP)  # so that it starts no further child
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                pids += map(int, children.read_text().split())
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    process.wait()


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(15)
    kill_with_children(process)


def times_in(log: Path) -> list[float]:
    """Return the times of a master's submission and of each result so far."""
    return list(map(float, re.findall(r"^([0-9]+\.[0-9]+) \w+$", log.read_text(), re.MULTILINE)))


def finish(master: subprocess.Popen[bytes], log: Path) -> list[float]:
    if master.wait():
        sys.exit(f"the master ended with status {master.returncode}:\n{log.read_text()}")
    return times_in(log)


def warm_up(server: Server, clients: list[Client], options: argparse.Namespace) -> None:
    """Attach the clients, and bring them to the state in which the batch shall find them."""
    batch = server.submit("warm_up", len(clients) * options.cores, 5)
    for client in clients:
        if options.second_project:
            client.suspend_other_project()
        client.tell(*server.attach)
    finish(*batch)
    while not all(client.times("Computation for task") for client in clients):
        finish(*server.submit("warm_up", len(clients) * options.cores, 15))
    # The warm-up has put the clients in step, so spread their requests over the time between two.
    interval = 20 if options.on in ("served", "lab") else 60
    for client in clients:
        time.sleep(interval / len(clients) / 2)
        client.contact_our_project()
        time.sleep(interval / len(clients) / 2)
    time.sleep(10)  # a client that got no work asks once more before it backs off
    if options.second_project == "busy":
        for client in clients:
            client.resume_other_project()
        wait_until(lambda: all(each.times("Starting task", of_other=True) for each in clients))


def measure(server: Server, clients: list[Client], options: argparse.Namespace) -> None:
    words = [options.jobs, options.seconds, f"--quorum={options.quorum}", *options.master_flags]
    master, log = server.submit("batch", *words)
    wait_until(lambda: times_in(log) or master.poll() is not None)
    start = (times_in(log) or finish(master, log))[0]
    held_back = set(clients) if options.second_project == "ours-first" else set()
    while master.poll() is None:
        now = time.time()
        if options.kill_after is not None and now > start + options.kill_after:
            kill_with_children(clients[0].process)
        for client in list(held_back):
            starts = client.times("Starting task", start)
            # A client may get fewer tasks than it has cores.
            if len(starts) >= options.cores or (starts and now > starts[0] + 10):
                client.resume_other_project()
                held_back.remove(client)
        time.sleep(0.2)
    results = finish(master, log)[1:]
    if len(results) != options.jobs:
        sys.exit(f"{len(results)} of {options.jobs} jobs have a result:\n{log.read_text()}")
    gaps = []
    waits = []
    for client in clients:
        starts = client.times("Starting task", start)
        ends = client.times("Computation for task", start)
        # The log names no cores, so take the core that has been free for longest.
        gaps += [begin - end for end, begin in zip(ends, starts[options.cores :], strict=False)]
        waits.append(f"{starts[0] - start:.0f} s" if starts else "never")
    print(f"duration: {max(results) - start:.1f} s")
    print(f"instances sent: {sum(client.received(start) for client in clients)}")
    print(f"each client's first job started after: {', '.join(waits)}")
    if gaps:
        print(
            f"a core's time between two of our jobs: median {statistics.median(gaps):.1f} s, "
            f"mean {statistics.mean(gaps):.1f} s"
        )


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--python", default=sys.executable, help="the interpreter of the PyBOINC to measure")
    add("--on", default="served", metavar="served|lab|PROJECT_DIR")
    add("--mirror", default="", metavar="DIR", help="where a lab takes its Pythons from")
    add("--clients", type=int, default=2)
    add("--cores", type=int, default=2, help="of each client")
    add("--jobs", type=int, default=16)
    add("--seconds", type=float, default=40, help="that each job sleeps")
    add("--quorum", type=int, default=1)
    add("--kill-after", type=float, metavar="S", help="kill the first client and its tasks")
    add(
        "--second-project",
        choices=["ours-first", "busy"],
        help="share each client equally with another project, whose tasks either wait until our "
        "first jobs have started, or are running at the submission",
    )
    add(
        "--other-buffer",
        type=float,
        default=0.35,
        metavar="DAYS",
        help="its work on each client at first; a client refills its buffer from 0.1 to 0.6 days",
    )
    add("--seed", type=int, default=1, help="of the lengths of its jobs")
    add("--keep", type=Path, metavar="DIR", help="run in this new directory, and keep the logs")
    add("--timeout", type=int, default=3600, metavar="S", help="for the whole run")
    add("master_flags", nargs="*", metavar="MASTER_FLAG")
    options = parser.parse_args()
    # Programs run in other directories.  A virtual environment's link must not be resolved.
    if os.sep in options.python:
        options.python = os.path.abspath(options.python)
    if options.on not in ("served", "lab"):
        options.on = os.path.abspath(options.on)
    if os.path.isdir(options.mirror):
        options.mirror = os.path.abspath(options.mirror)
    return options


def main() -> None:
    options = parse_options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"not done in {options.timeout} s"))
    signal.alarm(options.timeout)
    with ExitStack() as stack:
        if options.keep:
            path = options.keep.absolute()
            path.mkdir(parents=True)
        else:
            path = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        path.chmod(0o711)  # a project's daemons must reach the program's directory
        server = Server(path, options, stack)
        clients = [Client(path / f"client-{n}", options, stack) for n in range(options.clients)]
        warm_up(server, clients, options)
        measure(server, clients, options)


if __name__ == "__main__":
    main()
