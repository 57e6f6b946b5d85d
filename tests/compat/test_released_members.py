"""A lab and its members need not upgrade at the same time.

Each test runs the real code of a release (``released_data.install``) at one end, and today's at the
other.  The lab's one computer is a fake client that really runs its jobs, so the lab's app version
also meets the member's archives.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urljoin

import pytest
from job_hosts.fake_client import FakeClient
from launching.starter import Process
from released.http_answers import send
from released.released_data import WITH_FILES, WITH_LABS, install
from runs.masters import TIMEOUT, Run, Workdir, finish
from servers.lab_site import LabSite, OfficeComputer
from servers.served_masters import wait_briefly

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(12 // pyboinc_get_input())
"""

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in (4, 0):
        pyboinc_call("app_slave.py", number)

pyboinc_master(make_calls, print)
"""

FILES = {
    "app_slave.py": """
from pathlib import Path
from pyboinc import pyboinc_get_input, pyboinc_return_output

Path("loud.txt").write_text(Path(pyboinc_get_input()).read_text().upper())
pyboinc_return_output(None)
""",
    "app_master.py": """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    pyboinc_call("app_slave.py", "word", include=["word"])

def handle_result(output, job):
    print(job.files["loud.txt"].read_text())

pyboinc_master(make_calls, handle_result, outputs=["loud.txt"], cores=2)
""",
    "word": "ash",
}
"""A program whose job has a large file, an output file and two cores."""

POOL = """
from pyboinc import Executor

def divide(number):
    return 12 // number

if __name__ == "__main__":
    with Executor() as pool:
        good, bad = (pool.submit(divide, number) for number in (4, 0))
        print(good.result(), type(bad.exception()).__name__)
"""


class RunningComputer(OfficeComputer):
    """Downloads each task's files, and runs its app version on them."""

    def do_task(self, client: FakeClient, name: str) -> None:
        with tempfile.TemporaryDirectory() as directory:
            slot = Path(directory)
            for open_name, url in client.tasks[name].files.items():
                response = send("GET", urljoin(self.works_for, url), {})
                assert response.status == 200, url
                (slot / (open_name or "app_version")).write_bytes(response.body)
            # The app version starts the first python3 on the PATH.
            environ = {"PATH": f"{os.path.dirname(sys.executable)}:{os.defpath}"}
            run = subprocess.run(
                ["sh", "app_version"], cwd=slot, env=environ, capture_output=True, text=True
            )
            if run.returncode == 0:
                client.finish(name, (slot / "out").read_bytes())
            else:
                client.fail(name, run.returncode, stderr=run.stderr)


class Member:
    """A person whose *python* has joined the lab *site*, with job directories in *path*."""

    def __init__(self, python: str, site: LabSite, path: Path) -> None:
        self._python = python
        self._computer = RunningComputer(site.address, site.password, 0)
        self._environ = {"XDG_CONFIG_HOME": str(path / "home"), **environment_for(python)}
        invitation = finish(site.start_command("--invite", "ada")).stdout
        url, key = invitation.partition("pyboinc join")[2].split()[:2]
        joined = self._command(Workdir(path / "home"), "join", url, key)
        assert joined.code == 0, joined

    def _command(self, workdir: Workdir, *words: str) -> Run:
        return workdir.run(*words, environ=self._environ, command=(self._python, "-m", "pyboinc"))

    def status(self, workdir: Workdir) -> tuple[int, dict[str, int]]:
        """Return the exit code of ``pyboinc status``, and its counts of jobs."""
        run = self._command(workdir, "status", "--json")
        assert run.stderr == ""
        jobs = json.loads(run.stdout)["jobs"]
        return run.code, {state: jobs[state] for state in ("queued", "done", "failed")}

    def start(self, workdir: Workdir, *flags: str) -> Process:
        """Start the program in *workdir* with ``--lab``."""
        command = self._python, "app_master.py", "--lab"
        return workdir.start(*flags, environ=self._environ, command=command)

    def compute(self, program: Process) -> Run:
        """Let the computer work until the *program* ends."""
        for _ in turns_while_running(program):
            self._computer.ask_lab()
            self._computer.work()
        return finish(program)


def turns_while_running(program: Process) -> Iterator[None]:
    """Yield again and again until *program* has ended."""
    deadline = time.monotonic() + TIMEOUT / 2
    while wait_briefly(program):
        if time.monotonic() > deadline:
            program.kill()  # the caller then shows what it has printed
        yield


def environment_for(python: str) -> dict[str, str]:
    """Let a release cache its bytecode, because compiling would take most of the tests' time."""
    return {} if python == sys.executable else {"PYTHONDONTWRITEBYTECODE": ""}


@contextmanager
def lab_of(python: str, path: Path) -> Iterator[LabSite]:
    site = LabSite(path, python=python, **environment_for(python))
    try:
        yield site
    finally:
        stopped = site.kill(signal.SIGTERM)
    assert "Traceback" not in stopped.stderr, stopped.stderr


@pytest.fixture(scope="module", params=WITH_LABS)
def commit(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def released(commit: str, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The Python that has the release *commit*."""
    directory = tmp_path_factory.mktemp("release")
    python = install(commit, directory)
    imported = subprocess.check_output([python, "-c", "import pyboinc; print(pyboinc.__file__)"])
    assert imported.startswith(bytes(directory))
    return python


def test_todays_member_uses_a_released_lab(commit: str, released: str, tmp_path: Path) -> None:
    with lab_of(released, tmp_path) as site:
        member = Member(sys.executable, site, tmp_path)
        check_master(member, tmp_path / "master")
        check_pool(member, tmp_path / "pool")
        if commit in WITH_FILES:
            check_files(member, tmp_path / "files")
        else:
            run = finish(member.start(Workdir(tmp_path / "files", FILES)))
            assert (run.code, "the lab's PyBOINC is too old" in run.stderr) == (2, True), run


def test_released_member_uses_todays_lab(commit: str, released: str, tmp_path: Path) -> None:
    with lab_of(sys.executable, tmp_path) as site:
        member = Member(released, site, tmp_path)
        check_master(member, tmp_path / "master")
        check_pool(member, tmp_path / "pool")
        if commit in WITH_FILES:
            check_files(member, tmp_path / "files")


def check_master(member: Member, path: Path) -> None:
    """A master's jobs wait, and then one succeeds and one fails; ``status`` shows both stages."""
    workdir = Workdir(path, {"app_master.py": MASTER, "app_slave.py": SLAVE})
    master = member.start(workdir, "--max-errors=1")
    checkpoint = workdir / "pyboinc_checkpoint"  # written once the lab has the jobs
    assert any(checkpoint.exists() for _ in turns_while_running(master)), finish(master)
    assert member.status(workdir) == (3, {"queued": 2, "done": 0, "failed": 0})

    run = member.compute(master)
    assert (run.code, run.stdout) == (1, "3\n"), run.stderr
    assert "ZeroDivisionError" in run.stderr
    assert member.status(workdir) == (1, {"queued": 0, "done": 1, "failed": 1})


def check_pool(member: Member, path: Path) -> None:
    workdir = Workdir(path, {"app_master.py": POOL})
    run = member.compute(member.start(workdir))
    assert (run.code, run.stdout) == (0, "3 ZeroDivisionError\n"), run.stderr
    assert member.status(workdir)[0] == 0


def check_files(member: Member, path: Path) -> None:
    run = member.compute(member.start(Workdir(path, FILES)))
    assert (run.code, run.stdout) == (0, "ASH\n"), run.stderr
