"""Converts rows of BOINC's ``result`` table into the reports that the user's program receives.

An :class:`Attempt` describes one instance of a job: one run of the slave (the user's code) on one
host.  A :class:`Failure` describes a job that the project gave up, with all of its attempts.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import replace

from pyboinc.backends import Attempt, Failure
from pyboinc.backends.boinc.database import as_text
from pyboinc.backends.boinc.queries import InstanceRow
from pyboinc.backends.client_stderr import LIMITS_BY_EXIT_STATUS, read_task_report
from pyboinc.config.limit_message import deadline_message, limit_message
from pyboinc.config.limits import Limits
from pyboinc.project.states import (
    OUTCOME_TEXTS,
    REASONS_OF_ERRORS,
    ErrorMask,
    Outcome,
    ServerState,
    describe_outcome,
)

_CLIENT_MESSAGE_PATTERN = re.compile(r"<message>\n?(.*?)</message>", re.DOTALL)


def make_attempt(row: InstanceRow) -> Attempt:
    """Convert a database *row* into an :class:`Attempt`."""
    stderr = as_text(row.stderr)
    report = read_task_report(stderr)
    outcome, exit_status = "in progress", row.exit_status
    if row.server_state == ServerState.OVER:
        outcome = describe_outcome(row.outcome, row.validate_state)
    if row.outcome in (Outcome.SUCCESS, Outcome.VALIDATE_ERROR) and not row.has_output:
        # No output means that the slave failed, even though the BOINC client reported success.
        outcome, exit_status = OUTCOME_TEXTS[Outcome.CLIENT_ERROR], 1
    return Attempt(
        instance=int(row.name.rpartition("_")[2]),
        host=row.host_name or f"host {row.host_id}",
        outcome=outcome,
        exit_status=report.signal or report.status or exit_status,
        signal=report.signal > 0,
        stderr=slave_stderr(stderr),
        platform=row.os_name or "",
        elapsed=float(row.elapsed_time or 0.0),
        sent=float(row.sent_time or 0.0),
        received=float(row.received_time or 0.0),
    )


def slave_stderr(text: str) -> str:
    """Return the slave's stderr without the client's tags; if empty, the client's error message."""
    report = read_task_report(text)
    if report.stderr.strip():
        return report.stderr.removeprefix("\n")
    if message := _CLIENT_MESSAGE_PATTERN.search(report.message):
        return message[1].strip()
    is_from_client = "<core_client_version>" in text
    return "" if is_from_client else text


def add_limit_message(attempt: Attempt, limits: Limits, own_limits: Collection[str]) -> Attempt:
    """Return *attempt*, with a line appended to its stderr if it exceeded a limit.

    *own_limits* names the limits that the user's program set itself.
    """
    name = LIMITS_BY_EXIT_STATUS.get(attempt.exit_status)
    if name is None or attempt.signal or attempt.outcome != OUTCOME_TEXTS[Outcome.CLIENT_ERROR]:
        return attempt
    message = limit_message(name, getattr(limits, name), in_program=name in own_limits)
    return replace(attempt, stderr=f"{attempt.stderr.rstrip()}\n{message}\n".lstrip())


def make_failure(
    sequence: int,
    name: str,
    error_mask: int,
    attempts: Sequence[Attempt],
    *,
    limits: Limits,
    own_limits: Collection[str] = (),
    is_purged: bool = False,
) -> Failure:
    """Build the report for job number *sequence*, whose workunit ended with *error_mask*.

    *own_limits* names the limits that the user's program set itself.  *is_purged* is true if the
    project has already deleted the job's rows from its database.
    """
    # Cancelling also lowers the job's limits, so "limit reached" bits are misleading in that case.
    cancel_bits = error_mask & (ErrorMask.COULDNT_SEND_RESULT | ErrorMask.CANCELLED)
    reason_bits = cancel_bits or error_mask
    reasons = [text for bit, text in REASONS_OF_ERRORS.items() if reason_bits & bit]
    outcomes = {attempt.outcome for attempt in attempts}
    all_missed_deadline = outcomes == {OUTCOME_TEXTS[Outcome.NO_REPLY]}
    if all_missed_deadline and not error_mask & ErrorMask.CANCELLED:
        hosts = len({attempt.host for attempt in attempts})
        reasons = [deadline_message(limits.delay_bound, hosts, "delay_bound" in own_limits)]
    if is_purged:
        reasons.append("what its hosts said is gone from the project's database")
    return Failure(sequence, name, ", ".join(reasons) or "given up", error_mask, tuple(attempts))
