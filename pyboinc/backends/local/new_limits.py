"""Updates unfinished jobs when the user changes their limits between two runs.

A job that was run again has *disregarded* errors and results, which no longer count against its
limits.  Its stored maxima are the user's limits plus those counts (the table ``again``).
"""

from __future__ import annotations

from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.store import IS_UNFINISHED, DisregardedCounts, Store, StoredJob
from pyboinc.config.limits import Limits
from pyboinc.project import Outcome, ServerState, limit

_ERROR_OUTCOMES = (Outcome.CLIENT_ERROR, Outcome.VALIDATE_ERROR)


def find_jobs_with_other_limits(store: Store, batch: int, limits: Limits) -> set[int]:
    """Return the sequence numbers of the unfinished jobs whose limits differ from *limits*."""
    rows = store.execute(
        "select w.sequence from workunit w left join again a on a.workunit = w.id "
        f"where w.batch = ? and {IS_UNFINISHED} and not ("
        "w.priority = ? and w.delay_bound = ? and w.min_quorum = ? and w.memory = ? and w.disk = ? "
        "and w.fpops = ? and w.max_error_results = ? + coalesce(a.errors, 0))",
        (batch, *_compared_values(limits), limits.max_errors),
    )
    return {sequence for (sequence,) in rows}


def _compared_values(limits: Limits) -> tuple[float, ...]:
    scheduling = limits.priority, limits.delay_bound, limits.quorum
    resources = limits.memory, limits.disk, limits.fpops
    return scheduling + resources


def change_limits(emulator: Emulator, identifier: int, limits: Limits) -> None:
    """Give a workunit these *limits*, if it is not finished."""
    job = emulator.job(identifier)
    disregarded = emulator.store.disregarded_counts(identifier)
    if job.workunit.finished or _has_limits(job, limits, disregarded):
        return
    errors = sum(result.outcome in _ERROR_OUTCOMES for result in job.results)
    if errors > disregarded.errors + limits.max_errors:
        # Lowering the limit must not fail the job, so disregard its errors so far.  This also
        # covers jobs rerun by earlier PyBOINC versions, which did not record disregarded errors.
        disregarded = DisregardedCounts(errors, len(job.results))
        emulator.write_disregarded(identifier, disregarded)
    details = job.details
    details.memory, details.disk, details.fpops = limits.memory, limits.disk, limits.fpops
    has_other_priority = limits.priority != job.workunit.priority
    workunit, results = limit(
        job.workunit,
        job.results,
        emulator.now(),
        priority=limits.priority,
        delay_bound=limits.delay_bound,
        quorum=limits.quorum,
        max_error_results=disregarded.errors + limits.max_errors,
        max_total_results=int(disregarded.results + limits.workunit()["max_total_results"]),
    )
    emulator.update_and_settle(job, workunit, results)
    if has_other_priority:
        for result in job.results:
            if result.server_state == ServerState.UNSENT:
                emulator.put_back(job, result)  # the queue ignores its entry at the old priority


def _has_limits(job: StoredJob, limits: Limits, disregarded: DisregardedCounts) -> bool:
    workunit, details = job.workunit, job.details
    scheduling = workunit.priority, workunit.delay_bound, workunit.min_quorum
    resources = details.memory, details.disk, details.fpops
    max_errors = workunit.max_error_results - disregarded.errors
    return scheduling + resources == _compared_values(limits) and max_errors == limits.max_errors
