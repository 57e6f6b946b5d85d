"""How far the running instances are, as their slaves say by ``pyboinc_fraction_done``.

A slave writes that into a file in its slot.  So everybody who may read the job directory can read
it: the project's process, ``pyboinc status`` and the web pages.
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
"""The largest file of a slave that is read, in bytes."""


class SentInstance(NamedTuple):
    """An instance that a host has: its workunit, when it was sent (s), and the path of its slot.

    It is one of the *quorum* instances that its job needs.  An instance at a real client has no
    slot.
    """

    workunit: int
    sent: float
    slot: str | None
    quorum: int = 1


class SlaveProgress(NamedTuple):
    """How much of an instance is done (0.0 to 1.0), and how much more each second, 0 if unknown."""

    fraction: float
    pace: float


class RunningProgress(NamedTuple):
    """How many jobs run, and how much of them is done, and how much more each second, in jobs."""

    running: int = 0
    partial: float = 0.0
    pace: float = 0.0


def progress_of(instances: Iterable[SentInstance]) -> RunningProgress:
    """Return how far these *instances* are.

    Instances that still wait at their hosts don't count.  A slave that has not said how far it is
    counts as being as fast as the others.
    """
    running = list(filter(is_running, instances))
    known = [(sent, progress) for sent in running if (progress := read_progress(sent.slot))]
    partial = sum(progress.fraction / sent.quorum for sent, progress in known)
    paces = [progress.pace / sent.quorum for sent, progress in known if progress.pace]
    pace = sum(paces) / len(paces) * len(running) if paces else 0.0
    return RunningProgress(len({sent.workunit for sent in running}), partial, pace)


def counts_of(tally: Tally, progress: RunningProgress) -> Counts:
    """Return how far a batch is; *progress* is that of its running instances."""
    unfinished = tally.total - tally.done - tally.failed
    running = min(progress.running, unfinished)
    return Counts(
        total=tally.total,
        queued=unfinished - running,
        running=running,
        done=tally.done,
        failed=tally.failed,
        retries=tally.retries,
        partial=progress.partial,
        pace=progress.pace,
    )


def sent_instances(store: Store, batch: int, slots_folder: str) -> list[SentInstance]:
    """Return the instances of *batch* that hosts have; their slots are in *slots_folder*."""
    rows = store.execute(
        "select w.id, r.sent_time, r.host, r.slot, w.min_quorum from result r join workunit w "
        "on w.id = r.workunit where w.batch = ? and r.server_state = ? "
        "and w.canonical_instance is null",
        (batch, int(ServerState.IN_PROGRESS)),
    )
    return [
        # An emulated instance has no slot any more while its report is on its way.  Then this path
        # ends with "None", and does not exist.
        SentInstance(
            workunit, sent or 0.0, f"{slots_folder}/{slot}" if is_emulated(host) else None, quorum
        )
        for workunit, sent, host, slot, quorum in rows
    ]


def read_progress(slot: str | None) -> SlaveProgress | None:
    """Return how far the slave in *slot* is; None if it has not said so."""
    if slot is None:
        return None
    try:
        text = disk.read_bounded(f"{slot}/{FRACTION_DONE}", _MAX_FILE_SIZE)
        fraction, pace, *_ = [*map(float, text.split()), 0.0]  # a slave may not know its pace
    except (OSError, ValueError, RejectedResult):  # a slave may write anything into its slot
        return None
    is_valid = 0.0 <= fraction <= 1.0 and 0.0 <= pace < math.inf
    return SlaveProgress(fraction, pace) if is_valid else None


def is_running(instance: SentInstance) -> bool:
    """Whether *instance* runs; if it is at a real client, nobody knows, and the answer is yes."""
    return instance.slot is None or has_begun(instance.slot, instance.sent)
