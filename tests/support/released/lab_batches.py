"""Records a lab whose batches were changed, cancelled or repaired, or have packages.

    python lab_batches.py TESTS WORK

``make.py`` runs it after ``labs.py``, in the same way.  It writes into WORK:

    lab_batches/lab/    the stopped lab with these batches, its app version and its wheels
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import labs
from labs import HERE, MASTER, PYBOINC, WORK, python, running, running_lab, wait_until

# isort: split
# `labs` has put the release's own test helpers on the path.
from job_hosts import pythons
from servers.lab_site import OfficeComputer

PLACE = WORK / "lab_batches"
LAB = PLACE / "lab"
WAITING = WORK / "waiting"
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
    PLACE.mkdir()
    with running_lab(LAB) as computer:
        python(*PYBOINC, "join", computer.lab.url, labs.invite(LAB, "ada"))
        pool()
        compared_by_the_master(computer)
        job = partly_backed_up(computer)
    shutil.rmtree(LAB)
    (WORK / "backup").rename(LAB)
    with running_lab(LAB) as computer:
        submit(job, NUMBERS="0 1 2 3 4 5 6 7")
        changed()
        with_packages()
        with_missing_packages()
        with_gpus()
        python(*PYBOINC, "lab", "remove", LAB, "office-0")


def pool() -> None:
    """A pool with limits of its own, which withdraws its jobs."""
    job = Path(shutil.copytree(HERE / "programs/lab_pool", WORK / "jobs/pool"))
    with waiting_pool(job) as script:
        script.communicate(b"\n")


def compared_by_the_master(first: OfficeComputer) -> None:
    """A quorum that only the program's own ``compare`` can judge."""
    job = program("compared")
    (job / "app_types.py").write_text("def compare(a, b):\n    return abs(a - b) < 2\n")
    second = OfficeComputer(first.lab, first.password, 1, answer=lambda _: labs.square(1))
    finish(job, [first, second], "--quorum=2", NUMBERS="0")


def partly_backed_up(computer: OfficeComputer) -> Path:
    """A batch that gets results and more jobs after a backup."""
    job = program("restored")
    submit(job, NUMBERS="0 1 2")
    python(*PYBOINC, "lab", "backup", LAB, WORK / "backup")
    finish(job, [computer], NUMBERS="0 1 2 3 4")
    return job


def changed() -> None:
    """A batch with every limit, whose program then drops a call and changes its slave."""
    job = program("changed")
    (job / "app_types.py").write_text("from pyboinc import close_to\n\ncompare = close_to(1e-9)\n")
    submit(job, *LIMITS, NUMBERS="0 1 2")
    submit(job, *LIMITS, NUMBERS="0 1")
    with open(job / "app_slave.py", "a") as slave:
        slave.write("print('changed')\n")
    submit(job, *LIMITS, "--trust-old-results", NUMBERS="0 1 2")
    python(*PYBOINC, "cancel", job)


def with_packages() -> None:
    """A slave that imports a private module, and an installed package that the index lacks."""
    job = program("packages", imports="import tides\nimport waves\n")
    (job / "app_types.py").write_text("from pyboinc import bitwise\n\ncompare = bitwise\n")
    install("waves")
    (SITE / "tides.py").write_text("DEPTH = 5\n")
    submit(job, labs.NO_DEADLINE, NUMBERS="0 1")


def with_missing_packages() -> None:
    """A slave that the lab refuses, because it imports a module that is not installed."""
    job = program("refused", imports="import sands\n")
    with running(*MASTER, directory=job, NUMBERS="0") as master:
        if master.wait() != 2:
            raise SystemExit("a program with missing packages was not refused")


def with_gpus() -> None:
    """A pool whose jobs are left waiting for a host with a GPU."""
    job = Path(shutil.copytree(HERE / "programs/lab_pool", WORK / "jobs/gpus"))
    with waiting_pool(job, "--gpus=1", "--gpu-memory=4GB", labs.NO_DEADLINE) as script:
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
    WAITING.unlink(missing_ok=True)
    environ["RELEASED_WAITING"] = str(WAITING)
    with running(*MASTER, *flags, directory=job, stop=signal.SIGINT, **environ):
        wait_until(WAITING.exists)


@contextmanager
def waiting_pool(job: Path, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run ``measure.py`` in this context, which begins when it waits for results."""
    WAITING.unlink(missing_ok=True)
    command = [sys.executable, "measure.py", *flags]
    environ = os.environ | {"RELEASED_WAITING": str(WAITING)}
    with subprocess.Popen(command, cwd=job, env=environ, stdin=subprocess.PIPE) as script:
        wait_until(WAITING.exists)
        yield script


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


if __name__ == "__main__":
    main()
