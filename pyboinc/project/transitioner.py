"""The transitioner: the daemon that decides what a workunit needs next.

It counts the instances of a workunit by what became of them.  From the counts alone it asks for
validation, gives the workunit up, makes new instances, releases files, and sets the time of its
next pass.  It makes a pass over a workunit whenever the workunit's ``transition_time`` has come:
after every event, and at the earliest deadline of an instance in progress.

Source of the rules: BOINC ``sched/transitioner.cpp``, ``handle_wu()``; the comments follow
its order, because the order matters: one pass may ask for validation *and* give up.

Two things differ.  BOINC counts whole seconds, and times an instance out up to a second after its
deadline.  Here an instance has timed out when ``now`` has reached the deadline, so that a caller
can sleep exactly until ``transition_time``.  And BOINC has an extra delay for a transitioner that
is behind schedule.  It is not needed here, because ``now`` does not change during a pass, and so
the next pass is never due in the past.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from pyboinc.project.states import (
    NEVER,
    NOT_YET_JUDGED,
    AssimilateState,
    ErrorMask,
    FileDeleteState,
    Outcome,
    Result,
    Results,
    ServerState,
    ValidateState,
    Workunit,
    find_index,
)

TEN_DAYS = 10 * 86400.0


class InstanceCounts(NamedTuple):
    """How many instances of a workunit there are of each sort, or whether there is one."""

    unsent: int
    in_progress: int
    successes: int
    errors: int
    has_unsendable: bool
    has_new_success: bool


def transition(
    workunit: Workunit, results: Sequence[Result], now: float, *, delete_delay: float = 0.0
) -> tuple[Workunit, Results]:
    """Make one pass over a workunit and return its rows as they are afterwards.

    *delete_delay* is the project's setting of that name: files are kept so many seconds
    after the last report.  Rows that need no change are returned as they came.
    """
    rows = list(results)
    _time_out_overdue(workunit, rows, now)
    counts = _count_instances(rows)
    updated = workunit.copy()
    if counts.has_new_success and counts.successes >= workunit.min_quorum:
        updated.need_validate = True
    new_count, has_too_many = _new_instances_needed(workunit, counts, len(rows))
    if counts.has_unsendable:
        updated.error_mask |= ErrorMask.COULDNT_SEND_RESULT
    if counts.errors > workunit.max_error_results:
        updated.error_mask |= ErrorMask.TOO_MANY_ERROR_RESULTS
    if has_too_many:
        updated.error_mask |= ErrorMask.TOO_MANY_TOTAL_RESULTS
    if updated.error_mask:
        _give_up(updated, rows)
    elif new_count and workunit.canonical_instance is None:
        rows += _new_instances(workunit, rows, new_count)
    release_time = NEVER
    if workunit.assimilate_state == AssimilateState.DONE:
        release_time = _release_files_or_wait(updated, rows, now, delete_delay)
    updated.transition_time = min(_next_pass_time(updated, rows, now), release_time)
    if updated == workunit:
        updated = workunit
    return updated, tuple(results if rows == list(results) else rows)


def _time_out_overdue(workunit: Workunit, rows: list[Result], now: float) -> None:
    """Time out what is overdue, and mark the successes that came too late to be judged."""
    is_canonical_file_deleted = _is_canonical_file_deleted(workunit, rows)
    for index, row in enumerate(rows):
        if row.server_state == ServerState.IN_PROGRESS:
            if row.report_deadline <= now:
                rows[index] = replace(row, server_state=ServerState.OVER, outcome=Outcome.NO_REPLY)
        elif (
            is_canonical_file_deleted
            and row.outcome == Outcome.SUCCESS
            and row.validate_state == ValidateState.INIT
        ):
            rows[index] = replace(row, validate_state=ValidateState.TOO_LATE)


def _is_canonical_file_deleted(workunit: Workunit, rows: Sequence[Result]) -> bool:
    """Whether there is a canonical result, but no longer a file to compare others with."""
    if workunit.canonical_instance is None:
        return False
    canonical = rows[find_index(workunit, rows, workunit.canonical_instance)]
    return canonical.file_delete_state == FileDeleteState.DONE


def _count_instances(rows: Sequence[Result]) -> InstanceCounts:
    """Count the instances by what became of them."""
    finished = [row for row in rows if row.server_state == ServerState.OVER]
    successes = [row for row in finished if row.outcome == Outcome.SUCCESS]
    in_progress = sum(row.server_state == ServerState.IN_PROGRESS for row in rows)
    return InstanceCounts(
        unsent=len(rows) - len(finished) - in_progress,
        in_progress=in_progress,
        successes=sum(row.validate_state != ValidateState.INVALID for row in successes),
        errors=sum(row.is_error for row in finished),
        has_unsendable=any(row.outcome == Outcome.COULDNT_SEND for row in finished),
        has_new_success=any(row.validate_state == ValidateState.INIT for row in successes),
    )


def _new_instances_needed(
    workunit: Workunit, counts: InstanceCounts, total: int
) -> tuple[int, bool]:
    """Return how many new instances are to be made, and whether that would be too many in all.

    If it would, the number means nothing, because the workunit is given up.

    Every instance that failed, timed out, was INVALID or not needed has to be replaced, even when
    there is a canonical result.  So a workunit with a good output may be given up as well.
    """
    useful = counts.unsent + counts.in_progress + counts.successes
    missing = max(0, workunit.target_nresults - useful)
    may_be_made = workunit.max_total_results - total
    return min(missing, may_be_made), may_be_made < 0 or (may_be_made == 0 and missing > 0)


def _give_up(updated: Workunit, rows: list[Result]) -> None:
    """Send nothing more, check nothing more, and have the failure assimilated.

    Instances in progress are left alone: nothing marks them, and they may still report.
    """
    for index, row in enumerate(rows):
        if row.server_state <= ServerState.UNSENT:
            rows[index] = row.as_not_needed()
        elif row.outcome == Outcome.SUCCESS and row.validate_state in NOT_YET_JUDGED:
            rows[index] = replace(row, validate_state=ValidateState.NO_CHECK)
    if updated.assimilate_state == AssimilateState.INIT:
        updated.assimilate_state = AssimilateState.READY


def _new_instances(workunit: Workunit, rows: Sequence[Result], count: int) -> list[Result]:
    """Return *count* unsent instances, numbered on from the highest there is."""
    first = max((row.instance for row in rows), default=-1) + 1
    return [Result(workunit.id, workunit.name, n) for n in range(first, first + count)]


def _release_files_or_wait(
    updated: Workunit, rows: list[Result], now: float, delete_delay: float
) -> float:
    """Release the files for deletion that an assimilated workunit does not need any more.

    If *delete_delay* has not yet passed since the last report, it returns when it will have passed,
    otherwise NEVER.
    """
    if delete_delay:
        received = [
            row.received_time or 0.0 for row in rows if row.server_state == ServerState.OVER
        ]
        release_time = max(received, default=0.0) + delete_delay
        if now < release_time:
            return release_time
    are_all_over = all(_is_over_and_judged(row, now) for row in rows)
    if are_all_over and updated.file_delete_state == FileDeleteState.INIT:
        updated.file_delete_state = FileDeleteState.READY
    for index, row in enumerate(rows):
        # The canonical output goes last, because late results are compared with it.
        if row.instance == updated.canonical_instance and not are_all_over:
            continue
        if row.file_delete_state == FileDeleteState.INIT and _may_delete_output(row):
            rows[index] = replace(row, file_delete_state=FileDeleteState.READY)
    return NEVER


def _is_over_and_judged(row: Result, now: float) -> bool:
    """Whether nothing more is to come of an instance (a time-out counts as its end)."""
    if row.server_state != ServerState.OVER:
        return False
    if row.outcome == Outcome.SUCCESS:
        return row.validate_state != ValidateState.INIT
    return row.outcome != Outcome.NO_REPLY or row.report_deadline <= now


def _may_delete_output(row: Result) -> bool:
    """Whether an output may be deleted: after an error at once, after a success when it was judged.

    The output of a VALIDATE_ERROR stays for ever, because BOINC's rule forgets this outcome.
    """
    if row.outcome == Outcome.SUCCESS:
        return row.validate_state != ValidateState.INIT
    return row.outcome == Outcome.CLIENT_ERROR


def _next_pass_time(updated: Workunit, rows: Sequence[Result], now: float) -> float:
    """Return the earliest deadline of an instance in progress; if none is, the safety net's end."""
    if updated.canonical_instance is not None or updated.error_mask:
        next_pass = NEVER
    else:
        next_pass = now + max_seconds_between_passes(updated)
    for row in rows:
        if row.server_state == ServerState.IN_PROGRESS and row.report_deadline < next_pass:
            next_pass = row.report_deadline
    return next_pass


def max_seconds_between_passes(workunit: Workunit) -> float:
    """Return after how many seconds there is a pass over an undecided workunit in any case."""
    return max(float(int(1.5 * workunit.delay_bound)), TEN_DAYS)
