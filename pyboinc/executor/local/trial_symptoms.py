"""Records the symptoms of calls in a local trial, to compare them with those on a host.

The trial writes its symptoms (``slave/calls/observers/symptoms.py``) to its slot, so that they
survive a kill.

A symptom's *identity* includes the innermost line of the user's code, which is its *place*.  A host
may mistake the user's code for a library's, and so name another line.  Each symptom is therefore
recorded here once for every line of its stack.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

from pyboinc.slave.calls.observers.symptoms import RAISED, Stack, Symptom, SymptomWatch, place_of

_FILE = "symptoms"


class TrialSymptoms:
    """Writes the symptoms of this process to a file in *slot*.

    The trial is interrupted as soon as it shows the symptom whose identity is *awaited*.  Create
    this object before the trial's file accesses are recorded, since it opens a file.
    """

    def __init__(self, slot: str, awaited: str) -> None:
        self._awaited = awaited
        self._pid = os.getpid()
        path = os.path.join(slot, _FILE)
        # A write-only file would be taken for one of the program's logs, and be captured.
        self._descriptor = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
        self._recorded: set[str] = set()
        self.watch = SymptomWatch(self._add)
        self.is_stopped = False
        """Whether the trial was interrupted.  The symptoms that this causes are ignored."""

    def _add(self, symptom: Symptom, stack: Stack) -> None:
        places = "", *(place_of(frame, line) for frame, line in stack)  # "" for no line at all
        new = {symptom._replace(place=place).identity for place in places} - self._recorded
        if new and not self.is_stopped:
            self._recorded |= new
            with suppress(OSError):  # the call has closed all descriptors
                text = "".join(f"{identity}\0" for identity in new)
                os.write(self._descriptor, os.fsencode(text))
            if self._awaited in new and symptom.kind != RAISED:
                os.kill(self._pid, signal.SIGALRM)  # acts like the trial's time limit


def read_symptoms(slot: str) -> set[str]:
    """Return the identities of the symptoms that the trial in *slot* has had."""
    with suppress(FileNotFoundError):
        return set(os.fsdecode(Path(slot, _FILE).read_bytes()).split("\0")[:-1])
    return set()
