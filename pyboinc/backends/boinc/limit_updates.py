"""Applies changed job limits to the unfinished workunits in the project's database.

The scheduler reads a workunit's limits when it sends a result (one instance of the job) to a host.
Results that were already sent keep their limits, but their deadlines may be extended.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence

from pyboinc.backends.boinc.database import Database, Row
from pyboinc.backends.boinc.queries import PAGE_SIZE, UNDECIDED
from pyboinc.backends.boinc.quorum_check import QuorumCheck
from pyboinc.backends.boinc.templates import workunit_columns
from pyboinc.backends.boinc.workunit_names import parse_workunit
from pyboinc.config.limits import Limits
from pyboinc.jobdir import JobDirectory
from pyboinc.project.states import Outcome, ServerState, ValidateState

_LIMIT_COLUMNS = (
    *("priority", "delay_bound", "min_quorum", "max_error_results"),
    *("rsc_memory_bound", "rsc_disk_bound", "rsc_fpops_est", "rsc_fpops_bound"),
)


def update_limits(
    directory: JobDirectory, database: Database, batch: int, quorum_check: QuorumCheck
) -> None:
    """Update the unfinished workunits of *batch* to the limits now stored in *directory*.

    A job inherits the batch's limits unless it overrides them.  Raises if a job needs a quorum but
    the project would not compare its outputs.
    """
    batch_limits = Limits(**directory.run_record.limits)
    has_batch_limits = " and ".join(f"{name}=%s" for name in _LIMIT_COLUMNS)
    query = (
        f"select id, name, {', '.join(_LIMIT_COLUMNS)} from workunit where batch=%s and id>%s "
        f"and {UNDECIDED} and not ({has_batch_limits}) order by id limit {PAGE_SIZE}"
    )
    last_id, batch_values = 0, _column_values(batch_limits)
    while rows := database.select(query, batch, last_id, *batch_values):
        last_id = int(rows[-1][0])
        outdated = _group_outdated(rows, directory, batch_limits)
        for job_limits in outdated:
            quorum_check.check(job_limits.quorum)
        for job_limits, workunit_ids in outdated.items():
            _write_limits(database, workunit_ids, job_limits)


def _group_outdated(
    rows: Sequence[Row], directory: JobDirectory, batch_limits: Limits
) -> dict[Limits, list[int]]:
    """Return the IDs of the *rows* with outdated limits, grouped by the limits that they need."""
    outdated = defaultdict(list)
    for workunit_id, name, *values in rows:
        job = parse_workunit(str(name))
        if job is None or job.sequence >= len(directory.spool):
            continue
        job_limits = batch_limits.replace(**directory.spool.call(job.sequence).limits)
        if tuple(map(float, values)) != _column_values(job_limits):
            outdated[job_limits].append(int(workunit_id))
    return outdated


def _column_values(limits: Limits) -> tuple[float, ...]:
    columns = workunit_columns(limits)
    return tuple(float(columns[name]) for name in _LIMIT_COLUMNS)


def _write_limits(database: Database, workunit_ids: Sequence[int], limits: Limits) -> None:
    """Write *limits* to the workunits' rows, and have the project's daemons re-examine them."""
    columns = workunit_columns(limits)
    quorum = columns.pop("target_nresults")
    assignments = ", ".join(f"{name}=%s" for name in columns)
    # Keep target_nresults, which a validator may have raised, unless the quorum changes.  MySQL
    # assigns from left to right, so the first assignment still sees the old min_quorum.
    database.change(
        "update workunit set target_nresults=if(min_quorum=%s, target_nresults, %s), "
        f"{assignments}, transition_time=%s where {UNDECIDED} and id in %s",
        quorum,
        quorum,
        *columns.values(),
        int(time.time()),
        list(workunit_ids),
    )
    database.change(
        "update result set priority=%s, report_deadline="
        f"if(server_state={ServerState.IN_PROGRESS:d}, "
        "greatest(report_deadline, sent_time+%s), report_deadline) "
        f"where server_state<={ServerState.IN_PROGRESS:d} and workunitid in %s",
        columns["priority"],
        columns["delay_bound"],
        list(workunit_ids),
    )
    # If the quorum is lower now, there may be enough successes already.
    database.change(
        f"update workunit w set need_validate=1 where {UNDECIDED} and id in %s and min_quorum<="
        f"(select count(*) from result r where r.workunitid=w.id and outcome={Outcome.SUCCESS:d} "
        f"and validate_state in ({ValidateState.INIT:d}, {ValidateState.INCONCLUSIVE:d}))",
        list(workunit_ids),
    )
