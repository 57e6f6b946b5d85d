"""Converts rows of BOINC's ``result`` table into the reports that the user's program receives.

A row becomes an :class:`Attempt`: one run of the *slave* (the user's code) on one host.  A
:class:`Failure` describes a job that the project gave up on, with all of its attempts.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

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


def _read_limits(directory: JobDirectory, sequence: int) -> tuple[Limits, set[str]]:
    """Return a job's limits, and the names of those that only an edit of the program can raise."""
    overrides, record = directory.spool.call(sequence).limits, directory.run_record
    return Limits(**record.limits).replace(**overrides), {*overrides, *record.limits_in_program}


def make_attempts(
    rows: Sequence[ResultRow], directory: JobDirectory, sequence: int
) -> tuple[Attempt, ...]:
    """Convert the *rows* of the job with this *sequence* (its number within the batch)."""
    limits, set_in_program = _read_limits(directory, sequence)
    attempts = []
    for attempt in map(make_attempt, rows):
        name = LIMITS_BY_EXIT_STATUS.get(attempt.exit_status)
        if name and attempt.outcome == CLIENT_ERROR and not attempt.signal:
            message = limit_message(name, getattr(limits, name), in_program=name in set_in_program)
            attempt = replace(attempt, stderr=f"{attempt.stderr.rstrip()}\n{message}\n".lstrip())
        attempts.append(attempt)
    return mark_uncompared_as_success(attempts, limits.quorum)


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


def make_failure(workunit: Workunit, rows: Sequence[ResultRow], directory: JobDirectory) -> Failure:
    """Build the report for a *workunit* that has failed, given the *rows* of its results."""
    sequence, error_mask = workunit.sequence, workunit.error_mask
    attempts = make_attempts(rows, directory, sequence)
    outcomes = {attempt.outcome for attempt in attempts}
    if outcomes == {OUTCOME_TEXTS[Outcome.NO_REPLY]} and not error_mask & ErrorMask.CANCELLED:
        limits, set_in_program = _read_limits(directory, sequence)
        hosts = {attempt.host for attempt in attempts}
        reason = deadline_message(limits.delay_bound, len(hosts), "delay_bound" in set_in_program)
    else:
        reason = describe_error_mask(error_mask)
    if workunit.is_purged:
        reason += ", the hosts' reports are no longer in the project's database"
    return Failure(sequence, workunit.name.job_name, reason, error_mask, attempts)


def describe_error_mask(error_mask: int) -> str:
    # PyBOINC cancels a workunit with one of these bits.  It also lowers the workunit's limits, so
    # BOINC may add misleading "too many ..." bits afterwards.
    cancel_bits = error_mask & (ErrorMask.COULDNT_SEND_RESULT | ErrorMask.CANCELLED)
    reasons = [text for bit, text in REASONS_OF_ERRORS.items() if bit & (cancel_bits or error_mask)]
    return ", ".join(reasons) or "given up"
