"""What people do to a workunit: make it, give it other limits, cancel it, make it run again.

Sources: BOINC ``tools/backend_lib.cpp`` (``create_work2()``, ``cancel_job()``) and
``tools/process_input_template.cpp``.  All other functions are ours.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from pyboinc.errors import ConfigurationError
from pyboinc.project.states import (
    EXIT_ABORTED_BY_PROJECT,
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


def create_workunit(
    id: int,  # noqa: A002 - the name of BOINC's column
    name: str,
    now: float,
    **columns: Any,
) -> Workunit:
    """Return a new workunit, as ``create_work`` makes it; it has no results yet.

    *columns* are its batch, priority and limits.  The defaults are BOINC's: no retries at all.
    Limits below the target are raised to it, as BOINC does; a combination that BOINC refuses raises
    :class:`ConfigurationError`.
    """
    workunit = Workunit(id, name, transition_time=now, **columns)
    target = workunit.target_nresults
    workunit.max_success_results = max(workunit.max_success_results, target)
    workunit.max_total_results = max(workunit.max_total_results, target)
    _check_limits(workunit)
    return workunit


def _check_limits(workunit: Workunit) -> None:
    """Raise :class:`ConfigurationError` for limits that BOINC refuses.

    A quorum above the target is allowed, as in BOINC, though it can never be reached.
    """
    for name in ("min_quorum", "target_nresults", "max_error_results"):
        if getattr(workunit, name) < 1:
            raise ConfigurationError(
                f"workunit {workunit.name}: {name} is {getattr(workunit, name)}, "
                "but must be at least 1"
            )
    total = workunit.max_total_results
    for name in ("max_success_results", "max_error_results"):
        if getattr(workunit, name) > total:
            raise ConfigurationError(
                f"workunit {workunit.name}: {name} is {getattr(workunit, name)}, more than "
                f"max_total_results, {total}; lower the one or raise the other"
            )


def limit(
    workunit: Workunit,
    results: Sequence[Result],
    now: float,
    *,
    priority: int,
    delay_bound: float,
    quorum: int,
    max_error_results: int,
    max_total_results: int,
) -> tuple[Workunit, Results]:
    """Return the rows of an unfinished workunit after it was given other limits.

    BOINC has no such command, so this is an administrator's update of the database.  An instance in
    progress keeps its deadline, unless the new one is later.  If the quorum changes, the successes
    so far may be enough.
    """
    rows = list(results)
    for index, row in enumerate(rows):
        deadline = (row.sent_time or 0.0) + delay_bound
        if row.server_state == ServerState.IN_PROGRESS and deadline > row.report_deadline:
            rows[index] = replace(row, report_deadline=deadline)
    updated = workunit.copy()
    updated.priority, updated.delay_bound = priority, delay_bound
    updated.max_error_results = max_error_results
    updated.max_total_results = updated.max_success_results = max_total_results
    if quorum != workunit.min_quorum:
        updated.min_quorum = updated.target_nresults = quorum
        successes = [row for row in rows if row.outcome == Outcome.SUCCESS]
        updated.need_validate = (
            sum(row.validate_state in NOT_YET_JUDGED for row in successes) >= quorum
        )
    updated.transition_time = now
    _check_limits(updated)
    return updated, tuple(rows)


def cancel(workunit: Workunit, results: Sequence[Result], now: float) -> tuple[Workunit, Results]:
    """Return the rows after the workunit was cancelled: nothing more is sent.

    Instances in progress go on until their clients hear of it; see
    :func:`pyboinc.project.abort_request`.
    """
    rows = tuple(
        row.as_not_needed() if row.server_state <= ServerState.UNSENT else row for row in results
    )
    error_mask = workunit.error_mask | ErrorMask.CANCELLED
    return replace(workunit, error_mask=error_mask, transition_time=now), rows


def expire(
    workunit: Workunit, results: Sequence[Result], instances: Iterable[int], now: float
) -> tuple[Workunit, Results]:
    """Return the rows after the deadline of *instances* was moved to *now*.

    The transitioner will time them out at its next pass.  Instances that are not in progress have
    no deadline, and are left as they are.  BOINC has no such command, so this is an administrator's
    update of the database, for a host that is known to be gone.
    """
    rows = list(results)
    for instance in instances:
        index = find_index(workunit, rows, instance)
        row = rows[index]
        if row.server_state == ServerState.IN_PROGRESS:
            rows[index] = replace(row, report_deadline=min(row.report_deadline, now))
            if workunit.transition_time > now:
                workunit = replace(workunit, transition_time=now)
    return workunit, tuple(rows)


def withdraw(
    workunit: Workunit, results: Sequence[Result], instances: Iterable[int], now: float
) -> tuple[Workunit, Results]:
    """Return the rows after the project took back *instances* that are in progress or late.

    As after a detach, no later report of them is taken.  The exit status says that the project has
    ended them, and not the host.  BOINC has no such command.
    """
    rows = list(results)
    for instance in instances:
        index = find_index(workunit, rows, instance)
        rows[index] = replace(
            rows[index],
            server_state=ServerState.OVER,
            outcome=Outcome.CLIENT_DETACHED,
            exit_status=EXIT_ABORTED_BY_PROJECT,
            received_time=now,
        )
    return replace(workunit, transition_time=now), tuple(rows)


def is_withdrawn(result: Result) -> bool:
    """Whether the project has taken *result* back (:func:`withdraw`)."""
    is_over = result.outcome == Outcome.CLIENT_DETACHED
    return is_over and result.exit_status == EXIT_ABORTED_BY_PROJECT


def renew_attempts(workunit: Workunit, results: Sequence[Result]) -> Workunit:
    """Return *workunit* with as many attempts as it had at first, whatever became of *results*."""
    updated = workunit.copy()
    updated.max_error_results += sum(row.is_error for row in results)
    updated.max_total_results += len(results)
    return updated


def reissue(
    workunit: Workunit,
    results: Sequence[Result],
    now: float,
    *,
    target_nresults: int | None = None,
) -> tuple[Workunit, Results]:
    """Return the rows of a finished workunit after an administrator has asked to run it again.

    That is for a workunit that failed, or whose output was damaged after it was delivered.  BOINC
    has no such command.

    The decision is undone: the workunit has no error mask and no canonical result, and will be
    assimilated again.  Outputs that were reported become INVALID, but credit is kept.  The limits
    grow, so that the workunit gets as many attempts as it had at first.  *target_nresults*
    instances are made, by default as many as the quorum; instances that are in progress or late
    count, too.  A workunit that is not finished is returned as it is.
    """
    if not workunit.finished:
        return workunit, tuple(results)
    rows = list(results)
    for index, row in enumerate(rows):
        if row.outcome == Outcome.SUCCESS and row.validate_state != ValidateState.INVALID:
            rows[index] = replace(row, validate_state=ValidateState.INVALID)
    updated = renew_attempts(workunit, rows)
    updated.need_validate = False
    updated.canonical_instance = None
    updated.error_mask = ErrorMask.NONE
    updated.assimilate_state = AssimilateState.INIT
    updated.file_delete_state = FileDeleteState.INIT
    updated.target_nresults = target_nresults or workunit.min_quorum
    updated.transition_time = now
    return updated, tuple(rows)
