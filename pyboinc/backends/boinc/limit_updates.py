"""Applies changed job limits, such as memory or deadline, to a batch's unfinished workunits.

Users may change limits between two runs of their program.  BOINC reads a workunit's limits when it
sends a result (one attempt at the job) to a host.  Results that were already sent keep their
limits, but their deadlines may be extended.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Sequence

from pyboinc.backends.boinc.batch import PAGE_SIZE, UNFINISHED_SQL, Batch, parse_workunit_name
from pyboinc.backends.boinc.create_work import workunit_columns
from pyboinc.backends.boinc.database import Database
from pyboinc.config.limits import Limits
from pyboinc.jobdir import JobDirectory
from pyboinc.project.states import Outcome, ServerState, ValidateState

_COMPARED_COLUMNS = (
    "priority",
    "delay_bound",
    "min_quorum",
    "max_error_results",
    "rsc_memory_bound",
    "rsc_disk_bound",
    "rsc_fpops_est",
    "rsc_fpops_bound",
)
"""The columns that reveal a changed limit.  The other ones are derived from these."""

_UPDATE_RESULTS = f"""
    update result set priority=%(priority)s,
        report_deadline=if(server_state={ServerState.IN_PROGRESS:d},
            greatest(report_deadline, sent_time + %(delay_bound)s), report_deadline)
    where server_state<={ServerState.IN_PROGRESS:d} and workunitid in %(ids)s"""

_VALIDATE_IF_QUORUM_IS_REACHED = f"""
    update workunit set need_validate=1
    where id in %(ids)s and {UNFINISHED_SQL} and min_quorum <= (
        select count(*) from result where workunitid=workunit.id and outcome={Outcome.SUCCESS:d}
        and validate_state in ({ValidateState.INIT:d}, {ValidateState.INCONCLUSIVE:d}))"""


def update_limits(
    directory: JobDirectory, batch: Batch, check_quorum: Callable[[int], None]
) -> None:
    """Update the unfinished workunits of *batch* to the limits now stored in *directory*.

    A job inherits the batch's limits unless it overrides them.  Overrides are part of the job and
    never change, so the database can skip the rows that already have the batch's limits.
    """
    batch_limits = Limits(**directory.run_record.limits)
    equals_batch_limits = " and ".join(f"{name}=%s" for name in _COMPARED_COLUMNS)
    query = f"""
        select id, name, {", ".join(_COMPARED_COLUMNS)} from workunit
        where batch=%s and id>%s and {UNFINISHED_SQL} and not ({equals_batch_limits})
        order by id limit {PAGE_SIZE}"""
    last_id, batch_values = 0, _column_values(batch_limits)
    while rows := batch.database.execute(query, batch.id, last_id, *batch_values):
        last_id = int(rows[-1][0])
        outdated: dict[Limits, list[int]] = defaultdict(list)  # IDs, by the limits that they need
        for workunit_id, name, *values in rows:
            job = parse_workunit_name(str(name))
            if job is not None and job.sequence < len(directory.spool):
                job_limits = batch_limits.replace(**directory.spool.call(job.sequence).limits)
                if tuple(map(float, values)) != _column_values(job_limits):
                    outdated[job_limits].append(int(workunit_id))
        for job_limits in outdated:
            check_quorum(job_limits.quorum)
        for job_limits, workunit_ids in outdated.items():
            _write_limits(batch.database, workunit_ids, job_limits)


def _column_values(limits: Limits) -> tuple[float, ...]:
    columns = workunit_columns(limits)
    return tuple(float(columns[name]) for name in _COMPARED_COLUMNS)


def _write_limits(database: Database, workunit_ids: Sequence[int], limits: Limits) -> None:
    """Write *limits* to the workunits' rows, and have the project's daemons re-examine them."""
    columns = workunit_columns(limits)
    assignments = [f"{name}=%({name})s" for name in columns if name != "target_nresults"]
    # Keep target_nresults, which a validator may have raised, unless the quorum changes.  MySQL
    # assigns from left to right, so the first assignment still sees the old min_quorum.
    update_workunits = f"""
        update workunit
        set target_nresults=if(min_quorum=%(min_quorum)s, target_nresults, %(min_quorum)s),
            {", ".join(assignments)}, transition_time=%(now)s
        where id in %(ids)s and {UNFINISHED_SQL}"""
    for statement in (update_workunits, _UPDATE_RESULTS, _VALIDATE_IF_QUORUM_IS_REACHED):
        database.execute(statement, **columns, ids=workunit_ids, now=int(time.time()))
