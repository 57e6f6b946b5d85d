"""The counters of a simulation: requests, jobs, their instances, and wasted computation."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Counters:
    """Totals since the beginning of a simulation."""

    requests: int = 0
    """Requests of clients to the scheduler."""

    # Instances (attempts at a job).  One that has missed its deadline may still succeed later.
    sent: int = 0
    successes: int = 0
    errors: int = 0
    missed_deadlines: int = 0
    aborted: int = 0
    """Given up before they started, because they were not needed."""
    ignored: int = 0
    """Reports that the server ignored, such as duplicates."""
    valid: int = 0
    invalid: int = 0

    jobs: int = 0
    jobs_done: int = 0
    jobs_failed: int = 0
    """Delivered as failed; a late instance may have rescued some of them since."""
    jobs_wrong: int = 0
    """Done, but with a wrong output."""
    jobs_replicated: int = 0
    """Sent to more than one host, because the first was not trusted."""

    # Work, in floating-point operations.
    work_valid: float = 0.0
    work_done: float = 0.0
    """One instance's work for each job that is done."""
    work_in_errors: float = 0.0
    work_invalid: float = 0.0
    work_in_successes: float = 0.0

    @property
    def waste(self) -> dict[str, float]:
        """The wasted work, by cause."""
        redundant = self.work_valid - self.work_done
        unjudged = self.work_in_successes - self.work_valid - self.work_invalid
        return {
            "errors": self.work_in_errors,
            "invalid": self.work_invalid,
            "redundancy": max(redundant, 0.0),
            "not judged": max(unjudged, 0.0),
        }
