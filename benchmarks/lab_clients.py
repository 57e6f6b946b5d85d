"""How long people wait at a lab whose computers are three real BOINC clients of two cores each.

    python benchmarks/lab_clients.py [--python PATH] [--mirror DIR] [PART ...]

--python names the interpreter of the PyBOINC to measure, so that versions can be compared.  The lab
takes its Pythons from --mirror, as from UV_PYTHON_INSTALL_MIRROR.  Calls sleep, because all clients
share this computer.  The parts are first-job, rounds, packages, many and shares.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

from measuring import environment

CLIENT_OPTIONS = """<cc_config><options>
<allow_multiple_clients>1</allow_multiple_clients><ncpus>{cores}</ncpus>
<no_gpus>{no_gpus:d}</no_gpus>
<dont_contact_ref_site>1</dont_contact_ref_site><no_info_fetch>1</no_info_fetch>
<skip_cpu_benchmarks>1</skip_cpu_benchmarks><no_priority_change>1</no_priority_change>
</options></cc_config>
"""

MASTER = """
import sys
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for _ in range(int(sys.argv[1])):
        pyboinc_call("app_slave.py", float(sys.argv[2]))

pyboinc_master(make_calls, lambda output: print(*output, flush=True))
"""
SLAVE = """
import time
before_imports = time.time()
{imports}
from pyboinc import pyboinc_get_input, pyboinc_return_output

start = time.time()
time.sleep(pyboinc_get_input())
pyboinc_return_output((start, time.time(), start - before_imports))
"""
OPTIMIZER = """
import time
from pyboinc import Executor

def cost(x):
    time.sleep(1)
    return x

if __name__ == "__main__":
    with Executor() as pool:
        for round in range(5):
            start = time.monotonic()
            assert sum(pool.map(cost, range(10 * round, 10 * round + 10))) == 100 * round + 45
            print(time.monotonic() - start, flush=True)
"""
PACKAGES = ("numpy", "scipy", "pandas")


class Office:
    """A lab in *path* with its clients; *stack* ends their processes.

    With *gpu_variables*, the first client gets those environment variables, and looks for GPUs.
    A *client_command* starts and attaches the only client instead; see ``large_hosts.py``.
    """

    def __init__(
        self,
        path: Path,
        python: str,
        mirror: str,
        stack: ExitStack,
        *,
        clients: int = 3,
        cores: int = 2,
        gpu_variables: Mapping[str, str] | None = None,
        client_command: str = "",
    ) -> None:
        self.path = path
        self._python = python
        self._stack = stack
        self._environ = environment() | ({"UV_PYTHON_INSTALL_MIRROR": mirror} if mirror else {})
        self._programs = 0
        self._pyboinc = [python, "-m", "pyboinc"]
        serve = [*self._pyboinc, "lab", "serve", str(path / "lab")]
        self.lab = self._start([*serve, "--serve=127.0.0.1:0", "--while-in-use"])
        stack.callback(self.lab.kill)  # after an orderly stop, it would leave a standby process
        wait_until((path / "lab/url").exists)
        url = (path / "lab/url").read_text().strip()
        password = json.loads((path / "lab/lab.json").read_text())["word"]
        for person in ("ann", "bob"):
            join = self.administer("invite", person).split("\n")[1].split()[1:]
            environ = {**self._environ, "XDG_CONFIG_HOME": str(path / person)}
            command = [*self._pyboinc, *join]
            subprocess.run(command, env=environ, cwd=path, capture_output=True, check=True)
        attach = "--acct_mgr", "attach", url, "office", password
        if client_command:
            self._start([*shlex.split(client_command.format(cores=cores)), "boinccmd", *attach])
            return
        self.ports = [
            self._start_client(number, cores, None if number else gpu_variables)
            for number in range(clients)
        ]
        for port in self.ports:
            self.tell_client(port, *attach)

    def _start(self, command: list[str], **options: object) -> subprocess.Popen[str]:
        options = {"env": self._environ, "stdout": subprocess.DEVNULL, "cwd": self.path, **options}
        process = self._stack.enter_context(subprocess.Popen(command, text=True, **options))
        self._stack.callback(process.terminate)
        return process

    def _start_client(
        self, number: int, cores: int, gpu_variables: Mapping[str, str] | None
    ) -> int:
        folder = self.path / f"client-{number}"
        folder.mkdir()
        options = CLIENT_OPTIONS.format(cores=cores, no_gpus=gpu_variables is None)
        (folder / "cc_config.xml").write_text(options)
        (folder / "gui_rpc_auth.cfg").write_text("password\n")
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        command = ["boinc", "--dir", str(folder), "--gui_rpc_port", str(port), "--redirectio"]
        self._start(command, env={**self._environ, **(gpu_variables or {})})
        wait_until(lambda: self.tell_client(port, "--get_cc_status"))
        return port

    def tell_client(self, port: int, *words: str) -> str:
        command = ["boinccmd", "--host", f"127.0.0.1:{port}", "--passwd", "password", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def administer(self, action: str, *words: str) -> str:
        # In a source checkout, `python -m` would import that instead of the version to measure.
        command = [*self._pyboinc, "lab", action, str(self.path / "lab"), *words]
        return subprocess.check_output(command, env=self._environ, cwd=self.path, text=True)

    def submit(
        self, *arguments: object, person: str = "ann", imports: str = "", master: str = MASTER
    ) -> subprocess.Popen[str]:
        """Start a program that differs from all earlier ones."""
        self._programs += 1
        folder = self.path / f"program-{self._programs}"
        folder.mkdir()
        (folder / "app_master.py").write_text(master)
        (folder / "app_slave.py").write_text(f"{self._programs}{SLAVE.format(imports=imports)}")
        return self.run(folder, *map(str, arguments), "--lab", person=person)

    def run(
        self, folder: Path, *arguments: str, person: str = "ann", script: str = "app_master.py"
    ) -> subprocess.Popen[str]:
        """Start the master in *folder*."""
        command = [self._python, script, *arguments, "--quiet"]
        environ = {**self._environ, "XDG_CONFIG_HOME": str(self.path / person)}
        return self._start(command, cwd=folder, env=environ, stdout=subprocess.PIPE)

    def downloaded_bytes(self, *ports: int) -> float:
        """Return what the clients at *ports* have received, including the scheduler's replies."""
        texts = [self.tell_client(port, "--get_daily_xfer_history") for port in ports]
        return sum(map(float, re.findall(r"([0-9]+) bytes downloaded", "".join(texts))))


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.2)


def rows_of(program: subprocess.Popen[str]) -> list[list[float]]:
    """Wait for *program*, and return the numbers in each line of its output."""
    output, _ = program.communicate(timeout=1200)
    if program.returncode:
        sys.exit(f"a program ended with status {program.returncode}")
    return [list(map(float, line.split())) for line in output.splitlines()]


def first_job(office: Office) -> str:
    waits = []
    sizes = []
    for _ in range(3):
        start = time.time()
        before = office.downloaded_bytes(*office.ports)
        ((job_start, *_),) = rows_of(office.submit(1, 0))
        waits.append((job_start - start, time.time() - start))
        sizes.append(office.downloaded_bytes(*office.ports) - before)
    starts, ends = (
        ", ".join(f"{seconds:.0f}" for seconds in each) for each in zip(*waits, strict=True)
    )
    return f"started after {starts} s, answered after {ends} s; at most {max(sizes) / 1e6:.2f} MB"


def rounds(office: Office) -> str:
    seconds = [row[0] for row in rows_of(office.submit(master=OPTIMIZER))]
    return f"ten calls of 1 s take {', '.join(f'{each:.0f}' for each in seconds)} s"


def packages(office: Office) -> str:
    imports = f"import {', '.join(PACKAGES)}"
    rows_of(office.submit(6, 10, imports=imports))
    start = time.monotonic()
    rows = rows_of(office.submit(24, 2, imports=imports))
    importing = statistics.median(row[2] for row in rows)
    return f"24 calls of 2 s take {time.monotonic() - start:.0f} s; imports take {importing:.1f} s"


def many(office: Office) -> str:
    for _ in range(3):
        for program in [office.submit(4, 0) for _ in range(10)]:
            rows_of(program)
    statuses = [office.tell_client(port, "--get_project_status") for port in office.ports]
    projects = max(status.count("master URL") for status in statuses)
    processes = [office.lab.pid]
    for pid in processes:
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            processes += map(int, children.read_text().split())
    return f"after 30 programs, {projects} projects on a client and {len(processes)} processes"


def shares(office: Office) -> str:
    programs = office.submit(150, 5, person="ann"), office.submit(38, 20, person="bob")
    jobs = list(map(rows_of, programs))
    start = max(min(row[0] for row in rows) for rows in jobs)  # from when both have computed
    end = min(max(row[0] for row in rows) for rows in jobs)  # until one has no job left
    ann, bob = (
        sum(max(0.0, min(row[1], end) - max(row[0], start)) for row in rows) for rows in jobs
    )
    return f"jobs of 5 s got {ann:.0f} core seconds, and jobs of 20 s got {bob:.0f}"


PARTS = {
    part.__name__.replace("_", "-"): part for part in (first_job, rounds, packages, many, shares)
}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--mirror", default="")
    options = parser.parse_args()
    with ExitStack() as stack:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        office = Office(path, options.python, options.mirror, stack)
        rows_of(office.submit(6, 15))  # so that every computer has worked before
        for name in options.parts or PARTS:
            print(f"{name}: {PARTS[name](office)}", flush=True)


if __name__ == "__main__":
    main()
