"""Converts the emulator's database rows into the public :class:`Attempt` and :class:`Failure`.

One run of a job is an *instance*.  It is stored as a BOINC ``Result`` plus an ``Execution`` (how it
ran), and shown to users as an ``Attempt``.  A *slot* is the directory in which it runs.
"""

from __future__ import annotations

from dataclasses import replace

from pyboinc.backends import WITHDRAWN, Attempt, Failure
from pyboinc.backends.jobs import mark_uncompared_as_success
from pyboinc.backends.local.store import Execution, StoredJob
from pyboinc.project import Result, ServerState, is_withdrawn
from pyboinc.project.states import REASONS_OF_ERRORS, describe_outcome
from pyboinc.worker.slots import has_begun, read_printed, read_stderr


def failure_of(job: StoredJob) -> Failure:
    """Build the failure report of a failed job."""
    mask = job.workunit.error_mask
    reasons = [text for bit, text in REASONS_OF_ERRORS.items() if mask & bit]
    return Failure(
        index=job.details.sequence,
        name=job.workunit.name,
        reason=", ".join(reasons) or "given up",
        error_mask=int(mask),
        attempts=attempts_of(job),
    )


def attempts_of(job: StoredJob, slots_folder: str = "") -> tuple[Attempt, ...]:
    """Return the instances of a job that were sent to hosts.

    With *slots_folder*, running instances include their stderr so far, and instances still queued
    at a worker are omitted.
    """
    attempts = []
    for result in job.results:
        if not result.host:
            continue
        execution = job.executions.get(result.instance) or Execution()
        attempt = _make_attempt(result, execution)
        if slots_folder and attempt.outcome == "in progress" and execution.slot is not None:
            slot = find_running_slot(job, result, slots_folder)
            if slot is None:
                continue
            stderr = read_stderr(slot) or read_printed(slot).decode("utf-8", "replace")
            attempt = replace(attempt, stderr=stderr)
        attempts.append(attempt)
    return mark_uncompared_as_success(attempts, job.workunit.min_quorum)


def find_running_slot(job: StoredJob, result: Result, slots_folder: str) -> str | None:
    """Return the path of the slot in which an instance is running, or None if it is not."""
    execution = job.executions.get(result.instance)
    if result.server_state != ServerState.IN_PROGRESS or not execution or execution.slot is None:
        return None
    slot = f"{slots_folder}/{execution.slot}"
    return slot if has_begun(slot, result.sent_time or 0.0) else None


def _make_attempt(result: Result, execution: Execution) -> Attempt:
    outcome = describe_outcome(result.outcome, result.validate_state)
    exit_status = result.exit_status
    if is_withdrawn(result):
        outcome, exit_status = WITHDRAWN, 0
    return Attempt(
        instance=result.instance,
        host=result.host or "",
        outcome=outcome,
        exit_status=exit_status,
        signal=bool(execution.signal),
        stderr=execution.stderr,
        python=execution.python,
        platform=execution.platform,
        elapsed=execution.elapsed,
        sent=result.sent_time or 0.0,
        received=result.received_time or 0.0,
    )
