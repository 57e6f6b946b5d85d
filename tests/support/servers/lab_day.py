"""A day in a lab with simulated computers, for the screenshots of its dashboard."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import closing
from importlib.resources import files
from pathlib import Path
from unittest.mock import Mock

import pytest
from job_hosts.fake_client import FakeClient

from pyboinc.lab.server import lab_batch
from pyboinc.lab.server.members.access_keys import AccessKeys, KeyOwner
from pyboinc.lab.server.monitoring import overview
from pyboinc.lab.server.monitoring.dashboard import dashboard
from servers.lab_bench import LabBench
from servers.served_masters import square

_STEP = 30  # seconds
_COMPUTERS = {"darwin": 8, "franklin": 8, "library": 4, "noether": 16, "reception": 4, "turing": 4}
_PROGRAMS = {  # by the hour at which they begin: person, program, folder, jobs, seconds a job
    1: ("ann", "fit.py", "pilot", 300, 1200),
    6: ("bob", "anneal.py", "lattice", 1100, 1500),
    11: ("chen", "sweep.py", "coarse", 2000, 900),
    16: ("ann", "fit.py", "bootstrap", 1200, 600),
}
_UPTIME = (
    "<time_stats><total_duration>{}</total_duration>"
    "<total_active_duration>{}</total_active_duration></time_stats>"
)


def dashboard_after_a_day(directory: Path) -> Path:
    """Write the administrator's page into *directory*, and return its path."""
    with pytest.MonkeyPatch.context() as patch, closing(LabBench(directory, patch)) as bench:
        patch.setattr(lab_batch, "time", Mock(monotonic=lambda: bench.now))
        _run_day(bench)
        status = bench.status()
    static = files("pyboinc.server.web") / "static"
    style = "".join((static / name).read_text() for name in ("page.css", "lab.css"))
    (directory / "page.css").write_text(style)
    body = dashboard(status, KeyOwner("", is_administrator=True))
    page = directory / "index.html"
    page.write_text(overview._PAGE.format(refresh="", path="", summary=status.summary, body=body))
    return page


def _run_day(bench: LabBench) -> None:
    clients = [bench.client(domain_name=name, cpus=n, share=0.5) for name, n in _COMPUTERS.items()]
    seconds = {}
    left = {}
    active = Counter()
    draw = random.Random(1)
    for now in range(0, 24 * 3600, _STEP):
        hour = now / 3600
        if hour in _PROGRAMS:
            person, program, folder, jobs, job_seconds = _PROGRAMS[hour]
            AccessKeys(bench.path).invite(person)
            batch = bench.submit(person, jobs, max_errors=1)
            batch.metadata |= {"program": program, "folder": folder}
            seconds[batch.name] = job_seconds
        if hour == 15:
            bench.administer("cancel", "chen/")
        for client in clients:
            name = client.domain_name
            if name == "library" and hour > 20.5:
                continue
            is_in_use = name in ("reception", "noether") and 7 < hour < 10
            if not (is_in_use or (name == "reception" and hour > 22)):
                active[name] += _STEP
                for task in list(client.tasks)[: client.cpus]:
                    length = seconds[task.rsplit("_", 3)[0]]
                    left[task] = left.get(task, length * draw.uniform(0.7, 1.3)) - _STEP
                    if left[task] <= 0:
                        _end(client, task, length)
            client.more = _UPTIME.format(now + _STEP, active[name])
            client.ask()
        bench.wait(_STEP)


def _end(client: FakeClient, task: str, seconds: float) -> None:
    if client.tasks[task].sequence % 97 == 96:
        client.fail(task)
    else:
        client.finish(task, square(0), seconds)
