"""Explains a standstill: a batch has unfinished jobs, but none has finished for some time.

The cause is inferred from the project's database: whether a daemon is behind, whether there are
hosts, whether they have asked for work, and whether they are busy with other jobs.
"""

from __future__ import annotations

import time
from typing import NamedTuple

from pyboinc.backends.boinc.batch_rows import UNFINISHED_SQL
from pyboinc.backends.boinc.daemon_config import missing_feeder_flags
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project, requires_distinct_hosts
from pyboinc.backends.boinc.stuck_jobs import NEW_HOST_WAIT_SECONDS
from pyboinc.formatting import pluralize, shell_quote
from pyboinc.log import say
from pyboinc.project.states import AssimilateState, ServerState

_OFFERED_AFTER_SECONDS = 15
"""How long it can take before a new result is offered to hosts."""

REPORT_AFTER_SECONDS = 60.0
_POLL_SECONDS = 10.0
_DAEMON_PATIENCE_SECONDS = 60
_MAX_HOST_SILENCE_SECONDS = 3600


class Diagnosis(NamedTuple):
    """The cause of a standstill, and the suggested remedy."""

    cause: str
    remedy: str
    #: whether somebody must intervene, so that `pyboinc doctor` reports a fault
    is_fault: bool = True


class UnsentJobs(NamedTuple):
    """The jobs of a batch that wait for a host."""

    #: when the oldest unsent result was created; jobs that no host has had take precedence
    create_time: int
    #: whether each has been on a host before, so that it may have to wait for a different one
    were_all_sent_before: bool


class StandstillReporter:
    """Tells the user about a standstill once it has lasted a while."""

    def __init__(self, database: Database, project: Project) -> None:
        self._database = database
        self._project = project
        self._next_diagnosis_time: float | None = None
        self._reported_remedy: str | None = None

    def check(self, batch: int, is_moving: bool) -> None:
        """Report the cause if *batch* has not been moving for too long."""
        if is_moving:
            self._next_diagnosis_time = self._reported_remedy = None
            return
        now = time.monotonic()
        if self._next_diagnosis_time is None:
            self._next_diagnosis_time = now + REPORT_AFTER_SECONDS
        if now < self._next_diagnosis_time:
            return
        self._next_diagnosis_time = now + _POLL_SECONDS
        database, project = self._database, self._project
        if diagnosis := _diagnose_daemons(database, project, batch):
            self._report("jobs are waiting at the project", diagnosis)
        elif unsent := find_unsent_jobs(database, batch):
            if not _has_results(database, batch, _is_at_active_host_sql()):
                diagnosis = diagnose_unsent_jobs(database, project, unsent)
                self._report("jobs are waiting to be sent", diagnosis)
        elif not _has_results(database, batch, "true"):
            cause = "the project's daemons are not processing them"
            self._report("jobs are waiting to be sent", _refer_to_doctor(project, cause))

    def _report(self, symptom: str, diagnosis: Diagnosis | None) -> None:
        # Remedies are compared rather than causes, which contain numbers that keep changing.
        if diagnosis is not None and diagnosis.remedy != self._reported_remedy:
            self._reported_remedy = diagnosis.remedy
            say(f"pyboinc: {symptom}: {diagnosis.cause}; {diagnosis.remedy}")


def _is_at_active_host_sql() -> str:
    since = int(time.time()) - _MAX_HOST_SILENCE_SECONDS
    return f"not exists (select * from host where id=r.hostid and rpc_time<{since})"


def _has_results(database: Database, batch: int, condition: str) -> bool:
    """Return whether a result ``r`` that meets *condition* is in progress or was just reported."""
    query = f"""
        select 1 from result r join workunit w on w.id=r.workunitid where r.batch=%s and (
            r.server_state={ServerState.IN_PROGRESS:d} and {UNFINISHED_SQL} and {condition}
            or r.received_time>%s and w.assimilate_state<>{AssimilateState.DONE:d}
                and (w.need_validate or w.canonical_resultid or w.transition_time<=r.received_time))
        limit 1"""
    return database.try_execute(query, batch, time.time() - _DAEMON_PATIENCE_SECONDS) != []


def _diagnose_daemons(database: Database, project: Project, batch: int) -> Diagnosis | None:
    """Name the daemon that has left reported results of *batch* untouched for too long, if any."""
    query = f"""
        select case when w.need_validate then 'validator'
            when w.assimilate_state={AssimilateState.READY:d} then 'assimilator'
            when w.transition_time<%(since)s then 'transitioner' end as daemon, count(*)
        from workunit w where w.batch=%(batch)s and w.assimilate_state<>{AssimilateState.DONE:d}
        and (select max(received_time) from result where workunitid=w.id) between 1 and %(since)s
        group by daemon having daemon is not null order by count(*) desc limit 1"""
    since = int(time.time()) - _DAEMON_PATIENCE_SECONDS
    if not (rows := database.try_execute(query, batch=batch, since=since)):
        return None
    daemon, count = rows[0]
    cause = f"its {daemon} has not processed {pluralize(count, 'computed job')}"
    return _refer_to_doctor(project, cause, log=f"*{daemon}.log")


def find_unsent_jobs(database: Database, batch: int) -> UnsentJobs | None:
    """Return None if no job of *batch* waits for a host, or if the database is down."""
    query = f"""
        select min(r.create_time), exists (
            select * from result where workunitid=w.id and hostid<>0) as was_sent
        from workunit w join result r on r.workunitid=w.id
        where w.batch=%s and w.canonical_resultid=0 and w.error_mask=0
        and r.server_state={ServerState.UNSENT:d}
        group by was_sent order by was_sent limit 1"""
    rows = database.try_execute(query, batch)
    return UnsentJobs(int(rows[0][0]), bool(rows[0][1])) if rows else None


def diagnose_unsent_jobs(
    database: Database, project: Project, unsent: UnsentJobs
) -> Diagnosis | None:
    """Explain why these jobs are still *unsent*; return None if the database is down."""
    query = f"""
        select count(*) as host_count, coalesce(sum(rpc_time>%s), 0) as asking_count,
            coalesce(max(rpc_time), 0) as last_request_time,
            (select count(*) from result where server_state={ServerState.IN_PROGRESS:d}) as running
        from host"""
    rows = database.try_execute(query, unsent.create_time + _OFFERED_AFTER_SECONDS)
    if not rows:
        return None
    host_count, asking_count, last_request_time, running = map(int, rows[0])
    config = project.read_config()
    address = config.value("master_url") or "URL"
    if not host_count:
        command = shell_quote("boinccmd", "--project_attach", address)
        return Diagnosis(
            "no computer is attached to the project",
            f"to attach one, run there: {command} ACCOUNT_KEY (the key is on the page "
            "«Your account» of the project's web site)",
        )
    if not asking_count:
        silence = time.time() - last_request_time
        ago = f"{silence:.0f} s ago" if last_request_time else "never"
        command = shell_quote("boinccmd", "--project", address, "update")
        return Diagnosis(
            f"the project has {pluralize(host_count, 'computer')}, but none has asked for work "
            f"since the jobs were created (last request: {ago})",
            "computers ask every few minutes, or only after hours if jobs have crashed on them; to "
            f"make one ask now, run there: {command}",
            is_fault=silence > _MAX_HOST_SILENCE_SECONDS,
        )
    if unsent.were_all_sent_before and requires_distinct_hosts(config):
        return Diagnosis(
            "each has been on a computer already, and needs another one",
            f"a job that all computers have had is given up after {NEW_HOST_WAIT_SECONDS // 60} "
            "minutes, unless a new one is attached; pyboinc errors shows what has failed so far",
            is_fault=False,
        )
    if running:
        computers_are = pluralize(host_count, "computer is", "computers are")
        cause = f"the project's {computers_are} busy with {pluralize(running, 'other job')}"
        return Diagnosis(cause, "the waiting jobs are next", is_fault=False)
    cause = f"{pluralize(asking_count, 'computer')} asked for work, but got none"
    if any(map(missing_feeder_flags, project.read_daemons())):
        return Diagnosis(
            f"{cause}, because jobs that failed on every computer block the queue",
            f"the project's owner must run: {project.setup_command}",
        )
    return _refer_to_doctor(project, cause)


def _refer_to_doctor(project: Project, cause: str, log: str = "scheduler.log") -> Diagnosis:
    doctor = shell_quote("pyboinc", "doctor", "--project", project.root)
    return Diagnosis(cause, f"to find out why, run: {doctor}; or read log_*/{log}")
