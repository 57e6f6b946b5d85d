"""The counters of a simulation: results, requests and wasted computation."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Measures:
    """Counts since the beginning of a simulation.

    Work is in FLOP.  A result is *sent*, and then ends as a success or an error, or misses its
    deadline (``no_replies``).  A result that is late may still be a success.
    """

    messages: int = 0
    """Requests of clients to the scheduler."""
    sent: int = 0
    successes: int = 0
    errors: int = 0
    no_replies: int = 0
    aborted: int = 0
    """Instances that clients gave up before they started, because they were not needed."""
    ignored: int = 0
    """Reports that the server ignored, such as duplicates."""
    valid: int = 0
    invalid: int = 0
    workunits: int = 0
    done: int = 0
    failed: int = 0
    """Workunits delivered as failed; a late result may have rescued some of them since."""
    wrong: int = 0
    """Workunits completed with a wrong output."""
    replicated: int = 0
    """Workunits that were sent to more than one host, because the first was not trusted."""
    flops_valid: float = 0.0
    """Work of results that were found valid, for which there is credit."""
    flops_done: float = 0.0
    """Work of the canonical results, each counted once."""
    flops_errors: float = 0.0
    flops_invalid: float = 0.0
    flops_returned: float = 0.0
    """Work of all results that came back as successes."""

    @property
    def waste(self) -> dict[str, float]:
        """The wasted work in FLOP, by cause."""
        redundant = self.flops_valid - self.flops_done
        unjudged = self.flops_returned - self.flops_valid - self.flops_invalid
        return {
            "errors": self.flops_errors,
            "invalid": self.flops_invalid,
            "redundancy": max(redundant, 0.0),
            "not judged": max(unjudged, 0.0),
        }
