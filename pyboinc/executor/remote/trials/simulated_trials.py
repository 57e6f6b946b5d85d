"""Names what the masters of one simulation keep of their trials for each other.

A simulation starts the same program many times, and a trial's sandboxes take most of each start.
A *marker* says that calls without files have passed, so that later masters skip their sandbox.
Calls with files need what the sandbox has shown, so its slot is kept.  The local run is always
repeated, because it meets whatever a killed master has left.

Outside a simulation there are no such places, and the functions return None.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Set
from dataclasses import replace
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

from pyboinc.executor import simulation_hooks
from pyboinc.executor.call_reads import MISSING
from pyboinc.executor.remote.packing.function_archive import PreparedJob
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.slave.calls import FUNCTION_VERSION_FILE, MANIFEST_FILE


def passed_trial_marker(requirements: Requirements, job: PreparedJob) -> Path | None:
    return _place_in(simulation_hooks.passed_trials, requirements, job)


class KeptSandboxes:
    """Names the places of one function's sandboxes."""

    def __init__(self) -> None:
        self.were_used = False
        self._directory = simulation_hooks.kept_sandboxes
        self._runs: Counter[Path] = Counter()

    def next_place(
        self, requirements: Requirements, job: PreparedJob, readable_paths: Set[str]
    ) -> Path | None:
        """Each repetition of a *job* gets its own place, since a trial looks for what varies."""
        place = _place_in(self._directory, requirements, job, *sorted(readable_paths))
        if place is None:
            return None
        self._runs[place] += 1
        return place.with_suffix(f".{self._runs[place]}")

    def stop_using(self) -> None:
        self._directory = None
        self.were_used = False


def _place_in(
    directory: Path | None, requirements: Requirements, job: PreparedJob, *conditions: str
) -> Path | None:
    if directory is None or not job.packed.data:
        return None
    # Leave out the manifest and the version file, which differ in each run: they contain the names
    # of temporary files and the state of the environment.  The requirements are hashed instead
    # of the manifest.
    with ZipFile(BytesIO(job.packed.data)) as members:
        checksums = {member.filename: member.CRC for member in members.infolist()}
    del checksums[MANIFEST_FILE], checksums[FUNCTION_VERSION_FILE]
    reads = {name: "" for name, state in requirements.reads.items() if state != MISSING}
    contents = checksums, replace(requirements, reads=reads), job.input, conditions
    return directory / sha256(repr(contents).encode()).hexdigest()
