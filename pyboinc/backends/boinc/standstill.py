"""Diagnoses why a project's waiting jobs are not being sent to any host."""

from __future__ import annotations

import time
from typing import NamedTuple

from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project
from pyboinc.log import say
from pyboinc.printed import pluralize, shell_quote
from pyboinc.project.states import Outcome, ServerState

REPORT_AFTER_SECONDS = 60.0
"""How long jobs may wait before the user is told why."""

_OFFERED_AFTER_SECONDS = 15
"""How long it can take before a new result is offered to hosts."""

_POLL_SECONDS = 10.0
_MAX_HOST_SILENCE_SECONDS = 3600


class Diagnosis(NamedTuple):
    """The reason why no job is sent, and the suggested remedy."""

    text: str
    remedy: str
    #: whether somebody must intervene; if not, the jobs will be sent eventually
    is_fault: bool = True


class StandstillReporter:
    """Tells the user why a batch has stalled, once for each distinct remedy."""

    def __init__(self, database: Database, project: Project) -> None:
        self._database = database
        self._project = project
        self._next_poll = 0.0
        self._waiting_since: float | None = None
        self._reported_remedy: str | None = None

    def check(self, batch: int, is_moving: bool) -> None:
        """Report the cause if *batch* has stalled for too long; *is_moving* resets the timer."""
        now = time.monotonic()
        if is_moving:
            self._waiting_since = self._reported_remedy = None
            return
        if now < self._next_poll:
            return
        self._next_poll = now + _POLL_SECONDS
        self._waiting_since = self._waiting_since or now
        if now - self._waiting_since < REPORT_AFTER_SECONDS:
            return
        created = oldest_unsent_time(self._database, batch)
        diagnosis: Diagnosis | None
        if created is None:  # nothing is waiting to be sent, so the daemons must be behind
            diagnosis = _refer_to_doctor(
                self._project, "the project's daemons do nothing with them"
            )
        else:
            diagnosis = diagnose_unsent_jobs(self._database, self._project, created)
        if diagnosis is not None and diagnosis.remedy != self._reported_remedy:
            self._reported_remedy = diagnosis.remedy
            say(f"pyboinc: these jobs wait, and none is sent: {diagnosis.text}; {diagnosis.remedy}")


def oldest_unsent_time(database: Database, batch: int) -> int | None:
    """Return the creation time of the oldest unsent result of *batch*, or None if there is none.

    Retries of failed jobs are ignored, because they may have to wait for a different host.
    """
    rows = database.select_if_available(
        "select min(r.create_time) from workunit w join result r on r.workunitid=w.id "
        "where w.batch=%s and w.canonical_resultid=0 and w.error_mask=0 "
        f"and r.server_state={ServerState.UNSENT:d} "
        "and not exists (select 1 from result f where f.workunitid=w.id "
        f"and f.outcome in ({Outcome.CLIENT_ERROR:d}, {Outcome.VALIDATE_ERROR:d}))",
        batch,
    )
    return int(rows[0][0]) if rows and rows[0][0] is not None else None


def diagnose_unsent_jobs(database: Database, project: Project, created: int) -> Diagnosis | None:
    """Explain why a result *created* at this time is still unsent; None if the database is down."""
    host_rows = database.select_if_available(
        "select count(*), coalesce(max(rpc_time), 0), coalesce(sum(rpc_time>%s), 0) from host",
        created + _OFFERED_AFTER_SECONDS,
    )
    running_rows = database.select_if_available(
        f"select count(*) from result where server_state={ServerState.IN_PROGRESS:d}"
    )
    if not host_rows or not running_rows:
        return None
    hosts, last_request, hosts_that_asked = map(int, host_rows[0])
    address = project.read_config().value("master_url") or "URL"
    if not hosts:
        command = shell_quote("boinccmd", "--project_attach", address)
        return Diagnosis(
            "no computer is attached to the project",
            f"on each that is to work, type: {command} ACCOUNT_KEY (the key is on the page "
            "«Your account» of the project's web site)",
        )
    if not hosts_that_asked:
        silence = time.time() - last_request
        ago = f"{silence:.0f} s ago" if last_request else "never"
        command = shell_quote("boinccmd", "--project", address, "update")
        return Diagnosis(
            f"none of its {pluralize(hosts, 'computer')} has asked for any since they were made "
            f"(the last time was {ago})",
            "each asks every few minutes, or after hours if jobs crashed there; to have one ask "
            f"now, type there: {command}",
            is_fault=silence > _MAX_HOST_SILENCE_SECONDS,
        )
    if running := int(running_rows[0][0]):
        computers_are = pluralize(hosts, "computer is", "computers are")
        return Diagnosis(
            f"its {computers_are} at work on {pluralize(running, 'other job')}",
            "they get these next",
            is_fault=False,
        )
    return _diagnose_empty_replies(project, hosts_that_asked)


def _diagnose_empty_replies(project: Project, hosts_that_asked: int) -> Diagnosis:
    """Explain why hosts ask for jobs but get none, as far as config.xml reveals it."""
    text = f"{pluralize(hosts_that_asked, 'computer')} asked, and got nothing"
    if any(daemon.missing_feeder_flags for daemon in project.read_daemons()):
        return Diagnosis(
            f"{text}, for jobs that failed on every computer keep all others back",
            f"the project's owner types: {project.setup_command}",
        )
    return _refer_to_doctor(project, text)


def _refer_to_doctor(project: Project, text: str) -> Diagnosis:
    doctor = shell_quote("pyboinc", "doctor", "--project", project.root)
    return Diagnosis(text, f"what is wrong may be told by: {doctor}; else by log_*/scheduler.log")
