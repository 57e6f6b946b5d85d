"""Determines and records the *origin* of a program's calls: everything that they depend on.

Origins are stored per *edition*, the set of calls made by one version of the program.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from pyboinc.jobdir import JobDirectory
from pyboinc.master.changes_since_run import origin_of_program
from pyboinc.reuse.function_keys import keys_of_function, keys_of_variables
from pyboinc.reuse.origin import Origin
from pyboinc.reuse.program_reads import PROGRAM_READS

LATER_PHASE = "which phase of the program it is"
"""Marks an origin whose calls were made by a later ``pyboinc_master`` than the program's first."""


class OriginOfCalls:
    """What the calls of *make_calls* depend on: code, arguments, files, environment variables.

    *program* is None in a notebook.  *follows_executors* means that the recorded calls were made by
    executors in this run, after an earlier ``pyboinc_master``.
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
        self.is_accepted = False
        """Whether the user chose to keep the recorded calls although the program has changed."""
        self._directory = directory
        self._function_name = getattr(make_calls, "__qualname__", "")
        # Hash these now, because make_calls may modify the variables that it reads.
        self._notebook_keys = keys_of_function(make_calls) if program is None else None
        early = PROGRAM_READS.early_variables if program else ()
        self._early_keys = keys_of_variables(make_calls, early) if early else {}

    def recorded(self, edition: int) -> Origin | None:
        """Return the recorded origin of *edition*; None if PyBOINC's first release wrote it."""
        return Origin.from_data(self._directory.run_record.origins.get(str(edition)))

    def find(self, previous: Origin | None, edition: int) -> Origin:
        """Return the current origin; *previous* is the recorded origin of *edition*."""
        origin = origin_of_program(self._directory, self.program, previous, edition)
        origin.function, origin.early = self._function_name, self._early_keys
        if self._notebook_keys is not None:
            origin.code, hides_files = self._notebook_keys
            if hides_files:
                origin.others.append("what an open file or a cache has")
        return origin

    def record(self, edition: int, skipped_make_calls: bool) -> None:
        """Record the origin of *edition*.

        A run that *skipped_make_calls* has not read all the dependencies, so the earlier record
        supplies the list of what to check.
        """
        record, current = self._directory.run_record, self._directory.journal.edition
        has_earlier = skipped_make_calls or edition == current
        origin = self.find(self.recorded(current) if has_earlier else None, edition)
        origin.is_accepted = self.is_accepted
        if self.follows_executors:
            origin.others.append(LATER_PHASE)
        # Keep the current origin too, in case of a crash before the journal has the new edition.
        kept = {name: data for name, data in record.origins.items() if name == str(current)}
        record.origins = {**kept, str(edition): origin.as_data()}
        record.files = {}  # only storage format 1 used this field
