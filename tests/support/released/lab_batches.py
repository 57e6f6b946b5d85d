"""Records batches that use every request of a lab's protocol, for releases since 62d74467.

    python lab_batches.py TESTS WORK

``make.py`` runs it after ``labs.py``, in the same way.  It writes into WORK:

    door.json           gains "batches": the requests about each batch, and the lab's replies
    lab_batches/lab/    the stopped lab with these batches, its app version and its wheels
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import labs
from labs import HERE, MASTER, PYBOINC, WORK, python, running, running_lab, wait_until

# isort: split
# `labs` has put the release's own test helpers on the path.
from job_hosts import pythons
from make import has_gpus
from servers.lab_site import OfficeComputer

PLACE = WORK / "lab_batches"
LAB = PLACE / "lab"
LOGS = WORK / "logs"
SITE = WORK / "site-packages"
LINUX = "x86_64-pc-linux-gnu"

LIMITS = (
    "--max-errors=3",
    "--priority=7",
    "--memory=1.5e8",
    "--disk=2GB",
    "--fpops=1e20",
    "--max-output=2MB",
    "--max-backups=2",
    f"--seed={2**62}",
    labs.NO_DEADLINE,
)


def main() -> None:
    """Write all of it."""
    labs.prepare_environment()
    os.environ["PYTHONPATH"] += f"{os.pathsep}{SITE}"
    os.environ["UV_PYTHON_INSTALL_MIRROR"] = str(WORK / "mirror")
    os.environ |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "", "PIP_CONFIG_FILE": os.devnull}
    pythons.put(WORK / "mirror", LINUX, pythons.MACOS)  # small, and never run
    LOGS.mkdir()
    PLACE.mkdir()
    with running_lab(LAB) as computer:
        python(*PYBOINC, "join", computer.lab.url, labs.invite(LAB, "ada"))
        pool()
        compared_by_the_master(computer)
        job = partly_backed_up(computer)
    shutil.rmtree(LAB)
    (WORK / "backup").rename(LAB)
    with running_lab(LAB) as computer:
        with logged("restored"):
            submit(job, NUMBERS="0 1 2 3 4 5 6 7")
            python(*PYBOINC, "status", job, status=3)
        changed()
        with_packages()
        with_missing_packages()
        if has_gpus():
            with_gpus()
        python(*PYBOINC, "lab", LAB, "--remove", "office-0")
    batches = {path.name: labs.read_log(path) for path in sorted(LOGS.iterdir())}
    door = json.loads((WORK / "door.json").read_text())
    labs.write(WORK / "door.json", door | {"batches": batches})


def pool() -> None:
    """A pool with limits of its own, which withdraws its jobs."""
    job = Path(shutil.copytree(HERE / "programs/lab_pool", WORK / "jobs/pool"))
    command = [sys.executable, "measure.py"]
    with logged("pool"), subprocess.Popen(command, cwd=job, stdin=subprocess.PIPE) as script:
        wait_until(lambda: has_sent(lambda request: request["path"].endswith("/news")))
        script.communicate(b"\n")


def compared_by_the_master(first: OfficeComputer) -> None:
    """A quorum that only the program's own ``compare`` can judge, and the commands' queries."""
    job = program("compared")
    (job / "app_types.py").write_text("def compare(a, b):\n    return abs(a - b) < 2\n")
    second = OfficeComputer(first.lab, first.password, 1, answer=lambda _: labs.square(1))
    with logged("compared"):
        with running(*MASTER, "--quorum=2", directory=job, stop=signal.SIGINT, NUMBERS="0"):
            wait_until(lambda: labs.client_with_tasks(first))
            wait_until(lambda: " 1 running" in python(*PYBOINC, "lab", LAB, "--status"))
            python(*PYBOINC, "status", job, status=3)
        finish(job, [first, second], "--quorum=2", NUMBERS="0")
        (job / "old/1_0.out").unlink()  # so the master asks for it again
        finish(job, [first, second], "--quorum=2", NUMBERS="0")
        python(*PYBOINC, "output", "0", directory=job)
        python(*PYBOINC, "simulate", "--like", job, "--seeds=1", "--processes=1")


def partly_backed_up(computer: OfficeComputer) -> Path:
    """A batch that gets results and more jobs after a backup; only the rest is logged."""
    job = program("restored")
    with logged("restored"):
        submit(job, NUMBERS="0 1 2")
    python(*PYBOINC, "lab", LAB, "--backup", WORK / "backup")
    finish(job, [computer], NUMBERS="0 1 2 3 4")
    return job


def changed() -> None:
    """A batch with every limit, whose program then drops a call and changes its slave."""
    job = program("changed")
    (job / "app_types.py").write_text("from pyboinc import close_to\n\ncompare = close_to(1e-9)\n")
    with logged("changed"):
        submit(job, *LIMITS, NUMBERS="0 1 2")
        submit(job, *LIMITS, NUMBERS="0 1")
        with open(job / "app_slave.py", "a") as slave:
            slave.write("print('changed')\n")
        submit(job, *LIMITS, "--accept-changes", NUMBERS="0 1 2")
        python(*PYBOINC, "cancel", job)


def with_packages() -> None:
    """A slave that imports a private module, and an installed package that the index lacks."""
    job = program("packages", imports="import tides\nimport waves\n")
    (job / "app_types.py").write_text("from pyboinc import bitwise\n\ncompare = bitwise\n")
    install("waves")
    (SITE / "tides.py").write_text("DEPTH = 5\n")
    with logged("packages"):
        submit(job, labs.NO_DEADLINE, NUMBERS="0 1")


def with_missing_packages() -> None:
    """A slave that the lab refuses, because it imports a module that is not installed."""
    job = program("refused", imports="import sands\n")
    with logged("refused"), running(*MASTER, directory=job, NUMBERS="0") as master:
        if master.wait() != 2:
            raise SystemExit("a program with missing packages was not refused")


def with_gpus() -> None:
    """A pool whose jobs are left waiting for a host with a GPU."""
    job = Path(shutil.copytree(HERE / "programs/lab_pool", WORK / "jobs/gpus"))
    command = [sys.executable, "measure.py", "--gpus=1", "--gpu-memory=4GB", labs.NO_DEADLINE]
    with logged("gpus"), subprocess.Popen(command, cwd=job, stdin=subprocess.PIPE) as script:
        wait_until(lambda: has_sent(lambda request: request["path"].endswith("/news")))
        script.kill()


def install(name: str) -> None:
    """Install version 1.0 of a package, as pip does."""
    module = f"{name}/__init__.py"
    info = f"{name}-1.0.dist-info"
    text = "HEIGHT = 3\n"
    record = f"{module},sha256={sha256(text.encode()).hexdigest()},{len(text)}\n"
    files = {
        module: text,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nTag: py3-none-any\n",
        f"{info}/RECORD": f"{record}{info}/RECORD,,\n",
    }
    for path, content in files.items():
        (SITE / path).parent.mkdir(parents=True, exist_ok=True)
        (SITE / path).write_text(content)


def program(name: str, imports: str = "") -> Path:
    job = labs.program(WORK / "jobs" / name)
    shutil.copy(HERE / "programs/lab_steps/app_master.py", job)
    slave = job / "app_slave.py"
    slave.write_text(imports + slave.read_text())
    return job


def submit(job: Path, *flags: str, **environ: str) -> None:
    """Run the master until it waits for results, and interrupt it."""
    earlier = len(labs.read_log(Path(os.environ["RELEASED_DOOR_LOG"])))
    with running(*MASTER, *flags, directory=job, stop=signal.SIGINT, **environ):
        wait_until(lambda: has_sent(lambda request: request["path"].endswith("/news"), earlier))


def finish(job: Path, computers: list[OfficeComputer], *flags: str, **environ: str) -> None:
    """Run the master to its end."""
    with running(*MASTER, *flags, directory=job, **environ) as master:

        def has_ended() -> bool:
            for computer in computers:
                computer.ask_lab()
                computer.work()
            return master.poll() is not None

        wait_until(has_ended)
    if master.returncode:
        raise SystemExit(f"the master of {job.name} ended with {master.returncode}")


def has_sent(matches: Callable[[Any], bool], first: int = 0) -> bool:
    return any(map(matches, labs.read_log(Path(os.environ["RELEASED_DOOR_LOG"]))[first:]))


@contextmanager
def logged(name: str) -> Iterator[None]:
    """Append the requests of the programs that start in this context to the log *name*."""
    os.environ["RELEASED_DOOR_LOG"] = str(LOGS / name)
    try:
        yield
    finally:
        del os.environ["RELEASED_DOOR_LOG"]


if __name__ == "__main__":
    main()
