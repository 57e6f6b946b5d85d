"""The assimilator: the BOINC daemon that delivers a finished workunit (a job) to its owner.

The rules follow BOINC's ``sched/assimilator.cpp``, ``do_pass()``, without deferred assimilation.
This module only updates the rows and determines what to deliver; the caller does the delivery.  A
workunit may be assimilated twice: first as failed, and again if an instance that was still running
returns a valid output.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pyboinc.project.states import (
    AssimilateState,
    ErrorMask,
    Output,
    Result,
    Workunit,
    find_index,
)


class Assimilation(NamedTuple):
    """What the owner of a workunit receives: a valid output, or the reasons for failure.

    ``instance`` and ``output`` belong to the canonical (accepted) result, and are None if the
    workunit failed.  Check ``instance`` first, because ``error_mask`` may be set even when there is
    a canonical result.  ``output`` alone may be None: a success that arrives after the failure is
    released for deletion at once, and the file deleter may run before the assimilator.
    """

    instance: int | None
    output: Output
    error_mask: ErrorMask


def assimilate(
    workunit: Workunit, results: Sequence[Result], now: float
) -> tuple[Workunit, Assimilation]:
    """Return the workunit marked as assimilated, and what to deliver to its owner."""
    updated = workunit.copy()
    output = None
    if workunit.canonical_instance is not None:
        output = results[find_index(workunit, results, workunit.canonical_instance)].output
    elif not workunit.error_mask:
        # Only rows that were edited by hand can reach this state.
        updated.error_mask = ErrorMask.NO_CANONICAL_RESULT
    updated.assimilate_state = AssimilateState.DONE
    updated.transition_time = now
    return updated, Assimilation(workunit.canonical_instance, output, updated.error_mask)
