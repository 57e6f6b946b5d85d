"""Records what a release's lab leaves on disk.

    python labs.py TESTS WORK

``make.py`` has the release's own Python run it, with the fake clients in the release's directory
TESTS.  It writes into WORK:

    lab/lab/       a lab that was stopped with an unfinished batch of Ada's
    lab/job/       the job directory of that batch, whose master was killed
    lab/held.json  the keys that people hold, and the state of an office computer that has jobs
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import IO, Any

HERE = Path(__file__).resolve().parent
TESTS, WORK = map(Path, sys.argv[1:])
sys.path[:0] = [str(TESTS)]

from job_hosts.fake_client import FakeClient  # noqa: E402  the release's own
from servers.lab_site import OfficeComputer  # noqa: E402
from servers.served_masters import Address, square  # noqa: E402

PYBOINC = ("-m", "pyboinc")
MASTER = ("app_master.py", "--lab", "--quiet")
NO_DEADLINE = f"--delay-bound={10 * 365 * 86400}"
"""The jobs that the office computer holds must not expire in the recording."""


def main() -> None:
    """Write all of it."""
    prepare_environment()
    unfinished_lab(WORK / "lab")


def prepare_environment() -> None:
    # A copy, because a pool sends the hook to hosts under its full path.
    hooks = shutil.copytree(HERE / "hooks", WORK / "hooks", dirs_exist_ok=True)
    os.environ["PYTHONPATH"] = str(hooks)
    os.environ["XDG_CONFIG_HOME"] = str(WORK / "home")
    os.environ["UV_PYTHON_INSTALL_MIRROR"] = str(WORK / "no mirror")  # computers use their own
    # Otherwise the recording would have all of the recorder's packages.
    os.environ["PYBOINC_MINIMAL_PACKAGES"] = "1"


def unfinished_lab(place: Path) -> None:
    """Leave a lab whose jobs are handled, undelivered, running or queued."""
    lab = place / "lab"
    job = program(place / "job")
    with running_lab(lab) as computer:
        keys = {name: invite(lab, name) for name in ("ada", "bob", "withdrawn")}
        python(*PYBOINC, "lab", "withdraw", lab, "withdrawn")
        keys["administrator"] = json.loads((lab / "lab.json").read_text())["key"]
        python(*PYBOINC, "join", computer.lab.url, keys["ada"])
        with running(*MASTER, NO_DEADLINE, directory=job, stop=signal.SIGKILL):
            computer.ask_lab()
            client = computer.projects[computer.works_for]
            client.cpus = 6  # it gets a job for each, and then asks for no more
            wait_until(lambda: client.ask() and len(client.tasks) >= client.cpus)
            finish_one(client)
            finish_one(client)
            wait_until(lambda: len([*job.glob("new/*.out"), *job.glob("old/*.out")]) == 2)
        finish_one(client)
        wait_until(lambda: list(lab.glob("people/ada/*/new/1_2.out")))
    write(place / "held.json", held_by_others(computer, client, keys))


def held_by_others(computer: OfficeComputer, client: FakeClient, keys: dict[str, str]) -> Any:
    """Return what is kept outside a lab: the *keys* of people, and the state of a *client*."""
    state = asdict(replace(client, post=None))
    return {
        "keys": keys,
        "office_password": computer.password,
        "lab": computer.lab.url,
        "project": computer.works_for,
        "client": {name: state[name] for name in ("key", "cpid", "hostid", "seqno", "tasks")},
    }


def program(path: Path) -> Path:
    return Path(shutil.copytree(HERE / "programs/lab", path, dirs_exist_ok=True))


def invite(lab: Path, name: str) -> str:
    """Invite a person, and return the key in the printed ``pyboinc join URL KEY``."""
    return python(*PYBOINC, "lab", "invite", lab, name).partition(" join ")[2].split()[1]


def finish_one(client: FakeClient) -> None:
    """Compute and report the client's first job."""
    wait_until(lambda: client.tasks or not client.ask())
    name = next(iter(client.tasks))
    client.finish(name, square(client.tasks[name].sequence), elapsed=3600.0)
    client.ask(seconds=0.0)


@contextmanager
def running_lab(path: Path, *flags: str) -> Iterator[OfficeComputer]:
    """Serve a lab in this context; yield an office computer that knows its password."""
    (path / "url").unlink(missing_ok=True)
    messages = WORK / "messages of the lab"
    serve = (*PYBOINC, "lab", "serve", path, "--serve", "127.0.0.1:0", *flags)
    try:
        with open(messages, "w") as stderr, running(*serve, stderr=stderr):
            wait_until((path / "url").exists)
            address = Address((path / "url").read_text().strip(), ())
            address.get("")  # answered once the app versions are built
            yield OfficeComputer(address, json.loads((path / "lab.json").read_text())["word"], 0)
    finally:
        print(messages.read_text(), end="", file=sys.stderr)
        # A stopped lab may leave a standby process on its port that the next lab needs.
        for pid in re.findall(r"to free its port now: kill (\d+)", messages.read_text()):
            os.kill(int(pid), signal.SIGKILL)


@contextmanager
def running(
    *arguments: object,
    directory: Path = WORK,
    stop: int = signal.SIGTERM,
    stderr: IO[str] | None = None,
    **environ: str,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run Python in this context, and end it with the signal *stop*."""
    with subprocess.Popen(
        [sys.executable, *map(str, arguments)],
        cwd=directory,
        env=os.environ | environ,
        stdout=subprocess.DEVNULL,
        stderr=stderr,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        try:
            yield process
        finally:
            process.send_signal(stop)


def python(*arguments: object, directory: Path = WORK, status: int = 0) -> str:
    """Run Python and return its stdout; it must end with *status*."""
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != status:
        raise SystemExit(f"{command} ended with {done.returncode}, not {status}")
    return done.stdout


def wait_until(condition: Callable[[], Any]) -> Any:
    """Return the first true value of *condition*."""
    deadline = time.monotonic() + 60
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.1)
    return value


def write(path: Path, value: Any) -> None:
    path.write_text(json.dumps(value, indent=1) + "\n")


if __name__ == "__main__":
    main()
