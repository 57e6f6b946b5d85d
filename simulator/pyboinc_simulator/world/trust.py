"""Rules for how far the server trusts a host: its daily job quota, and adaptive replication.

Rules as in BOINC: the quota in ``sched/sched_result.cpp`` and ``sched/validator.cpp``
(``DB_HOST_APP_VERSION::max_jobs_per_day``), adaptive replication in ``sched/sched_send.cpp``.
"""

from __future__ import annotations

MIN_CONSECUTIVE_VALID = 10
"""The consecutive valid results needed before a host's jobs go unreplicated (sched_send.cpp)."""


def quota_after_success(quota: int, daily_quota: int) -> int:
    """Double the quota after a reported success, up to the project's daily quota."""
    return quota if quota >= daily_quota else min(2 * quota, daily_quota)


def quota_after_error(quota: int) -> int:
    """Decrement the quota after an error or a missed deadline, down to 1."""
    return max(quota - 1, 1)


def quota_after_valid(quota: int) -> int:
    """Increment the quota after a valid result, even beyond the project's daily quota."""
    return quota + 1


def quota_after_invalid(quota: int, daily_quota: int) -> int:
    """Decrement the quota after an invalid result, if it exceeds the project's daily quota."""
    return quota - 1 if quota > daily_quota else quota


def is_trusted(consecutive_valid: int, draw: float) -> bool:
    """Return whether a host's next job can skip replication.  *draw* is uniform in [0, 1).

    A host whose last n results were valid is still spot-checked with probability 1/n.
    """
    return consecutive_valid >= MIN_CONSECUTIVE_VALID and draw > 1.0 / consecutive_valid
