"""Writes limits that the user has changed into the project's database, for unfinished jobs.

When the scheduler sends an instance, it tells the client the limits in the workunit's row.  An
instance that was sent before keeps its limits, but its deadline may become later.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence

from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.queries import PAGE_SIZE, UNDECIDED
from pyboinc.backends.boinc.quorum_check import QuorumCheck
from pyboinc.backends.boinc.templates import workunit_columns
from pyboinc.backends.boinc.workunit_names import parse_workunit
from pyboinc.config.limits import Limits
from pyboinc.jobdir import JobDirectory

_LIMIT_COLUMNS = (
    *("priority", "delay_bound", "min_quorum", "max_error_results"),
    *("rsc_memory_bound", "rsc_disk_bound", "rsc_fpops_est", "rsc_fpops_bound"),
)


def update_limits(
    directory: JobDirectory, database: Database, batch: int, quorum_check: QuorumCheck
) -> None:
    """Give the undecided workunits of *batch* the limits that *directory* has for them now.

    A job has the limits of the batch, except those that its call has set.  Raises if the project
    would compare nothing for the quorum of a job.
    """
    spool, batch_limits = directory.spool, Limits(**directory.run_record.limits)
    has_batch_limits = " and ".join(f"{name}=%s" for name in _LIMIT_COLUMNS)
    query = (
        f"select id, name, {', '.join(_LIMIT_COLUMNS)} from workunit where batch=%s and id>%s "
        f"and {UNDECIDED} and not ({has_batch_limits}) order by id limit {PAGE_SIZE}"
    )
    last_id, batch_values = 0, _column_values(batch_limits)
    while rows := database.select(query, batch, last_id, *batch_values):
        last_id = int(rows[-1][0])
        outdated: dict[Limits, list[int]] = defaultdict(list)
        for workunit_id, name, *values in rows:
            job = parse_workunit(str(name))
            if job is None or job.sequence >= len(spool):
                continue
            job_limits = batch_limits.replace(**spool.call(job.sequence).limits)
            if tuple(map(float, values)) != _column_values(job_limits):
                outdated[job_limits].append(int(workunit_id))
        for job_limits in outdated:
            quorum_check.check(job_limits.quorum)
        for job_limits, workunit_ids in outdated.items():
            _write_limits(database, workunit_ids, job_limits)


def _column_values(limits: Limits) -> tuple[float, ...]:
    columns = workunit_columns(limits)
    return tuple(float(columns[name]) for name in _LIMIT_COLUMNS)


def _write_limits(database: Database, workunit_ids: Sequence[int], limits: Limits) -> None:
    """Write limits into the rows of workunits, and let the project's daemons handle the change."""
    columns = workunit_columns(limits)
    quorum = columns.pop("target_nresults")
    assignments = ", ".join(f"{name}=%s" for name in columns)
    # A validator may have raised target_nresults, which stays if the quorum does.  MySQL assigns
    # from left to right, so min_quorum still has its old value in the first assignment.
    database.change(
        "update workunit set target_nresults=if(min_quorum=%s, target_nresults, %s), "
        f"{assignments}, transition_time=%s where {UNDECIDED} and id in %s",
        *(quorum, quorum, *columns.values(), int(time.time()), list(workunit_ids)),
    )
    database.change(
        "update result set priority=%s, report_deadline="
        "if(server_state=4, greatest(report_deadline, sent_time+%s), report_deadline) "
        "where server_state<=4 and workunitid in %s",
        *(columns["priority"], columns["delay_bound"], list(workunit_ids)),
    )
    # If the quorum is lower now, there may be enough successes already.
    database.change(
        f"update workunit w set need_validate=1 where {UNDECIDED} and id in %s and min_quorum<="
        "(select count(*) from result r where r.workunitid=w.id and outcome=1 and "
        "validate_state in (0, 4))",
        list(workunit_ids),
    )
