"""Reads the progress that running jobs report through ``pyboinc_fraction_done``.

Each *instance* (attempt at a job) runs the user's code, the *slave*, in a directory called a
*slot*.  The slave writes its progress to a file there, which the server, ``pyboinc status`` and
the web pages all read.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import NamedTuple

from pyboinc import disk
from pyboinc.backends import Counts
from pyboinc.backends.local.hosts import is_emulated
from pyboinc.backends.local.store import Store, Tally
from pyboinc.errors import RejectedResult
from pyboinc.project import ServerState
from pyboinc.slave import FRACTION_DONE
from pyboinc.worker.slots import has_begun

_MAX_FILE_SIZE = 100
"""The maximum size of a progress file, in bytes."""


class SentInstance(NamedTuple):
    """An instance sent to a host: its workunit ID, the time sent (s), and the path of its slot.

    *quorum* is the number of instances its job needs.  *slot* is None at a real BOINC client.
    """

    workunit: int
    sent: float
    slot: str | None
    quorum: int = 1


class SlaveProgress(NamedTuple):
    """An instance's completed fraction (0 to 1), and its growth per second (0 if unknown)."""

    fraction: float
    pace: float


class RunningProgress(NamedTuple):
    """The number of running jobs, the sum of their completed fractions, and its rate per second."""

    running: int = 0
    partial: float = 0.0
    pace: float = 0.0


def progress_of(instances: Iterable[SentInstance]) -> RunningProgress:
    """Sum up the progress of *instances*, ignoring those that are still queued.

    A slave that reports no progress is assumed to be as fast as the average of the others.
    """
    running = list(filter(is_running, instances))
    fractions, paces = [], []
    for instance in running:
        progress = read_progress(instance.slot)
        if progress is None:
            continue
        fractions.append(progress.fraction / instance.quorum)
        if progress.pace:
            paces.append(progress.pace / instance.quorum)
    pace = sum(paces) / len(paces) * len(running) if paces else 0.0
    workunits = {instance.workunit for instance in running}
    return RunningProgress(len(workunits), sum(fractions), pace)


def counts_of(tally: Tally, progress: RunningProgress) -> Counts:
    """Combine a batch's *tally* with the *progress* of its running instances."""
    running = min(progress.running, tally.unfinished)
    return Counts(
        total=tally.total,
        queued=tally.unfinished - running,
        running=running,
        done=tally.done,
        failed=tally.failed,
        retries=tally.retries,
        partial=progress.partial,
        pace=progress.pace,
    )


def sent_instances(store: Store, batch: int, slots_folder: str) -> list[SentInstance]:
    """Return the in-progress instances of *batch*, with slot paths under *slots_folder*."""
    rows = store.execute(
        "select w.id, r.sent_time, r.host, r.slot, w.min_quorum from result r join workunit w "
        "on w.id = r.workunit where w.batch = ? and r.server_state = ? "
        "and w.canonical_instance is null",
        (batch, int(ServerState.IN_PROGRESS)),
    )
    instances = []
    for workunit, sent_time, host, slot_number, quorum in rows:
        # An emulated instance whose report is delayed has already released its slot.  Its path then
        # ends in "None" and does not exist, so the instance counts as not running.
        slot = f"{slots_folder}/{slot_number}" if is_emulated(host) else None
        instances.append(SentInstance(workunit, sent_time or 0.0, slot, quorum))
    return instances


def read_progress(slot: str | None) -> SlaveProgress | None:
    """Return the progress of the slave in *slot*, or None if it has reported none."""
    if slot is None:
        return None
    try:
        text = disk.read_bounded(f"{slot}/{FRACTION_DONE}", _MAX_FILE_SIZE)
        fraction, *optional = map(float, text.split())
    except (OSError, ValueError, RejectedResult):  # a slave may write anything into its slot
        return None
    pace = optional[0] if optional else 0.0  # a slave may not know its pace
    is_valid = 0.0 <= fraction <= 1.0 and 0.0 <= pace < math.inf
    return SlaveProgress(fraction, pace) if is_valid else None


def is_running(instance: SentInstance) -> bool:
    """Whether *instance* has started; instances at real clients are assumed to have."""
    return instance.slot is None or has_begun(instance.slot, instance.sent)
