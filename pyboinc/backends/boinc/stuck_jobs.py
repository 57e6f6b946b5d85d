"""Deals with jobs that are stuck because every host has already tried them.

A project can forbid sending two instances of a job to the same host, or to the same user.  Once a
job has failed on all of them, its next result would wait forever.  Such results also clog the
*feeder*, the BOINC daemon that picks the results that are offered to hosts.
"""

from __future__ import annotations

import time

from pyboinc.backends.boinc.batch_rows import UNFINISHED_SQL, BatchRows, split_into_pages
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import (
    ONE_RESULT_PER_HOST,
    ONE_RESULT_PER_USER,
    Project,
    is_enabled,
)
from pyboinc.errors import ConfigurationError
from pyboinc.project.states import ErrorMask, ServerState

_ACTIVE_HOST_SECONDS = 7 * 86400
"""A host that has not asked for work for this long is assumed to have left the project."""

NEW_HOST_WAIT_SECONDS = 600
"""How long a stuck job waits for a new host to join."""

_FEEDER_SLOTS = 100
"""How many results the feeder offers at a time, unless config.xml overrides it."""

_MAX_RANDOM = 2**31 - 1
"""The highest value of the column ``result.random``, by which the feeder sorts results."""


def handle_stuck_jobs(project: Project, batch: BatchRows) -> None:
    """Cancel the jobs of *batch* that have been stuck too long, and keep the feeder flowing."""
    try:
        config = project.read_config()
    except ConfigurationError:
        return  # somebody is editing config.xml; it is read again at the next call
    if is_enabled(config, ONE_RESULT_PER_USER):
        is_stuck = _is_stuck_sql("result.userid=host.userid")
    elif is_enabled(config, ONE_RESULT_PER_HOST):
        is_stuck = _is_stuck_sql("result.hostid=host.id")
    else:
        return
    _cancel_stuck_jobs(batch, is_stuck)
    _offer_stuck_results_last(batch.database, project.app, is_stuck)


def _is_stuck_sql(result_excludes_host: str) -> str:
    """Return the SQL condition that no host is eligible for ``workunit`` any more.

    Only active hosts that have run the app before count, since others may have no app version.
    """
    hosts = f"""
        select * from host where rpc_time>{int(time.time()) - _ACTIVE_HOST_SECONDS}
        and exists (select * from result where hostid=host.id and appid=workunit.appid)"""
    eligible_hosts = f"""{hosts} and not exists (
        select * from result where workunitid=workunit.id and {result_excludes_host})"""
    sent_results = "select * from result where workunitid=workunit.id and hostid<>0"
    return f"exists ({sent_results}) and exists ({hosts}) and not exists ({eligible_hosts})"


def _cancel_stuck_jobs(batch: BatchRows, is_stuck: str) -> None:
    query = f"""
        select id from workunit where batch=%s and {UNFINISHED_SQL}
        and not exists (select * from result where workunitid=workunit.id
            and server_state={ServerState.IN_PROGRESS:d})
        and exists (select * from result where workunitid=workunit.id
            and server_state={ServerState.UNSENT:d} and result.create_time<%s)
        and {is_stuck}"""
    rows = batch.database.execute(query, batch.id, int(time.time() - NEW_HOST_WAIT_SECONDS))
    batch.cancel([workunit_id for (workunit_id,) in rows], ErrorMask.COULDNT_SEND_RESULT)


def _offer_stuck_results_last(database: Database, app: str, is_stuck: str) -> None:
    """Move stuck results to the back of the feeder's queue; if they fill it, nothing is sent.

    This covers all batches of *app*, because the programs that submitted them may not be running.
    """
    if database.count(f"result where server_state={ServerState.UNSENT:d}") <= _FEEDER_SLOTS:
        return
    query = f"""
        select unsent.id from result unsent join workunit on workunit.id=unsent.workunitid
        where unsent.server_state={ServerState.UNSENT:d} and unsent.random<{_MAX_RANDOM}
        and workunit.appid=(select id from app where name=%s) and {is_stuck}"""
    for page in split_into_pages([result_id for (result_id,) in database.execute(query, app)]):
        database.execute(f"update result set random={_MAX_RANDOM} where id in %s", page)
