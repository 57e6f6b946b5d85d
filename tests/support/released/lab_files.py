"""Records a batch with large files, output files and several cores, for releases since 30e4dc61.

    python lab_files.py TESTS WORK

``make.py`` runs it after ``lab_batches.py``, in the same way.  It writes into WORK:

    lab_files/    like ``lab/`` of ``labs.py``: the stopped lab, the job directory and held.json
    door.json     gains "files" under "batches"
    routes.json   gains "lab_files" and "served_files": the requests about a job with files
"""

from __future__ import annotations

import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

import labs
from labs import HERE, MASTER, PYBOINC, WORK, python, running, running_lab, wait_until

# isort: split
# `labs` has put the release's own test helpers on the path.
from job_hosts.fake_client import FakeClient, Task
from pools.hostile_outputs import output_with
from runs.masters import Workdir
from servers.served_masters import address_of

from pyboinc import codec
from pyboinc.slave.seal import Seal
from released.http_answers import file_values, send

PLACE = WORK / "lab_files"

FILE_REQUESTS = [
    {"method": "GET", "url": "{large_file}"},
    {"method": "GET", "url": "{large_file}", "headers": {"Range": "bytes=2-"}},
    {
        "method": "POST",
        "url": "{batch}file_upload_handler",
        "body": labs.SIZE_REQUEST.replace("{output_name}", "{sealed_name}"),
    },
    {"method": "POST", "url": "{project}cgi", "body": "{scheduler_request}"},
    *(
        {"method": "GET", "url": "{batch}" + page, "headers": {"Authorization": "Bearer {reader}"}}
        for page in ("api/batch", "api/jobs/0", "api/jobs?state=done&first=0")
    ),
]


def main() -> None:
    """Write all of it."""
    labs.prepare_environment()
    log = WORK / "log of files"
    routes = json.loads((WORK / "routes.json").read_text())
    routes |= {"lab_files": unfinished_lab(log), "served_files": served_project()}
    labs.write(WORK / "routes.json", routes)
    door = json.loads((WORK / "door.json").read_text())
    door["batches"]["files"] = labs.read_log(log)
    labs.write(WORK / "door.json", door)


def unfinished_lab(log: Path) -> list[dict[str, Any]]:
    """Leave a lab whose jobs are handled, undelivered, running or queued; return its answers."""
    lab = PLACE / "lab"
    job = program(PLACE / "job")
    with running_lab(lab) as computer:
        key = python(*PYBOINC, "lab", "invite", lab, "ada").partition(" join ")[2].split()[1]
        python(*PYBOINC, "join", computer.lab.url, key)
        os.environ["RELEASED_DOOR_LOG"] = str(log)
        with running(*MASTER, labs.NO_DEADLINE, directory=job, stop=signal.SIGINT):
            wait_until(lambda: any(each["path"].endswith("/news") for each in labs.read_log(log)))
        python(*PYBOINC, "status", job, status=3)
        del os.environ["RELEASED_DOOR_LOG"]  # the test repeats these requests without computers

        with running(*MASTER, directory=job, stop=signal.SIGKILL):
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

    # The requests change the lab, so a copy answers them.
    with running_lab(shutil.copytree(lab, WORK / "copy of lab_files", symlinks=True)):
        values = file_values(client, computer.works_for, key)
        wait_until(lambda: send("GET", values["batch"], {}).status != 503)
        return labs.with_answers(FILE_REQUESTS, values)


def served_project() -> list[dict[str, Any]]:
    """Return the answers of a served project that has one finished job."""
    place = Workdir(WORK / "served_files")
    job = program(place.path)
    with running("app_master.py", "--serve=127.0.0.1:0", "--quiet", directory=job) as master:
        address = address_of(place, master)
        client = FakeClient(address.keys[0], address.post, cpus=4)
        wait_until(lambda: client.ask() and client.tasks)
        finish_one(client)
        wait_until(lambda: client.ask() and client.tasks and list(job.glob("*/1_0.out")))
        values = file_values(client, address.url, client.key)
        return labs.with_answers(FILE_REQUESTS, values)


def program(path: Path) -> Path:
    shutil.copytree(HERE / "programs/lab_files", path, dirs_exist_ok=True)
    return path


def output_of(task: Task) -> bytes:
    """Return what the slave would make of the large file of *task*."""
    (url,) = (url for url in task.files.values() if "pyb_large_" in url)
    table = send("GET", url, {}).body.upper()
    return output_with({"table.csv": table}, codec.encode(task.sequence))


def finish_one(client: FakeClient) -> None:
    """Compute and report the client's first job."""
    task = next(iter(client.tasks.values()))
    client.finish(task.name, output_of(task), elapsed=3600.0)
    client.ask(seconds=0.0)


if __name__ == "__main__":
    main()
