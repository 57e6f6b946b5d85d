"""Runs the four BOINC daemons on a workunit (a job) until none has work left.

On a real server, each daemon wakes every few seconds and processes whatever is ready.  A caller
that can ignore this latency calls :func:`settle` after each event.  Real daemons may race; here
*order* sets their priority, and a daemon runs only when all those before it are idle.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from operator import eq
from typing import NamedTuple

from pyboinc.project.assimilator import Assimilation, assimilate
from pyboinc.project.file_deleter import delete_files, has_released_files
from pyboinc.project.states import AssimilateState, Result, Results, Workunit
from pyboinc.project.transitioner import transition
from pyboinc.project.validator import Same, Valid, present, validate


class Daemon(StrEnum):
    """The daemons that change the rows of a workunit; the values are BOINC's names."""

    TRANSITIONER = "transitioner"
    VALIDATOR = "validator"
    ASSIMILATOR = "assimilator"
    FILE_DELETER = "file_deleter"


TRANSITIONER, VALIDATOR, ASSIMILATOR, FILE_DELETER = Daemon

#: The order in which the daemons run on a lightly loaded server.
DEFAULT_ORDER = (TRANSITIONER, VALIDATOR, ASSIMILATOR, FILE_DELETER)


class Settled(NamedTuple):
    """The rows once all daemons are idle, and the assimilations that took place."""

    workunit: Workunit
    results: Results
    assimilations: tuple[Assimilation, ...]


def has_work(daemon: Daemon, workunit: Workunit, results: Sequence[Result], now: float) -> bool:
    """Return whether *daemon* has work to do on this workunit."""
    if daemon is TRANSITIONER:
        return workunit.transition_time <= now
    if daemon is VALIDATOR:
        return workunit.need_validate
    if daemon is ASSIMILATOR:
        return workunit.assimilate_state == AssimilateState.READY
    return has_released_files(workunit, results)


def settle(
    workunit: Workunit,
    results: Sequence[Result],
    now: float,
    *,
    order: Sequence[Daemon] = DEFAULT_ORDER,
    valid: Valid = present,
    same: Same = eq,
    delete_delay: float = 0.0,
) -> Settled:
    """Run the daemons on one workunit until none has anything to do.

    Unchanged rows are returned as the same objects.  *valid* and *same* are passed to the
    validator, and *delete_delay* (in seconds) to the transitioner.
    """
    rows: Results = tuple(results)
    assimilations: tuple[Assimilation, ...] = ()
    while True:
        for daemon in order:
            if has_work(daemon, workunit, rows, now):
                break
        else:
            return Settled(workunit, rows, assimilations)
        if daemon is TRANSITIONER:
            workunit, rows = transition(workunit, rows, now, delete_delay=delete_delay)
        elif daemon is VALIDATOR:
            workunit, rows = validate(workunit, rows, now, valid=valid, same=same)
        elif daemon is ASSIMILATOR:
            workunit, assimilation = assimilate(workunit, rows, now)
            assimilations += (assimilation,)
        else:
            workunit, rows = delete_files(workunit, rows)
