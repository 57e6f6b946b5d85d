"""Prepares a process that runs a simulation's slaves: a worker's fork server, or a probe."""

from __future__ import annotations

import os
import sys

from pyboinc_simulator.probes.write_guard import WriteGuard

ORIGINAL_VARIABLE = "PYBOINC_SIMULATION_ORIGINAL"
"""The environment variable with the user's own directory, which no slave may change."""

SCRATCH_VARIABLE = "PYBOINC_SIMULATION_SCRATCH"


def install() -> None:
    if original := os.environ.pop(ORIGINAL_VARIABLE, None):
        guard = WriteGuard(os.environ.pop(SCRATCH_VARIABLE), original)
        sys.addaudithook(guard.on_audit_event)
