"""Imitates the daemons of a stand-in BOINC project, and the volunteers who run its jobs.

:mod:`pyboinc.jobs.project` decides how the database rows change.  This module reads and writes
those rows, uploads and deletes files, runs the assimilator's script, and runs slaves in slots that
look like those of BOINC's client.  :meth:`World.step` gives every daemon and volunteer one turn.

As in BOINC's tables, a *workunit* is a job, and a *result* is one of its instances.  The *fate* of
an instance is what its host does with it; see :data:`Fate`.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from hashlib import md5
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pymysql
from launching import starter
from launching.forks import HOOKS

from boinc_project.place import FANOUT, StandIn, input_files
from boinc_project.project_directory import start_project
from boinc_project.schema import NEVER, RESULT
from boinc_project.tools import hierarchy, read_config
from pyboinc.jobs import project as rules
from pyboinc.jobs.project import (
    ClientState,
    Daemon,
    ErrorMask,
    Outcome,
    Report,
    Result,
    ServerState,
    Workunit,
)
from pyboinc.slave import TRICKLE_UP
from pyboinc.slave.needed_programs import missing_line

PROJECT = "projects/127.0.0.1_test"
"""Where a client keeps a project's files, relative to the client's data directory."""

HOST_NAMES = ("ada", "bob", "cyd", "dan", "eve", "fay", "gus", "hal", "ivy", "jon", "kim", "leo")
DAEMONS = (Daemon.TRANSITIONER, Daemon.VALIDATOR)

_WORKUNIT_COLUMNS = (
    "id, name, batch, priority, delay_bound, min_quorum, target_nresults, max_error_results, "
    "max_total_results, max_success_results, need_validate, canonical_resultid, transition_time, "
    "error_mask, assimilate_state, file_delete_state, xml_doc"
)
_RESULT_COLUMNS = (
    "id, name, server_state, outcome, client_state, validate_state, exit_status, hostid, "
    "sent_time, report_deadline, received_time, file_delete_state, random"
)
_IS_DUE_SQL = (
    "transition_time<=%s or need_validate<>0 or assimilate_state=1 or file_delete_state=1 or id in "
    "(select workunitid from result where file_delete_state=1)"
)
CLIENT_REPORT = (
    "<core_client_version>7.20.5</core_client_version>\n<![CDATA[\n<message>\n{message}</message>\n"
    "<stderr_txt>\n{stderr}</stderr_txt>\n]]>\n"
)


@dataclass
class Rows:
    """A workunit and its results as in :mod:`pyboinc.jobs.project`, with database details.

    *xml* is the workunit's ``xml_doc``.  *ids* and *random* map each instance number to the ID of
    its row, and to the random number in its output's file name.
    """

    workunit: Workunit
    results: tuple[Result, ...]
    xml: str
    ids: dict[int, int] = field(default_factory=dict)
    random: dict[int, int] = field(default_factory=dict)


Fate = Callable[[str], str]
"""A function that takes an instance's name, and returns what its host does with it.

"run" runs the slave.  "error" reports a traceback, and "crash" a fatal signal.  "garbage" uploads
an unreadable output.  "vanish" reports nothing, unless the test calls :meth:`World.report_late`.
"""


class Feeder:
    """Imitates BOINC's feeder, which offers 100 results to hosts, and obeys its config.xml flags.

    Like the original, it fetches 200 rows at a time, and uses them up before it queries again.  For
    ``--purge_stale`` it counts passes instead of minutes: a result is stale if it was already on
    offer in the previous pass.
    """

    SLOTS = 100

    def __init__(self, world: World) -> None:
        self._world = world
        self._offered: list[tuple[int, int]] = []
        self._candidates: list[tuple[int, int]] = []

    def offered(self) -> list[tuple[int, int]]:
        """Return the results that hosts may get now, as (result ID, workunit ID)."""
        try:
            config = (self._world.project.root / "config.xml").read_text()
        except FileNotFoundError:  # a test has moved the project away temporarily
            return []
        stale = {*self._offered} if "--purge_stale" in config else set()
        still_unsent = {*self._unsent(1_000_000, "id")}
        self._offered = [row for row in self._offered if row in still_unsent and row not in stale]
        for _ in range(2):
            while self._candidates and len(self._offered) < self.SLOTS:
                row = self._candidates.pop(0)
                if row in still_unsent and row not in self._offered:
                    self._offered.append(row)
            if len(self._offered) < self.SLOTS:
                order = "random" if "--random_order" in config else "priority desc, r.workunitid"
                self._candidates = self._unsent(2 * self.SLOTS, order)
        return self._offered

    def _unsent(self, number: int, order: str) -> list[tuple[int, int]]:
        # The ID breaks ties, whose order would depend on the database's query plan.
        return [
            (int(result), int(workunit))
            for result, workunit in self._world._select(
                "select r.id, r.workunitid from result r join workunit w on w.id=r.workunitid "
                "where r.server_state=2 and w.error_mask=0 "
                f"order by r.{order}, r.id limit {number}"
            )
        ]


class World:
    """The project's daemons and hosts.  Call :meth:`step` repeatedly, or :meth:`start` a thread."""

    def __init__(
        self, project: StandIn, fate: Fate = lambda name: "run", hosts: int = len(HOST_NAMES)
    ) -> None:
        self.project = project
        start_project(project.root)
        self.fate = fate
        self.compute: Callable[[bytes], bytes] | None = None
        """If set, this replaces the slave: it maps an encoded input to an output, or raises."""
        self.assimilator_stop_reason = ""
        """Why the assimilator has stopped; it runs only while this is empty."""
        self.accepts_outputs = True
        """If false, the validator rejects every output."""
        self.is_before_2024 = False
        """Whether the assimilator gets only the ID of a failed workunit, as before 2024."""
        self.gzip = False
        self._database: pymysql.Connection[Any] = project.connect()
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None
        self.failure: BaseException | None = None
        self._sent_counts: Counter[int] = Counter()
        self._feeder = Feeder(self)
        for name in HOST_NAMES[:hosts]:
            query = """insert into host (userid, rpc_time, domain_name, os_name)
                values (3, %s, %s, 'Linux Debian')"""
            self._execute(query, int(time.time()), f"{name}.example.org")
        self.hosts = [number for (number,) in self._select("select id from host order by id")]

    # Running.

    @contextmanager
    def at_work(self) -> Iterator[None]:
        """Run the daemons and hosts in a thread for the duration of the block."""
        self.start()
        try:
            yield
        finally:
            self.stop()

    def start(self) -> None:
        """Run the daemons and hosts in a thread, until :meth:`stop` is called."""
        assert self._thread is None
        self._stop.clear()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            while not self._stop.is_set():
                if not self.step():
                    self._stop.wait(0.02)
        except BaseException as error:  # noqa: BLE001  # stop() raises it
            self.failure = error
            traceback.print_exc()

    def stop(self) -> None:
        """Stop the thread, and re-raise any exception that occurred in it."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        self.check()

    def check(self) -> None:
        """Re-raise the exception that ended the thread, if any."""
        if self.failure is not None:
            raise self.failure

    def close(self) -> None:
        """Stop the thread, and close the database connection."""
        self.stop()
        self._database.close()

    def step(self) -> bool:
        """Give every daemon and host one turn; return whether anything changed."""
        daemons = self.daemons()
        return self.volunteers() or daemons

    def settle(self) -> None:
        """Call :meth:`step` until nothing changes any more."""
        while self.step():
            pass

    # The daemons.

    def daemons(self) -> bool:
        """Run each daemon once on the workunits that are due; return whether anything changed."""
        due = self._select(
            f"select id from workunit where {_IS_DUE_SQL} order by id", int(time.time())
        )
        changed = False
        for (workunit_id,) in due:
            changed = self._write_final_state(self._load(workunit_id)) or changed
        return changed

    def _write_final_state(self, rows: Rows) -> bool:
        before = rows.workunit, rows.results
        settled = rules.settle(
            rows.workunit,
            rows.results,
            int(time.time()),
            order=DAEMONS,
            valid=self._is_valid,
            same=self._agree,
        )
        self._write(rows, settled.workunit, settled.results)
        if rows.workunit.assimilate_state == 1 and not self.assimilator_stop_reason:
            self._assimilate(rows)
        workunit, results = rules.delete_files(rows.workunit, rows.results)
        if workunit is not rows.workunit or results != rows.results:
            self._delete_files(rows, workunit, results)
            self._write(rows, workunit, results)
        return (rows.workunit, rows.results) != before

    def _is_valid(self, output: Any) -> bool:
        if not self.accepts_outputs or output is None:
            return False
        return self.project.validator != "script" or self._script_accepts(
            "pyboinc_validate", output
        )

    def _agree(self, first: Any, second: Any) -> bool:
        """Return whether the project's validator considers two outputs equal."""
        if self.project.validator == "script":
            return self._script_accepts("pyboinc_compare", first, second)
        are_identical = Path(first).read_bytes() == Path(second).read_bytes()
        return self.project.validator == "trivial" or are_identical

    def _script_accepts(self, script: str, *outputs: str) -> bool:
        command = [f"../bin/{script}", *outputs]
        return (
            subprocess.run(command, cwd=self.project.daemon_directory, check=False).returncode == 0
        )

    def _assimilate(self, rows: Rows) -> None:
        """Run the assimilator's script, and mark the workunit as assimilated if it succeeds.

        If the script fails, the assimilator stops, as BOINC's does.
        """
        workunit = rows.workunit
        if workunit.canonical_instance is None:
            mask = int(workunit.error_mask)
            arguments = ["--error", mask, workunit.name, workunit.id, workunit.batch]
            if self.is_before_2024:
                arguments = ["--error", mask, workunit.id]
        else:
            arguments = [workunit.id, self._upload_path(rows, workunit.canonical_instance)]
        process = subprocess.run(
            ["../bin/pyboinc_assimilate", *map(str, arguments)],
            cwd=self.project.daemon_directory,
            capture_output=True,
            text=True,
            check=False,
        )
        if process.returncode:
            self.assimilator_stop_reason = (
                f"handler error {process.returncode}; exiting: {process.stderr}"
            )
            return
        after, _ = rules.assimilate(workunit, rows.results, int(time.time()))
        self._write(rows, after, rows.results)

    def purge(self) -> None:
        """Delete the rows of jobs whose files are deleted, like `db_purge` without ``--batch``."""
        done = "select id from workunit where file_delete_state=2"
        self._execute(f"delete from result where workunitid in ({done})")
        self._execute("delete from workunit where file_delete_state=2")

    def _delete_files(self, rows: Rows, workunit: Workunit, results: Iterable[Result]) -> None:
        for result in results:
            if result.file_delete_state == 2:
                Path(self._upload_path(rows, result.instance)).unlink(missing_ok=True)
        if workunit.file_delete_state == 2 and rows.workunit.file_delete_state != 2:
            for name, keep in input_files(rows.xml):
                for path in [self.download(name), self.download(f"{name}.md5", name)]:
                    if not keep:
                        path.unlink(missing_ok=True)

    def download(self, file: str, name: str = "") -> Path:
        """Return the download path of *file*; with *name*, in the subdirectory of that file."""
        root = str(self.project.root / "download")
        return Path(hierarchy(root, FANOUT, name or file)).with_name(file)

    def _upload_path(self, rows: Rows, instance: int) -> str:
        name = f"{rows.workunit.name}_{instance}_r{rows.random[instance]}_0"
        return hierarchy(str(self.project.root / "upload"), FANOUT, name)

    # Volunteers.

    def volunteers(self) -> bool:
        """Have hosts take, run and report the offered instances; return whether any was sent."""
        unsent = self._feeder.offered()
        was_any_sent = False
        for result_id, workunit in unsent:
            rows = self._load(workunit)
            instance = next(index for index, row_id in rows.ids.items() if row_id == result_id)
            row = next(result for result in rows.results if result.instance == instance)
            if row.server_state == ServerState.UNSENT:  # it may have been cancelled just now
                host = self._host_for(rows)
                if host is not None:
                    self._send_to_host(rows, instance, host)
                    was_any_sent = True
        return was_any_sent

    def _host_for(self, rows: Rows) -> int | None:
        """Return the host to which the scheduler sends an instance, or None if no host may get it.

        Unless config.xml forbids it, a host that has had the job before is preferred, as was
        observed on a real server.
        """
        config = read_config(self.project.root)
        quota = int(config["daily_result_quota"])
        offset = rows.workunit.id % len(self.hosts)
        eligible = [
            host
            for host in self.hosts[offset:] + self.hosts[:offset]
            if self._sent_counts[host] < quota
        ]
        earlier_hosts = {int(result.host) for result in rows.results if result.host}
        if config.get("one_result_per_host_per_wu") == "1":
            eligible = [host for host in eligible if host not in earlier_hosts]
        else:
            eligible.sort(key=lambda host: host not in earlier_hosts)
        return eligible[0] if eligible else None

    def _send_to_host(self, rows: Rows, instance: int, host: int) -> None:
        now = int(time.time())
        self._sent_counts[host] += 1
        # Many tests register no app version, so hosts count as having their own build of app 1.
        # The app version ID 1000002 denotes such a build.
        self._execute("insert ignore into host_app_version values (0, %s, 1000002)", host)
        sent = rules.send(rows.workunit, rows.results, instance, str(host), now)
        self._write(rows, *sent)
        fate = self.fate(f"{rows.workunit.name}_{instance}")
        if fate != "vanish":
            self.report(rows, instance, fate)

    def report(self, rows: Rows, instance: int, fate: str) -> None:
        """Have a host finish *instance* according to *fate*, and report it to the project."""
        if fate == "run":
            report, stderr = self._run_instance(rows, instance)
        elif fate == "garbage":
            self._put_output(rows, instance, b"no pickle at all")
            report = Report.success(instance, b"garbage")
            stderr = ""
        elif fate == "memory limit":
            report = Report.success(instance, None)
            stderr = _client_report(0, "memory limit 1 MB reached\npyboinc: exit status 198\n")
        elif fate == "lacks xtb":
            report = Report.success(instance, None)
            stderr = _client_report(0, f"{missing_line(['xtb'])}\n")
        elif fate == "disk limit":
            report = Report.error(instance, 196)
            stderr = CLIENT_REPORT.format(message="Disk usage limit exceeded", stderr="")
        elif fate == "crash":
            report = Report.error(instance, 11)
            stderr = CLIENT_REPORT.format(message="process got signal 11", stderr="")
        else:
            report = Report.error(instance, 1)
            stderr = _client_report(1, "Traceback (most recent call last):\nOSError: no luck\n")
        # The rows may have changed while the job was running.
        rows = self._load(rows.workunit.id)
        reported = rules.report(rows.workunit, rows.results, report, int(time.time()))
        # BOINC stores a report atomically.  So write the details first, and then the outcome.
        self._execute(
            "update result set stderr_out=%s, xml_doc_out=%s, elapsed_time=1.5, cpu_time=1.25 "
            "where id=%s",
            stderr,
            "" if report.output is None else "<file_info>",
            rows.ids[instance],
        )
        self._write(rows, reported.workunit, reported.results)

    def _run_instance(self, rows: Rows, instance: int) -> tuple[Report, str]:
        """Run a slave in a slot, as a client would; return its report and its stderr."""
        if self.compute is not None:
            return self._compute(rows, instance)
        slot = self._create_slot(rows, instance)
        status, stderr = run_slave(slot, self.project.pyboinc_folder / "public_key")
        self._forward_trickle(slot, rows, instance)
        finished = (slot / "boinc_finish_called").exists()
        output = Path(self._upload_path(rows, instance))
        uploaded = slot.parents[1] / PROJECT / output.name
        if status == 0 and finished and uploaded.exists():
            self._put_output(rows, instance, uploaded.read_bytes())
            return Report.success(instance, b"output"), _client_report(0, stderr)
        ((output_template,),) = self._select(
            "select xml_doc_in from result where id=%s", rows.ids[instance]
        )
        if status == 0 and finished and b"<optional/>" in output_template:
            return Report.success(instance, None), _client_report(0, stderr)
        state = ClientState.COMPUTE_ERROR if status else ClientState.UPLOAD_FAILED
        return Report.error(instance, status, state), _client_report(status, stderr)

    def _forward_trickle(self, slot: Path, rows: Rows, instance: int) -> None:
        """Store the slave's trickle message, if any, as BOINC's scheduler does."""
        if (slot / TRICKLE_UP).exists():
            now = int(time.time())
            text = (slot / TRICKLE_UP).read_text().partition("</variety>\n")[2]
            name = f"{rows.workunit.name}_{instance}"
            xml = f"<result_name>{name}</result_name>\n<time>{now}</time>\n{text}\n"
            self._execute("insert into msg_from_host values (0, %s, 1, 'pyboinc', 0, %s)", now, xml)

    def _compute(self, rows: Rows, instance: int) -> tuple[Report, str]:
        assert self.compute is not None
        name = input_files(rows.xml)[1][0]
        try:
            output = self.compute(self.download(name).read_bytes())
        except FileNotFoundError:
            return Report.error(instance, -186, ClientState.FILES_DOWNLOADING), ""
        except Exception as error:  # noqa: BLE001  # any exception fails the instance
            return Report.error(instance, 1), _client_report(
                1, f"{type(error).__name__}: {error}\n"
            )
        self._put_output(rows, instance, output)
        return Report.success(instance, b"output"), _client_report(0, "")

    def _put_output(self, rows: Rows, instance: int, data: bytes) -> None:
        path = Path(self._upload_path(rows, instance))
        path.parent.mkdir(exist_ok=True)
        if self.gzip:
            import gzip

            data = gzip.compress(data)
        path.write_bytes(data)
        path.chmod(0o644)  # as the web server would, whatever the test's umask is

    def _create_slot(self, rows: Rows, instance: int) -> Path:
        """Create a slot, with BOINC's XML "soft links" to files in the client's project folder."""
        client = Path(tempfile.mkdtemp(prefix="client-", dir=self.project.root))
        slot = client / "slots/0"
        files = client / PROJECT
        slot.mkdir(parents=True)
        files.mkdir(parents=True)
        output = Path(self._upload_path(rows, instance)).name
        links = {"out": output}
        open_names = re.findall("<open_name>(.*?)</open_name>", rows.xml)
        for open_name, (name, _) in zip(open_names, input_files(rows.xml), strict=True):
            (files / name).write_bytes(self.download(name).read_bytes())
            links[open_name] = name
        for open_name, name in links.items():
            (slot / open_name).write_text(f"<soft_link>../../{PROJECT}/{name}</soft_link>\n")
        (slot / "init_data.xml").write_text(
            f"<app_init_data>\n<result_name>{rows.workunit.name}_{instance}</result_name>\n"
            f"<ncpus>{self._reserved_cores()}</ncpus>\n"
            "<wu_cpu_time>0.0</wu_cpu_time>\n</app_init_data>\n"
        )
        return slot

    def _reserved_cores(self) -> int:
        """Return the cores that the plan class of the newest app version makes a client reserve."""
        query = "select plan_class from app_version where appid=1 and not deprecated order by id"
        rows = self._select(query)
        if not rows or not rows[-1][0]:
            return 1
        classes = ElementTree.parse(self.project.root / "plan_class_spec.xml")
        return int(classes.findtext(f"plan_class[name='{rows[-1][0]}']/max_threads", ""))

    def expire(self, name: str) -> None:
        """Let the deadline of every running instance of a workunit pass."""
        self._execute(
            "update result r, workunit w set r.report_deadline=1, w.transition_time=1 "
            "where r.workunitid=w.id and w.name=%s and r.server_state=4",
            name,
        )

    def report_late(self, name: str, instance: int = 0, fate: str = "garbage") -> None:
        """Have a host that had vanished report *instance* of the workunit *name* after all."""
        ((workunit_id,),) = self._select("select id from workunit where name=%s", name)
        self.report(self._load(workunit_id), instance, fate)

    # Rows.

    def _load(self, workunit_id: int) -> Rows:
        ((*values, xml),) = self._select(
            f"select {_WORKUNIT_COLUMNS} from workunit where id=%s", workunit_id
        )
        workunit = Workunit(*values)
        rows = Rows(workunit, (), xml.decode())
        results = []
        result_rows = self._select(
            f"select {_RESULT_COLUMNS} from result where workunitid=%s order by id", workunit_id
        )
        for identifier, name, *states in result_rows:
            instance = int(name.rpartition("_")[2])
            rows.ids[instance] = identifier
            rows.random[instance] = states[-1]
            results.append(self._result(rows, instance, states))
        canonical: Any = workunit.canonical_instance
        by_id = {identifier: index for index, identifier in rows.ids.items()}
        workunit.canonical_instance = by_id[canonical] if canonical else None
        workunit.error_mask = ErrorMask(workunit.error_mask)
        workunit.need_validate = bool(workunit.need_validate)
        if workunit.transition_time == NEVER:
            workunit.transition_time = rules.NEVER
        rows.results = tuple(results)
        return rows

    def _result(self, rows: Rows, instance: int, states: list[Any]) -> Result:
        server, outcome, client, validity, status, host, sent, deadline, received, deleted, _ = (
            states
        )
        path = Path(self._upload_path(rows, instance))
        return Result(
            rows.workunit.id,
            rows.workunit.name,
            instance,
            ServerState(server),
            Outcome(outcome),
            ClientState(client),
            rules.ValidateState(validity),
            status,
            str(host) if host else None,
            sent or None,
            deadline or rules.NEVER,
            received or None,
            rules.FileDeleteState(deleted),
            str(path) if path.exists() else None,
        )

    def _write(self, rows: Rows, workunit: Workunit, results: Iterable[Result]) -> None:
        """Write the changed rows, results first, because the workunit's row refers to a result."""
        old = {result.instance: result for result in rows.results}
        results = tuple(results)
        for result in results:
            if result.instance not in old:
                self._insert(rows, result)
            elif old[result.instance] != result:
                self._update_result(rows, result)
        if workunit != rows.workunit:
            self._update_workunit(rows, workunit)
        rows.workunit = workunit
        rows.results = results

    def _template(self) -> str:
        """Return the current output template.  Each new result stores its own copy."""
        text = (self.project.root / "templates/pyboinc_out").read_text()
        return text.partition("<output_template>")[2].partition("</output_template>")[0].strip()

    def _insert(self, rows: Rows, result: Result) -> None:
        random = int(md5(result.name.encode()).hexdigest()[:6], 16)
        rows.random[result.instance] = random
        output = Path(self._upload_path(rows, result.instance)).name
        values = dict.fromkeys(RESULT, 0) | {
            "create_time": int(time.time()),
            "workunitid": result.workunit,
            "server_state": int(result.server_state),
            "name": result.name,
            "xml_doc_in": self._template().replace("<OUTFILE_0/>", output),
            "xml_doc_out": "",
            "stderr_out": "",
            "batch": rows.workunit.batch,
            "random": random,
            "appid": self._select("select appid from workunit where id=%s", result.workunit)[0][0],
            "priority": rows.workunit.priority,
        }
        placeholders = ", ".join(["%s"] * len(values))
        with self._database.cursor() as cursor:
            cursor.execute(
                f"insert into result ({', '.join(values)}) values ({placeholders})",
                list(values.values()),
            )
            rows.ids[result.instance] = int(cursor.lastrowid)

    def _update_result(self, rows: Rows, result: Result) -> None:
        self._execute(
            "update result set server_state=%s, outcome=%s, client_state=%s, validate_state=%s, "
            "exit_status=%s, hostid=%s, sent_time=%s, report_deadline=%s, received_time=%s, "
            "file_delete_state=%s where id=%s",
            int(result.server_state),
            int(result.outcome),
            int(result.client_state),
            int(result.validate_state),
            result.exit_status,
            int(result.host or 0),
            int(result.sent_time or 0),
            0 if result.report_deadline == rules.NEVER else int(result.report_deadline),
            int(result.received_time or 0),
            int(result.file_delete_state),
            rows.ids[result.instance],
        )

    def _update_workunit(self, rows: Rows, workunit: Workunit) -> None:
        canonical = workunit.canonical_instance
        old = int(rows.workunit.error_mask)
        self._execute(
            # Keep error bits that another program, such as cancel_jobs, has set meanwhile.
            "update workunit set need_validate=%s, canonical_resultid=%s, transition_time="
            "if(error_mask<>%s, transition_time, %s), error_mask=error_mask|%s, "
            "target_nresults=%s, assimilate_state=%s, file_delete_state=%s where id=%s",
            int(workunit.need_validate),
            0 if canonical is None else rows.ids[canonical],
            old,
            NEVER if workunit.transition_time == rules.NEVER else int(workunit.transition_time),
            int(workunit.error_mask),
            workunit.target_nresults,
            int(workunit.assimilate_state),
            int(workunit.file_delete_state),
            workunit.id,
        )

    def _select(self, query: str, *values: object) -> list[tuple[Any, ...]]:
        with closing(self._database.cursor()) as cursor:
            cursor.execute(query, values or None)
            return list(cursor.fetchall())

    def _execute(self, query: str, *values: object) -> None:
        with closing(self._database.cursor()) as cursor:
            cursor.execute(query, values)


def _client_report(status: int, stderr: str) -> str:
    """Wrap a slave's *stderr* in the XML that BOINC's client sends to the server."""
    return CLIENT_REPORT.format(
        message=f"process exited with code {status}" if status else "", stderr=stderr
    )


def run_slave(slot: Path, public_key: Path) -> tuple[int, str]:
    """Run the slave in *slot* as a volunteer's host would; return its exit status and stderr."""
    path = os.pathsep.join([str(HOOKS), *filter(None, [os.environ.get("PYTHONPATH")])])
    command = [sys.executable, "-m", "pyboinc.slave.volunteer", "--public-key", str(public_key)]
    process = starter.run(command, slot, {**os.environ, "PYTHONPATH": path})
    return process.returncode, process.stderr
