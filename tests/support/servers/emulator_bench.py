"""An emulator that a test drives step by step, without workers."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from pyboinc import codec
from pyboinc.config.limits import Limits
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.jobs.project import Report
from pyboinc.server.batch import reruns
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.batch.uploads import Uploads
from pyboinc.server.batch_database.records import InstanceExecution, StoredJob
from pyboinc.server.batch_database.store import Store
from pyboinc.shipping.validation.output_rules import OutputValidator, UserRules
from pyboinc.shipping.validation.user_classes import UserClasses

MAX_OUTPUT = 10_000


class Bench:
    """An emulator's database and files, with methods that play the part of hosts."""

    def __init__(self, path: Path) -> None:
        self.path = path
        for name in ("new", "old", "slot"):
            (path / name).mkdir(exist_ok=True)
        self.open()

    def open(self) -> None:
        """Open the project, as a starting server does."""
        uploads = Uploads(self.path / "upload", self.path / "new", self.path / "old")
        rules = OutputValidator(UserClasses(self.path), MAX_OUTPUT, UserRules())
        self.jobs = BatchJobs(1, Store(self.path / "db"), uploads, rules, MAX_OUTPUT)

    def reopen(self) -> Any:
        """Lose everything that was not committed and start again; return what was running."""
        self.jobs.store.close()
        self.open()
        reruns.recover(self.jobs)
        return self.jobs.results_in_progress()

    def create(self, number: int = 1, first: int = 0, **limits: Any) -> None:
        """Make the workunits *first* <= sequence < *number* and commit them."""
        for n in range(first, number):
            call = SpooledCall(n, "s.py", "ab", 1, {}, 0, 0, "0")
            self.jobs.create_job(call, Limits(**limits))
        self.jobs.commit()

    def send(self, host: str = "host-1") -> tuple[StoredJob, int]:
        """Send the next unsent result to a host."""
        taken = self.jobs.unsent.take()
        assert taken is not None
        rows, result = taken
        self.jobs.send(rows, result.instance, host, InstanceExecution(slot=0))
        return rows, result.instance

    def answer(self, rows: StoredJob, instance: int, value: Any) -> None:
        """Report *value* as an instance's output.  It is encoded unless it is already bytes."""
        data = value if isinstance(value, bytes) else codec.encode(value)
        (self.path / "slot/out").write_bytes(data)
        output = self.jobs.upload(str(self.path / "slot"), f"{rows.workunit.name}_{instance}")
        self.jobs.report(rows.workunit.id, Report.success(instance, output))

    def fail(self, rows: StoredJob, instance: int) -> None:
        """Let a host report an error."""
        self.jobs.report(rows.workunit.id, Report.error(instance, 1))

    def do(self, *values: Any) -> None:
        """For each value, send the next instance and report that value; then commit."""
        for number, value in enumerate(values):
            self.answer(*self.send(f"host-{number}"), value)
        self.jobs.commit()

    def names(self, directory: str) -> list[str]:
        return sorted(os.listdir(self.path / directory))

    def tally(self) -> tuple[int, int, int, int]:
        """Return the numbers of all jobs, done jobs, failed jobs and retries."""
        tally = self.jobs.tally
        return tally.total, tally.done, tally.failed, tally.retries
