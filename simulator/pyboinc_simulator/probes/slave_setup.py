"""Prepares a process that runs a simulation's slaves: a worker's fork server, or a probe.

The process is kept from changing the user's files, and it records which jobs reach a
``breakpoint()``.  A job does not stop there.  It leaves a *note* in the simulation's temporary
directory, so that the simulator can run it again with a terminal.
"""

from __future__ import annotations

import os
from pathlib import Path

from pyboinc import file_events, process_hooks
from pyboinc.slave import INPUT
from pyboinc.slave_detection import IN_SLOT
from pyboinc_simulator.probes import debugger, temporary_names
from pyboinc_simulator.probes.write_guard import WriteGuard

ORIGINAL_VARIABLE = "PYBOINC_SIMULATION_ORIGINAL"
"""The environment variable with the user's own directory, which no slave may change."""

SCRATCH_VARIABLE = "PYBOINC_SIMULATION_SCRATCH"
"""The environment variable with the simulation's temporary directory, where slaves may write."""


def install() -> None:
    if original := os.environ.pop(ORIGINAL_VARIABLE, None):
        scratch = os.environ.pop(SCRATCH_VARIABLE)
        temporary_names.use_digits()
        guard = WriteGuard(scratch, original)
        guard.patch_sqlite()
        process_hooks.subscribe(guard.on_audit_event, *file_events.AUDIT_EVENTS)

        def on_breakpoint(*_: object) -> None:
            input = Path(os.environ[IN_SLOT], INPUT).read_bytes()
            debugger.leave_note(Path(scratch), debugger.note_for(input))

        process_hooks.subscribe(on_breakpoint, debugger.EVENT)
