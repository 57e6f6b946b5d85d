"""Reads what hosts have reported about a batch from a BOINC project's database.

A *result* is BOINC's row for one attempt at a workunit by one host.  Its name is the workunit's
name followed by the number of the attempt, such as ``pyb_7_42_0``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from html import unescape
from typing import NamedTuple

from pyboinc.backends.boinc.batch import Batch
from pyboinc.backends.boinc.database import Database, as_text
from pyboinc.backends.boinc.workunit_names import parse_workunit_name
from pyboinc.project.states import EXIT_ABORTED_BY_PROJECT, Outcome, ServerState, ValidateState

_SELECT_SENT_RESULTS = f"""
    select r.workunitid, r.name, r.server_state, r.outcome, r.validate_state, r.exit_status,
        r.stderr_out, r.hostid, r.sent_time, r.received_time, r.elapsed_time,
        h.domain_name, h.os_name, r.xml_doc_out<>''
    from result r left join host h on h.id=r.hostid
    where r.server_state>={ServerState.IN_PROGRESS:d} and r.hostid<>0"""

_MAX_MESSAGES_SEARCHED = 10_000
"""How many of the latest messages from hosts are searched; their table has no index by batch."""

_TRICKLE_PATTERN = re.compile(
    r"<result_name>pyb_(.*?)</result_name>\s*<time>([0-9]+)</time>(.*)", re.DOTALL
)


class ResultRow(NamedTuple):
    """A result that was sent to a host: columns of the tables ``result`` and ``host``."""

    workunit_id: int
    name: str
    server_state: int
    outcome: int
    validate_state: int
    exit_status: int
    stderr: str | bytes
    host_id: int
    sent_time: int
    received_time: int
    elapsed_time: float
    host_name: str | None
    os_name: str | None
    has_output: int


def read_sent_results(database: Database, workunit_ids: Sequence[int]) -> list[ResultRow]:
    """Return the results of these workunits that were sent to hosts."""
    return _read_results(database, "r.workunitid", workunit_ids)


def read_latest_errors(batch: Batch, limit: int) -> list[ResultRow]:
    """Return up to *limit* of the newest results that failed on the host or uploaded nothing."""
    query = f"""
        select id from result where batch=%s and exit_status<>{EXIT_ABORTED_BY_PROJECT}
        and (outcome={Outcome.CLIENT_ERROR:d}
            or outcome={Outcome.VALIDATE_ERROR:d} and xml_doc_out='')
        order by id desc limit %s"""
    rows = batch.database.execute(query, batch.id, limit)
    return _read_results(batch.database, "r.id", [result_id for (result_id,) in rows])


def _read_results(database: Database, column: str, ids: Sequence[int]) -> list[ResultRow]:
    if not ids:
        return []
    rows = database.execute(f"{_SELECT_SENT_RESULTS} and {column} in %s order by r.id", ids)
    return [ResultRow(*row) for row in rows]


def find_retried_jobs(batch: Batch) -> list[int]:
    """Return the sequences of jobs that have not failed, despite a bad or inconclusive result."""
    query = f"""
        select distinct w.name from workunit w join result r on r.workunitid=w.id
        where w.batch=%s and w.error_mask=0 and (
            r.validate_state={ValidateState.INCONCLUSIVE:d} or r.outcome in (
                {Outcome.CLIENT_ERROR:d}, {Outcome.NO_REPLY:d},
                {Outcome.VALIDATE_ERROR:d}, {Outcome.CLIENT_DETACHED:d}))"""
    names = [parse_workunit_name(str(name)) for (name,) in batch.database.execute(query, batch.id)]
    return sorted({name.sequence for name in names if name})


def read_output_file_name(database: Database, workunit_id: int) -> str | None:
    """Return the file name of a workunit's accepted output, or None if it has none."""
    query = """
        select r.xml_doc_in from workunit w join result r on r.id=w.canonical_resultid
        where w.id=%s"""
    rows = database.execute(query, workunit_id)
    match = re.search(r"<name>\s*([^<]+?)\s*</name>", as_text(rows[0][0])) if rows else None
    return match[1] if match else None


def read_last_trickle(batch: Batch) -> tuple[str, float, str] | None:
    """Return the latest message from a running job as (result name, time, text), or None."""
    query = f"""
        select xml from msg_from_host
        where id > (select coalesce(max(id), 0) from msg_from_host) - {_MAX_MESSAGES_SEARCHED}
        and xml like %s order by id desc limit 1"""
    rows = batch.database.execute(query, rf"%<result\_name>pyb\_{batch.id}\_%")
    match = _TRICKLE_PATTERN.search(as_text(rows[0][0])) if rows else None
    if match is None:
        return None
    result_name, sent_time, text = match.groups()
    return result_name, float(sent_time), unescape(text.strip())
