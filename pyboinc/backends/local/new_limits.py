"""Updates unfinished jobs when the user changes their limits between two runs.

If a job was rerun, its earlier errors and results are *disregarded*: its stored maxima are the
user's limits plus those counts.
"""

from __future__ import annotations

from pyboinc import project as rules
from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.records import DisregardedCounts, StoredJob
from pyboinc.backends.local.store import IS_UNFINISHED, Store
from pyboinc.config.limits import Limits, max_instances
from pyboinc.project import ServerState

_SQL_OF_LIMITS = {
    "delay_bound": "w.delay_bound",
    "max_errors": "w.max_error_results - coalesce(disregarded.errors, 0)",
    "quorum": "w.min_quorum",
    "priority": "w.priority",
    "memory": "w.memory",
    "disk": "w.disk",
    "fpops": "w.fpops",
}
"""For each field of :class:`Limits`, the SQL expression for its value in the workunit ``w``."""


def limits_of_unfinished_jobs(store: Store, job_ids: range) -> dict[int, dict[str, float]]:
    """Return the limits of the unfinished jobs among *job_ids*, as in ``Limits.asdict``."""
    rows = store.execute(
        f"select w.id, {', '.join(_SQL_OF_LIMITS.values())} from workunit w "
        "left join again as disregarded on disregarded.workunit = w.id "
        f"where w.id >= ? and w.id < ? and {IS_UNFINISHED}",
        (job_ids.start, job_ids.stop),
    )
    return {job_id: dict(zip(_SQL_OF_LIMITS, values, strict=True)) for job_id, *values in rows}


def change_limits(emulator: Emulator, job_id: int, limits: Limits) -> None:
    """Give a job these *limits*, unless it has finished."""
    job = emulator.job(job_id)
    if job.workunit.finished:
        return
    priority_changed = limits.priority != job.workunit.priority
    disregarded = _disregard_excess_errors(emulator.store, job, limits.max_errors)
    details = job.details
    details.memory, details.disk, details.fpops = limits.memory, limits.disk, limits.fpops
    workunit, results = rules.limit(
        job.workunit,
        job.results,
        emulator.now(),
        priority=limits.priority,
        delay_bound=limits.delay_bound,
        quorum=limits.quorum,
        max_error_results=disregarded.errors + limits.max_errors,
        max_total_results=disregarded.results + max_instances(limits.quorum, limits.max_errors),
    )
    emulator.apply(job, workunit, results)
    if priority_changed:
        for result in job.results:
            if result.server_state == ServerState.UNSENT:
                emulator.unsent.add(job, result)  # the queue skips the entry with the old priority


def _disregard_excess_errors(store: Store, job: StoredJob, max_errors: int) -> DisregardedCounts:
    """Keep a lowered *max_errors* from failing *job* at once; return its disregarded counts."""
    disregarded = store.disregarded_counts(job.workunit.id)
    current = job.count_errors_and_results()
    if current.errors - disregarded.errors <= max_errors:
        return disregarded
    store.stage_disregarded_counts(job.workunit.id, current)
    return current
