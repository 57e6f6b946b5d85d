"""Measures how many rows MariaDB examines for each of PyBOINC's SQL statements.

:func:`measure_costs` runs a batch from start to end on a project whose database has a *history* of
old rows.  It also runs every command and the policy daemon on that batch.  A statement is
identified by its *site*, the source line that executes it.  The *actor* is the program that
executes it, such as "master" or "status".
"""

from __future__ import annotations

import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import pytest
from runs.cli_apps import run_cli
from servers.contract import BoincHarness

from boinc_project.history import History
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from pyboinc import codec
from pyboinc.backends.boinc import batch_table, database
from pyboinc.backends.boinc.checks import diagnoses
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.policy_daemon import PolicyDaemon
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.scheduling import queue_window
from pyboinc.backends.boinc.scheduling.stuck_jobs import StuckJobs, read_waiting_results
from pyboinc.backends.boinc.setup.account import CreateAccount, own_computers_key
from pyboinc.lab.server.real_project import RealProject
from pyboinc.shipping.app_versions import AppVersion, version_xml, write_version

# Rows that an index condition rejects are counted separately from those that are read.
_COUNTERS = """
    show session status where variable_name like 'Handler_read%'
    or variable_name='Handler_icp_attempts'"""


class Site(NamedTuple):
    """Where in PyBOINC's source a statement is run."""

    file: str
    line: int


class Meter:
    """Records how many rows each execution of a statement examines, by actor and site."""

    def __init__(self) -> None:
        self.rows: dict[tuple[str, Site], list[int]] = defaultdict(list)
        self._actor = ""
        self._lock = threading.Lock()

    def install(self, patch: pytest.MonkeyPatch) -> None:
        run_once = Database._run_once

        def measured(connection: Database, query: str, values: object) -> Any:
            def count() -> int:
                return sum(int(value) for _, value in run_once(connection, _COUNTERS, ()))

            first = count()
            second = count()  # counting reads some rows itself
            rows = run_once(connection, query, values)
            examined = count() - second - (second - first)
            with self._lock:
                self.rows[self._actor, _calling_site()].append(examined)
            return rows

        patch.setattr(Database, "_run_once", measured)

    @contextmanager
    def actor(self, name: str) -> Iterator[None]:
        """Attribute the statements that are executed in this block to the actor *name*."""
        outer = self._actor
        self._actor = name
        yield
        self._actor = outer

    def most_by_statement(self) -> dict[tuple[str, Site], int]:
        """Return the largest number of rows that each statement examined in one execution."""
        return {key: max(counts) for key, counts in self.rows.items()}

    def most_by_actor(self) -> dict[str, int]:
        """Return the sum of :meth:`most_by_statement` for each actor."""
        totals: dict[str, int] = defaultdict(int)
        for (actor, _), rows in self.most_by_statement().items():
            totals[actor] += rows
        return dict(totals)


def _calling_site() -> Site:
    frame: FrameType | None = sys._getframe()
    while frame is not None and (
        frame.f_code.co_filename in (__file__, database.__file__) or frame.f_code.co_name == "_ask"
    ):
        frame = frame.f_back
    assert frame is not None
    return Site(frame.f_code.co_filename, frame.f_lineno)


def add_history(project: StandIn, size: int) -> None:
    """Add *size* rows of each kind that PyBOINC should not read: hosts, old jobs, and so on."""
    with closing(project.connect()) as connection:
        history = History(connection)
        history.add_hosts(size)
        history.add_messages(size)
        history.add_batches("pyboinc", size)
        history.add_jobs("pyboinc", size)
        for state in ("finished", "running", "unsent"):
            history.add_jobs("other", size, state, priority=-1)


def measure_costs(path: Path, history_size: int, job_count: int) -> Meter:
    """Measure a batch of *job_count* jobs (at least 8) on a project with *history_size* rows."""
    meter = Meter()
    with pytest.MonkeyPatch.context() as patch:
        shorten_pauses(patch.setattr)
        patch.setattr(diagnoses, "REPORT_AFTER_SECONDS", 0.0)
        patch.setattr(diagnoses, "_MAX_BUSY_SHARE", 1e9)
        patch.setattr(database, "DIAGNOSIS_SECONDS", 60.0)
        try:
            with closing(BoincHarness(path / "job", max_errors=8)) as harness:
                _prepare(harness, history_size)
                meter.install(patch)
                with meter.actor("master"):
                    _BatchLifecycle(harness, meter).run(job_count)
        finally:
            StandIn.close_all()
    return meter


def _prepare(harness: BoincHarness, history_size: int) -> None:
    version = AppVersion("pyboinc", "1.0", "x86_64-pc-linux-gnu", _public_key(harness))
    files = {version.name: b"", "version.xml": version_xml(version, version.name)}
    write_version(version, harness.path.parent / "built", files)
    harness.project.set_up(apps=harness.path.parent / "built", validator="bitwise")
    add_history(harness.project, history_size)
    harness.directory.run_record.project = {"project_dir": str(harness.project.root)}
    harness.world.compute = lambda data: codec.encode(1)


def _public_key(harness: BoincHarness) -> str:
    return (harness.project.pyboinc_folder / "public_key").read_text()


class _BatchLifecycle:
    """Takes a batch through enough situations that every SQL statement in PyBOINC is executed."""

    def __init__(self, harness: BoincHarness, meter: Meter) -> None:
        self._harness = harness
        self._meter = meter
        self._execute = harness.project.execute
        self._project = Project(harness.project.root, "pyboinc")

    def run(self, job_count: int) -> None:
        harness = self._harness
        harness.call(*range(job_count))
        harness.open().check_settings()
        harness.submit()
        harness.world.daemons()
        self._execute("update result set create_time=create_time-1000 where appid=1")
        self._wait()
        self._run_commands("doctor")
        self._execute("update host set rpc_time=0 where id>2")
        self._run_some_jobs()
        self._wait()
        self._run_daemon()
        self._query_jobs()
        self._run_commands("status", "errors")
        self._change_limits()
        self._hold_a_job()
        self._add_a_gpu_job()
        self._end()

    def _wait(self) -> None:
        """Let the master scan its jobs, and finish a diagnosis of why they wait."""
        backend: Any = self._harness.backend
        for _ in range(2):
            backend._session.watcher.scan_soon()
            while not backend._session.watcher.has_counted_all:
                backend.wait(0.0)
            if thread := backend._session.diagnoses._thread:
                thread.join()

    def _send(self, job: int, instance: int, host: int) -> None:
        self._execute(
            "update result set server_state=4, hostid=%s, sent_time=unix_timestamp()-9999, "
            "report_deadline=unix_timestamp()+9999 where name=%s",
            host,
            f"pyb_{self._harness.job_name(job)}_{instance}",
        )

    def _report(self, job: int, instance: int, fate: str) -> None:
        self._harness.world.report_late(f"pyb_{self._harness.job_name(job)}", instance, fate)
        self._harness.world.daemons()

    def _run_some_jobs(self) -> None:
        """Job 0 succeeds, job 1 is overdue, job 2 fails twice, and job 3 lacks an output."""
        self._send(0, 0, host=1)
        self._report(0, 0, "run")
        self._send(1, 0, host=1)
        for instance in range(2):
            self._send(2, instance, host=instance + 1)
            self._report(2, instance, "error")
        self._send(3, 0, host=2)
        self._execute(
            "update result r join workunit w on w.id=r.workunitid set r.server_state=5, "
            "r.outcome=1, w.min_quorum=2 where w.name=%s",
            f"pyb_{self._harness.job_name(3)}",
        )

    def _run_daemon(self) -> None:
        with self._meter.actor("daemon"), closing(Database(self._project.login)) as connection:
            daemon = PolicyDaemon(self._project, connection)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(queue_window, "WINDOW_SIZE", 2)
                daemon.review(time.time())
            daemon.remove_windows()
            # Backups are planned only while no job of any app waits.
            self._execute("update result set server_state=5, outcome=5 where server_state=2")
            for _ in range(2):
                daemon.review(time.time())
                self._harness.world.daemons()
            self._execute("update result set server_state=2 where outcome=5 and appid<>1")
            self._park_and_retire(StuckJobs(self._project, connection, app_id=1))

    def _park_and_retire(self, stuck_jobs: Any) -> None:
        waiting = read_waiting_results(stuck_jobs._database, app_id=1)
        stuck_jobs._park_only(waiting, [result.id for result in waiting])
        parked = read_waiting_results(stuck_jobs._database, app_id=1)
        stuck_jobs._park_only(parked, [])
        stuck_jobs._retire(parked)

    def _query_jobs(self) -> None:
        backend = self._harness.backend
        backend.describe(self._harness.job_name(2))
        backend.attempt_rows(2, 3)
        backend.host_cores(since=0.0)
        backend.platforms()
        (self._harness.directory.new / f"{self._harness.job_name(0)}.out").unlink()
        backend.reissue([0], unless_there=True)
        backend.withdraw([4])
        backend.reissue([4])
        with self._meter.actor("lab"):
            CreateAccount(self._project).do(self._project.root)
            own_computers_key(self._project)
            lab = RealProject(self._project.root, "ada@example.org", self._harness.project.key)
            lab.account(self._harness.path)
            lab.capabilities(self._harness.path)

    def _run_commands(self, *names: str) -> None:
        for name in names:
            flags = ("--project", self._project.root) if name == "doctor" else ()
            with self._meter.actor(name):
                result = run_cli(name, self._harness.path, *flags)
            assert isinstance(result.exception, SystemExit | None), result.exception

    def _change_limits(self) -> None:
        self._harness.directory.run_record.limits["max_errors"] = 9
        self._harness.backend.close()
        self._harness.open()
        self._harness.submit()
        backend: Any = self._harness.backend
        backend._session.batch.has_quorum()
        batch_table.was_deleted(backend._database, 0)

    def _hold_a_job(self) -> None:
        harness = self._harness
        (harness.path / "needy.py").write_text("import polars\n")
        harness.call(1, slave="needy.py")
        harness.submit()
        harness.world.daemons()
        self._execute("update result set xml_doc_out='x' where name like 'pyb_trial%%'")
        self._wait()

    def _add_a_gpu_job(self) -> None:
        harness = self._harness
        with self._meter.actor("setup"):
            harness.project.set_up(gpu=True)
        harness.call(1, gpus=1)
        harness.submit()
        harness.world.daemons()
        self._execute("update result set create_time=create_time-1000 where name like 'pyb%%'")
        self._execute("update host set serialnum='[CUDA|T4|1|8192MB]', rpc_time=unix_timestamp()")
        with self._meter.actor("status"), closing(Database(self._project.login)) as connection:
            backend: Any = harness.backend
            backend._session.diagnoses._find_reasons(connection)

    def _end(self) -> None:
        harness = self._harness
        self._execute(
            "update workunit set error_mask=16 where name=%s", f"pyb_{harness.job_name(5)}"
        )
        backend: Any = harness.backend
        backend._session.batch.finish_cancellations()
        harness.backend.close()
        harness.directory.close()
        self._run_commands("cancel")
        with self._meter.actor("setup"):
            (
                harness.project.pyboinc_folder / "batches" / harness.job_name(0).partition("_")[0]
            ).unlink()
            assert run_cli("setup", self._project.root, "--cores", "2", "--dry-run").exit_code == 0
            assert run_cli("setup", self._project.root, "--remove", "--yes").exit_code == 0
