"""Converts rows of BOINC's ``result`` table into the reports that the user's program receives.

A row becomes an :class:`Attempt`: one run of the *slave* (the user's code) on one host.  A
:class:`Failure` describes a job that the project gave up on, with all of its attempts.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import NamedTuple

from pyboinc.backends import Attempt, Failure
from pyboinc.backends.attempts import CLIENT_ERROR, mark_uncompared_as_success
from pyboinc.backends.boinc.batch import Workunit
from pyboinc.backends.boinc.database import as_text
from pyboinc.backends.boinc.results import ResultRow
from pyboinc.backends.client_stderr import LIMITS_BY_EXIT_STATUS, TaskReport, read_task_report
from pyboinc.config.limits import Limits, deadline_message, limit_message
from pyboinc.jobdir import JobDirectory
from pyboinc.project.states import (
    OUTCOME_TEXTS,
    REASONS_OF_ERRORS,
    ErrorMask,
    Outcome,
    ServerState,
    describe_outcome,
)

_CLIENT_MESSAGE_PATTERN = re.compile(r"<message>\n?(.*?)</message>", re.DOTALL)


class JobLimits(NamedTuple):
    """A job's limits, and where they come from, which decides how users are told to raise them."""

    values: Limits
    #: the names of the limits that are set in the program's code, rather than by flags or defaults
    set_by_program: Collection[str] = ()


def read_job_limits(directory: JobDirectory, sequence: int) -> JobLimits:
    """Return the limits of the job with this *sequence* (its number within the batch)."""
    overrides, record = directory.spool.call(sequence).limits, directory.run_record
    return JobLimits(
        Limits(**record.limits).replace(**overrides), {*overrides, *record.limits_in_program}
    )


def make_attempts(rows: Sequence[ResultRow], limits: JobLimits) -> tuple[Attempt, ...]:
    """Convert the *rows* of one job into attempts."""
    attempts = [_add_limit_message(make_attempt(row), limits) for row in rows]
    return mark_uncompared_as_success(attempts, limits.values.quorum)


def make_attempt(row: ResultRow) -> Attempt:
    """Convert one *row*, regardless of the job's limits and its other rows."""
    text = as_text(row.stderr)
    report = read_task_report(text)
    if row.outcome in (Outcome.SUCCESS, Outcome.VALIDATE_ERROR) and not row.has_output:
        # The slave failed, even though the BOINC client reported success.
        outcome, exit_status = CLIENT_ERROR, 1
    elif row.server_state == ServerState.OVER:
        outcome, exit_status = describe_outcome(row.outcome, row.validate_state), row.exit_status
    else:
        outcome, exit_status = "in progress", row.exit_status
    return Attempt(
        instance=int(row.name.rpartition("_")[2]),
        host=row.host_name or f"host {row.host_id}",
        outcome=outcome,
        # What the slave said about its end is more precise than the client's status.
        exit_status=report.signal or report.status or exit_status,
        signal=report.signal > 0,
        stderr=_stderr_to_show(report, text),
        platform=row.os_name or "",
        elapsed=float(row.elapsed_time or 0.0),
        sent=float(row.sent_time or 0.0),
        received=float(row.received_time or 0.0),
    )


def _stderr_to_show(report: TaskReport, raw_text: str) -> str:
    """Return the slave's stderr or, if that is empty, the error message of client or server."""
    if report.stderr.strip():
        return report.stderr.removeprefix("\n")
    if message := _CLIENT_MESSAGE_PATTERN.search(report.message):
        return message[1].strip()
    is_from_client = "<core_client_version>" in raw_text
    return "" if is_from_client else raw_text


def _add_limit_message(attempt: Attempt, limits: JobLimits) -> Attempt:
    """Return *attempt*, with a line appended to its stderr if it exceeded a limit."""
    name = LIMITS_BY_EXIT_STATUS.get(attempt.exit_status)
    if name is None or attempt.signal or attempt.outcome != CLIENT_ERROR:
        return attempt
    value = getattr(limits.values, name)
    message = limit_message(name, value, in_program=name in limits.set_by_program)
    return replace(attempt, stderr=f"{attempt.stderr.rstrip()}\n{message}\n".lstrip())


def make_failure(workunit: Workunit, attempts: Sequence[Attempt], limits: JobLimits) -> Failure:
    """Build the report for a *workunit* that has failed."""
    reasons = _failure_reasons(workunit.error_mask, attempts, limits)
    if workunit.is_purged:
        reasons.append("the hosts' reports are no longer in the project's database")
    reason = ", ".join(reasons) or "given up"
    name = workunit.name.job_name
    return Failure(workunit.sequence, name, reason, workunit.error_mask, tuple(attempts))


def _failure_reasons(error_mask: int, attempts: Sequence[Attempt], limits: JobLimits) -> list[str]:
    outcomes = {attempt.outcome for attempt in attempts}
    if outcomes == {OUTCOME_TEXTS[Outcome.NO_REPLY]} and not error_mask & ErrorMask.CANCELLED:
        host_count = len({attempt.host for attempt in attempts})
        is_set_by_program = "delay_bound" in limits.set_by_program
        return [deadline_message(limits.values.delay_bound, host_count, is_set_by_program)]
    # PyBOINC cancels a workunit with one of these bits.  It also lowers the workunit's limits, so
    # BOINC may add misleading "too many ..." bits afterwards.
    cancel_bits = error_mask & (ErrorMask.COULDNT_SEND_RESULT | ErrorMask.CANCELLED)
    return [text for bit, text in REASONS_OF_ERRORS.items() if bit & (cancel_bits or error_mask)]
