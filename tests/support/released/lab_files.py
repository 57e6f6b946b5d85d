"""Records a batch with large files, output files and several cores.

    python lab_files.py TESTS WORK

``make.py`` runs it after ``lab_batches.py``, in the same way.  It writes into WORK:

    lab_files/    like ``lab/`` of ``labs.py``: the stopped lab, the job directory and held.json
"""

from __future__ import annotations

import shutil
import signal
from pathlib import Path
from urllib.request import urlopen

import labs
from labs import HERE, MASTER, PYBOINC, WORK, python, running, running_lab, wait_until

# isort: split
# `labs` has put the release's own test helpers on the path.
from job_hosts.fake_client import FakeClient, Task
from pools.hostile_outputs import output_with

from pyboinc import codec
from pyboinc.slave.seal import Seal

PLACE = WORK / "lab_files"


def main() -> None:
    """Leave a lab whose jobs are handled, undelivered, running or queued."""
    labs.prepare_environment()
    lab = PLACE / "lab"
    job = program(PLACE / "job")
    with running_lab(lab) as computer:
        key = labs.invite(lab, "ada")
        python(*PYBOINC, "join", computer.lab.url, key)
        with running(*MASTER, labs.NO_DEADLINE, directory=job, stop=signal.SIGKILL):
            computer.ask_lab()
            client = computer.projects[computer.works_for]
            client.cpus = 6  # it gets a job for each two, and then asks for no more
            wait_until(lambda: client.ask() and len(client.tasks) >= 3)
            finish_one(client)
            wait_until(lambda: list(job.glob(".pyboinc/outputs/*/table.csv")))
        # The lab accepts this output at its upload, and stops before the client has reported it.
        task = next(iter(client.tasks.values()))
        client.upload_sealed(task.name, output_of(task) + Seal(b"", 3600.0, 3000.0).to_bytes())
        wait_until(lambda: list(lab.glob("people/ada/*/new/1_1.out")))
    labs.write(PLACE / "held.json", labs.held_by_others(computer, client, {"ada": key}))


def program(path: Path) -> Path:
    shutil.copytree(HERE / "programs/lab_files", path, dirs_exist_ok=True)
    return path


def output_of(task: Task) -> bytes:
    """Return what the slave would make of the large file of *task*."""
    (url,) = (url for url in task.files.values() if "pyb_large_" in url)
    with urlopen(url) as response:
        table = response.read().upper()
    return output_with({"table.csv": table}, codec.encode(task.sequence))


def finish_one(client: FakeClient) -> None:
    """Compute and report the client's first job."""
    task = next(iter(client.tasks.values()))
    client.finish(task.name, output_of(task), elapsed=3600.0)
    client.ask(seconds=0.0)


if __name__ == "__main__":
    main()
