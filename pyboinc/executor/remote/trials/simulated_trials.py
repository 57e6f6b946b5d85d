"""Caches the test runs of a function's calls, so that one simulation need not repeat them.

A simulation starts the same program many times, and the trial takes most of each start.  So each
run's slot is kept: it is moved to a *place*, a directory that is named by a hash of the run's
inputs.

A program that is restarted after a kill still repeats the local run, which must see whatever files
the killed program has left.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence, Set
from contextlib import suppress
from dataclasses import asdict, replace
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

from pyboinc.executor import simulation_hooks
from pyboinc.executor.call_reads import MISSING, first_change
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.local.trial_options import TrialOptions
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote.packing.function_archive import PreparedJob
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.signatures import copy_secret_key
from pyboinc.slave.calls import FUNCTION_VERSION_FILE, MANIFEST_FILE
from pyboinc.utils.filesystem import rmtree
from pyboinc.worker.worker import EndedInstance

_ENDING_FILE = "ending.json"  # the run's exit status and duration


class KeptRuns:
    """Names the places for one function's runs.  A place is None if the run is not to be kept."""

    def __init__(self) -> None:
        self.were_used = False
        """Whether a kept run has replaced a new one.  ``TrialLauncher`` sets this."""
        self._directory = simulation_hooks.kept_trials
        self._runs: Counter[str] = Counter()  # how often each hash of inputs has occurred

    def place_of_sandbox(
        self, requirements: Requirements, job: PreparedJob, readable_paths: Set[str]
    ) -> Path | None:
        if self._directory is None or not job.packed.data:
            return None
        # Leave out the manifest and the version file, which differ in each run: they contain the
        # names of temporary files and the state of the environment.  The requirements are hashed
        # instead of the manifest.
        with ZipFile(BytesIO(job.packed.data)) as members:
            checksums = {member.filename: member.CRC for member in members.infolist()}
        del checksums[MANIFEST_FILE], checksums[FUNCTION_VERSION_FILE]
        # Of the requirements, only the names of what exists count.  The checksums already cover the
        # content of files, and the values of environment variables differ in each run.
        reads = {name: "" for name, state in requirements.reads.items() if state != MISSING}
        requirements = replace(requirements, reads=reads)
        return self._next_place(checksums, requirements, job.input, sorted(readable_paths))

    def place_of_local_run(self, calls: Sequence[PoolCall], options: TrialOptions) -> Path | None:
        if not simulation_hooks.keeps_local_runs:
            return None
        return self._next_place([call.key for call in calls], options)

    def _next_place(self, *conditions: object) -> Path | None:
        """Return the place for the next run under these *conditions*.

        A trial repeats a run to find out whether its result varies.  So each repetition gets a
        place of its own, rather than the first one's result.
        """
        if self._directory is None:
            return None
        name = sha256(repr(conditions).encode()).hexdigest()
        self._runs[name] += 1
        return self._directory / f"{name}.{self._runs[name]}"

    def stop_using(self) -> None:
        self._directory = None
        self.were_used = False


def keep_run(place: Path, slot: Path, ended: EndedInstance, state_directory: str) -> None:
    """Move *slot* to *place*, without the directories in which its calls have worked.

    The job directory's secret key is copied too, because it has signed the output of a local run.
    """
    with suppress(OSError):  # the next master then repeats the run
        for path in filter(Path.is_dir, list(slot.iterdir())):
            rmtree.remove(str(path))
        (slot / _ENDING_FILE).write_text(json.dumps(asdict(ended)))
        copy_secret_key(Path(state_directory), slot)
        place.parent.mkdir(exist_ok=True)
        slot.rename(place)


def read_ending(place: Path) -> EndedInstance | None:
    """Return how the run in *place* has ended; None if no run is kept there."""
    try:
        return EndedInstance(**json.loads((place / _ENDING_FILE).read_text()))
    except FileNotFoundError:
        return None


def is_up_to_date(output: JobOutput, job_directory: str) -> bool:
    """Whether a kept *output* can replace a new run.

    It can if it holds all of its changes to files, and nothing that its calls read has changed.
    """
    for change in output.file_changes:
        # Large content was stored in a separate file, which is not kept.
        has_content_elsewhere = change.content_path is not None
        has_changed_real_file = change.kind == "shared"
        if has_content_elsewhere or has_changed_real_file:
            return False
    changes = (first_change(record.reads, job_directory, known={}) for record in output.records)
    return not any(changes)
