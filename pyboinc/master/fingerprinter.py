"""Takes and stores the fingerprint of the running program: all that its calls depend on.

A fingerprint is stored per *edition*, a numbered version of the program's calls.  To what
:mod:`pyboinc.reuse.fingerprint` finds on disk, this module adds what ``make_calls`` uses in memory.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from pyboinc.jobdir import JobDirectory
from pyboinc.master.caller import program_arguments
from pyboinc.reuse.fingerprint import Fingerprint, recorded_fingerprint, take_fingerprint
from pyboinc.reuse.function_keys import hash_function
from pyboinc.reuse.object_keys import key_of
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.reachable_variables import reachable_variables
from pyboinc.reuse.recorder import ReadKind

LATER_PHASE = "which phase of the program it is"
"""The incomparable source of calls that were not made by the program's first ``pyboinc_master``."""


class Fingerprinter:
    """Takes fingerprints of *program*, which is None in a notebook.

    *follows_executors* means that the program's executors have used the directory since its
    previous ``pyboinc_master``.
    """

    def __init__(
        self,
        directory: JobDirectory,
        make_calls: Callable[[], object],
        program: Path | None,
        follows_executors: bool,
    ) -> None:
        self.program = program
        self.follows_executors = follows_executors
        self._directory = directory
        self._function_name = getattr(make_calls, "__qualname__", "")
        # Hash these now, because make_calls may modify the variables that it reads.
        self._notebook_code = hash_function(make_calls) if program is None else None
        early = PROGRAM_READS.early_variables
        variables = reachable_variables(make_calls) if early and program is not None else {}
        self._early_variables = {
            name: key_of(variables[name].value).hex() for name in variables if name in early
        }

    def take(self, previous: Fingerprint | None, edition: int) -> Fingerprint:
        """Return the current fingerprint for *edition*, covering everything in *previous* too."""
        arguments = () if self.program is None else program_arguments()
        fingerprint = take_fingerprint(
            self._directory.path, self.program, arguments, previous or Fingerprint(), edition
        )
        fingerprint.function = self._function_name
        fingerprint.early_variables = self._early_variables
        if self._notebook_code is not None:  # a notebook has no source files to compare
            hashes, is_complete = self._notebook_code
            fingerprint.paths[ReadKind.CODE] = {**hashes}
            if not is_complete:
                fingerprint.incomparable_sources.append("what an open file or a cache has")
        return fingerprint

    def store(self, edition: int, is_accepted: bool, skipped_make_calls: bool) -> None:
        """Put the fingerprint of *edition* into the run record, which the caller must save.

        A run that *skipped_make_calls* has not read all the dependencies, so the recorded
        fingerprint supplies the list of what to cover.
        """
        record, current_edition = self._directory.run_record, self._directory.journal.edition
        extends_recorded = skipped_make_calls or edition == current_edition
        previous = recorded_fingerprint(self._directory) if extends_recorded else None
        fingerprint = self.take(previous, edition)
        fingerprint.is_accepted = is_accepted
        if self.follows_executors:
            fingerprint.incomparable_sources.append(LATER_PHASE)
        # Keep the current one too, in case of a crash before the journal has the new edition.
        kept = {key: data for key, data in record.origins.items() if key == str(current_edition)}
        record.origins = {**kept, str(edition): fingerprint.to_json()}
        record.files = {}  # what storage format 1 had in place of a fingerprint


def find_program_changes(directory: JobDirectory, program: Path | None) -> list[str]:
    """Return the changes, other than to slaves, that affect the recorded calls of *program*."""
    recorded, edition = recorded_fingerprint(directory), directory.journal.edition
    if recorded is None or program is None:
        return []
    current = take_fingerprint(directory.path, program, program_arguments(), recorded, edition)
    return recorded.changes(current)
