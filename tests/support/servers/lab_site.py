"""Runs a lab in its own process, with fake computers that do its jobs.

The computers attach to the lab as to a BOINC account manager, which tells a client which projects
to work for.  They log in with the lab's shared "office" password.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import md5
from http.client import HTTPException
from pathlib import Path
from urllib.error import URLError

from job_hosts.fake_client import FakeClient, element_text
from launching.starter import Process
from runs.masters import Run, Workdir, finish

from pyboinc.lab.server.members.access_keys import AccessKeys
from servers.served_masters import Address, install_keys, program_files, square, wait_briefly

LAB = (sys.executable, "-m", "pyboinc", "lab")
MASTER_COMMAND = (sys.executable, "app_master.py")

REQUEST = """<?xml version="1.0" encoding="UTF-8" ?>
<acct_mgr_request>
   <name>{name}</name>
   <password_hash>{password}</password_hash>
   <host_cpid>{cpid}</host_cpid>
   <domain_name>{domain}</domain_name>
   <client_version>7.20.5</client_version>
   <run_mode>auto</run_mode>
{projects}<host_info>
    <p_ncpus>2</p_ncpus>
    <os_name>Linux Debian</os_name>
</host_info>
</acct_mgr_request>
"""

PROJECT = """   <project>
      <url>{url}</url>
      <hostid>{hostid}</hostid>
      <attached_via_acct_mgr>1</attached_via_acct_mgr>
   </project>
"""


@dataclass
class OfficeComputer:
    """A fake BOINC client that uses the lab as its account manager.

    *works_for* is the URL of its current project, *done* counts finished tasks by project URL, and
    *answer* computes the output for a job number.
    """

    lab: Address
    password: str
    number: int
    projects: dict[str, FakeClient] = field(default_factory=dict)
    works_for: str = ""
    done: Counter[str] = field(default_factory=Counter)
    answer: Callable[[int], bytes] = square
    platform: str = "x86_64-pc-linux-gnu"

    def ask_lab(self) -> str:
        """Ask for which projects to work, and act on the answer."""
        request = REQUEST.format(
            name="office",
            password=md5(f"{self.password}office".encode()).hexdigest(),
            cpid=f"{self.number:032x}",
            domain=f"office-{self.number}",
            projects="".join(
                PROJECT.format(url=url, hostid=client.hostid)
                for url, client in self.projects.items()
            ),
        )
        answer = self.lab.post("rpc.php", request.encode()).decode()
        self.works_for = ""
        for account in re.findall("<account>.*?</account>", answer, re.DOTALL):
            url = element_text(account, "url")
            finishes = "<detach_when_done>1<" in account
            if "<detach>" in account or finishes:
                if url in self.projects and not (finishes and self.projects[url].tasks):
                    del self.projects[url]
                continue
            if url not in self.projects:
                post = Address(url, ()).post
                key = element_text(account, "authenticator")
                self.projects[url] = FakeClient(
                    key,
                    post,
                    f"{self.number:032x}",
                    cpus=2,
                    platforms=(self.platform,),
                    domain_name=f"office-{self.number}",
                )
                # A fake BOINC project has no scheduler to answer this request.
                with suppress(URLError):
                    # A real client also contacts a new project at once.
                    self.projects[url].ask(seconds=0.0)
            self.projects[url].key = element_text(account, "authenticator")
            self.works_for = url
        return answer

    def client_with_tasks(self, master: Process) -> FakeClient:
        """Ask for jobs until there are some; fail if *master* ends first."""
        self.ask_lab()
        client = self.projects[self.works_for]
        while client.ask() and not client.tasks:
            assert wait_briefly(master), master.communicate()
        return client

    def work(self) -> None:
        """Report what is done, ask the chosen project for jobs, and do all that there are."""
        for url, client in self.projects.items():
            if url == self.works_for or client.reports:
                client.ask(seconds=float(url == self.works_for))
            reported = {report.name for report in client.reports}
            for name in client.tasks.keys() - reported:
                self.do_task(client, name)
                self.done[url] += 1

    def do_task(self, client: FakeClient, name: str) -> None:
        client.finish(name, self.answer(client.tasks[name].sequence))


class LabSite:
    """A lab process in *path*/lab, which tests can kill and restart.

    The lab downloads Python builds for its computers from *path*/mirror.  Without that folder, the
    computers use their own Python.  *python* runs the lab, and may have another release of PyBOINC.
    """

    def __init__(
        self,
        path: Path,
        *flags: str,
        makes_keys: bool = False,
        python: str = sys.executable,
        **environ: str,
    ) -> None:
        self.python = python
        self.environ = environ
        self.workdir = Workdir(path / "lab")
        if not makes_keys:
            install_keys(self.workdir.path)
        self.flags = flags
        self.homes = path / "homes"
        self.mirror = path / "mirror"
        self.start()

    def start(self) -> None:
        """Start the lab, at the same address each time."""
        url = self.workdir / "url"
        url.unlink(missing_ok=True)
        self.process = self.start_command("serve", "--serve", "127.0.0.1:0", *self.flags)
        while not url.exists():
            assert wait_briefly(self.process), self.process.communicate()
        self.address = Address(url.read_text().strip(), ())
        text = (self.workdir / "lab.json").read_text()
        self.password, self.key = (
            re.search(f'"{name}": "(.*?)"', text)[1] for name in ("word", "key")
        )

    def start_command(self, action: str, *words: str) -> Process:
        """Start ``pyboinc lab ACTION DIR`` with the arguments *words*."""
        environ = {"UV_PYTHON_INSTALL_MIRROR": str(self.mirror), **self.environ}
        command = self.python, *LAB[1:]
        return self.workdir.start(action, ".", *words, environ=environ, command=command)

    def kill(self, number: int = signal.SIGKILL) -> Run:
        """End the lab; after an orderly stop, also the standby that it may leave behind."""
        os.kill(self.process.pid, number)
        run = finish(self.process)
        if pid := standby_pid(run):
            os.kill(pid, signal.SIGKILL)
        return run

    def invite(self, name: str) -> dict[str, str]:
        """Invite and join the user *name*; return the environment variables for that user."""
        home = self.homes / name
        (home / "pyboinc").mkdir(parents=True)
        joined = {"url": self.address.url, "key": AccessKeys(self.workdir.path).invite(name)}
        (home / "pyboinc/lab.json").write_text(json.dumps(joined))
        return {"XDG_CONFIG_HOME": str(home)}

    @contextmanager
    def office(self, number: int) -> Iterator[list[OfficeComputer]]:
        """Run *number* fake computers, each in a thread, until the context exits."""
        stopping = threading.Event()
        computers = [OfficeComputer(self.address, self.password, index) for index in range(number)]
        problems: list[BaseException] = []
        threads = [
            threading.Thread(target=partial(_run_computer, computer, stopping, problems))
            for computer in computers
        ]
        for thread in threads:
            thread.start()
        try:
            yield computers
        finally:
            stopping.set()
            for thread in threads:
                thread.join()
        assert problems == []


def standby_pid(run: Run) -> int | None:
    """Return the process ID of the standby that a stopped lab has named, if any."""
    match = re.search("to free its port now: kill ([0-9]+)", run.stderr)
    return int(match[1]) if match else None


def _run_computer(
    computer: OfficeComputer, stopping: threading.Event, problems: list[BaseException]
) -> None:
    while not stopping.wait(0.1):
        try:
            computer.ask_lab()
            computer.work()
        except OSError, HTTPException:
            # The lab was killed, and the test will restart it.
            continue
        except BaseException as problem:  # noqa: BLE001  # the test reports it at the end
            problems.append(problem)
            return


def make_program(path: Path, calls: int) -> Workdir:
    """Create a job directory whose program sums the squares of ``range(calls)``."""
    return Workdir(path, program_files(calls))


def start_master(workdir: Workdir, person: dict[str, str], *flags: str) -> Process:
    """Start the master with ``--lab``.  *person* is the result of :meth:`LabSite.invite`."""
    return workdir.start("--lab", *flags, environ=person, command=MASTER_COMMAND)


def key_of(person: Mapping[str, str]) -> str:
    """The key with which a person has joined."""
    text = Path(person["XDG_CONFIG_HOME"], "pyboinc", "lab.json").read_text()
    return str(json.loads(text)["key"])


def batch_url(client: FakeClient) -> str:
    """The URL of the batch to which the first task of a lab's *client* belongs."""
    return next(iter(client.tasks.values())).upload_url.removesuffix("file_upload_handler")


def kill(master: Process) -> None:
    os.killpg(master.pid, signal.SIGKILL)
    master.communicate()
